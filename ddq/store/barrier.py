"""Describes the replication that a write must reach before it is confirmed to the client.

A *barrier* is the commands that follow a batch of scripts on the same connection. WAIT counts the
replicas that have the connection's writes, and ROLE lists the attached replicas. The next master
has the writes if every replica has them. A majority is enough only with terms; see term.py.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple

from ddq.store.hosts import canonical_host
from ddq.task import Durability, TopicSettings

WAYS_OUT = (
    "bring the node back, run the data nodes with `ddq node` so that a majority is enough, choose "
    'durability FAST, or follow the runbook "Continue without a node"'
)
"""What an operator can do while a store without terms lacks a data node."""


class DurabilityLevel(NamedTuple):
    """The durability that a write must reach before its reply; by default, only the master."""

    mode: Durability = Durability.FAST
    fsync: bool = False

    @staticmethod
    def of(settings: TopicSettings) -> DurabilityLevel:
        """Return the level for a topic's durability and fsync settings."""
        return durability_level(settings.durability, settings.fsync)


FAST = DurabilityLevel()


@cache
def durability_level(mode: Durability, fsync: bool) -> DurabilityLevel:
    """Return the level for these two settings. FAST waits for no disk."""
    return DurabilityLevel(mode, fsync and mode is not Durability.FAST)


def strength(level: DurabilityLevel) -> tuple[int, bool]:
    """Return a sort key by which a stronger level is greater."""
    return level.mode, level.fsync


def _canonical(address: tuple[str, int]) -> tuple[str, int]:
    return canonical_host(address[0]), address[1]


@dataclass(frozen=True, slots=True)
class DataNodes:
    """The configured number of data nodes, and their addresses if known.

    Attributes:
        count: the number of nodes in one replication group: a master and its replicas.
        addresses: every node's address as the store reports it; empty if only the count is
            configured.
    """

    count: int = 1
    addresses: AbstractSet[tuple[str, int]] = frozenset()

    @staticmethod
    def parse(text: str) -> DataNodes:
        """Parse the setting data_nodes: HOST:PORT,HOST:PORT,… or a count. Empty means one node.

        Raises:
            ValueError: the text is invalid. The one-line message lists the valid forms.
        """
        forms = "give HOST:PORT,HOST:PORT,… of all data nodes, or how many each shard has"
        text = text.strip()
        if not text:
            return DataNodes()
        if text.isdecimal():
            if int(text) < 1:
                raise ValueError(f"data_nodes is {text}; {forms}, at least 1")
            return DataNodes(int(text))
        addresses = []
        for part in text.split(","):
            host, _, port = part.strip().rpartition(":")
            if not host or not port.isdecimal():
                raise ValueError(f"data_nodes has the invalid address {part.strip()!r}; {forms}")
            addresses.append((host.strip("[]"), int(port)))
        if len(set(addresses)) < len(addresses):
            raise ValueError(f"data_nodes names a node twice; {forms}")
        return DataNodes(len(addresses), frozenset(map(_canonical, addresses)))

    @property
    def replicas_count(self) -> int:
        """Return the number of replicas that a master has when all nodes are up."""
        return self.count - 1

    @property
    def majority_replicas_count(self) -> int:
        """Return the number of replicas that form a majority together with the master."""
        return self.count // 2

    def unconfigured(self, attached: AbstractSet[tuple[str, int]]) -> AbstractSet[tuple[str, int]]:
        """Return the attached replicas that are not configured data nodes."""
        if not self.addresses:
            return frozenset()
        # A master repeats the spelling of each replica's replica-announce-ip.
        return {at for at in attached - self.addresses if _canonical(at) not in self.addresses}

    def has_extra(self, attached_count: int) -> bool:
        """Return whether more replicas are attached than configured, and that is allowed.

        A hosting provider attaches a new replica before it removes an old one. This is allowed if
        only a count is configured. A list of addresses excludes every other node.
        """
        return not self.addresses and 0 < self.replicas_count < attached_count


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one barrier.

    Attributes:
        acked_count: the number of replicas that have all earlier writes of this connection.
        attached: the addresses of the node's replicas, as ROLE reported them.
        has_shared_address: whether ROLE listed an address more than once.
        behind: the attached replicas whose offset is known to be short of the writes.
        before: the reply to the ROLE between the writes and WAIT, if one was sent.
    """

    acked_count: int
    attached: AbstractSet[tuple[str, int]]
    has_shared_address: bool = False
    behind: AbstractSet[tuple[str, int]] = frozenset()
    before: Any = None
