"""Describes a simulated deployment."""

from __future__ import annotations

import msgspec


class Setup(msgspec.Struct, frozen=True):
    """A store with a Sentinel on each host, and the settings that affect recovery.

    Attributes:
        has_terms: whether the nodes are ``ddq node``, or else bare servers.
        copy_s: the duration of a full copy.
        rewrites_copy: whether a node rewrites its log after a full copy, as Redis does.
        shares_disk: whether each Sentinel keeps its file on its node's disk, as in the runbook.
        delays_s: the shortest and the longest time that a message travels.
        shards_count: the shards of the topic that the checker judges.
        runs_worker: whether the library's Worker runs too, on a topic of its own.
    """

    hosts_count: int = 3
    has_terms: bool = True
    durability: str = "quorum"
    down_after_s: float = 2.0
    leader_lease_s: float = 2.0
    copy_s: float = 0.5
    rewrites_copy: bool = False
    shares_disk: bool = True
    delays_s: tuple[float, float] = (0.0001, 0.002)
    shards_count: int = 1
    runs_worker: bool = False

    def __str__(self) -> str:
        parts = [
            f"{self.hosts_count} hosts{'' if self.has_terms else ' without terms'}",
            self.durability.upper(),
            f"down-after {self.down_after_s:g} s",
            f"copies of {self.copy_s:g} s",
            *["a rewrite after each copy"] * self.rewrites_copy,
            *["Sentinels on the data disks"] * self.shares_disk,
            *[f"{self.shards_count} shards"] * (self.shards_count > 1),
            *["a Worker"] * self.runs_worker,
        ]
        return ", ".join(parts)
