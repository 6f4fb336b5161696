"""What the processes of ddq are started with."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from chaos.faults.model import Mode

_FAILPOINTS = "chaos.systems.ddq.failpoints"
_REPLIES = "chaos.systems.ddq.replies"


@dataclass(frozen=True, slots=True)
class SystemOptions:
    """The settings of one run.

    Attributes:
        durability, fsync: defaults of the server, which each topic of the run takes.
        apis, schedulers: how many of each.
        settings: further settings of both by their name in ddq/config.py, as text.
        mutation: arguments of Python that start ddq with a seeded mutation; empty: ddq as it is.
        mutated_process: name of the one process that has the mutation; "" for all.
        failpoints: start each process so that it can be made to die at a point of its program.
        loses_replies: start each process so that it can be made to lose replies.
        program: the command of another ``ddq``, such as the last release; empty for this one.
        config: a configuration file, which the other options override.
        store_url, data_nodes: used instead of the cluster's own.
        store_check: whether the store is set up so that ``ddq store check`` must pass.
        credentials: the folder for a certificate and a token that APIs require; None: neither.
        processes: ``--processes`` of the first API and the first scheduler.
        env: variables of every process, and of the application's drivers.
    """

    durability: Mode = Mode.QUORUM
    fsync: bool = False
    apis: int = 3
    schedulers: int = 3
    leader_lease_ms: int = 2_000
    settings: Mapping[str, str] = field(default_factory=dict)
    mutation: Sequence[str] = ()
    mutated_process: str = ""
    failpoints: bool = False
    loses_replies: bool = False
    program: Sequence[str] = ()
    config: Path | None = None
    store_url: str = ""
    data_nodes: str = ""
    store_check: bool = True
    credentials: Path | None = None
    processes: int = 1
    env: Mapping[str, str] = field(default_factory=dict)

    def python(self, name: str, failpoint: Path | None) -> Sequence[str]:
        """Arguments of Python that start the process of this name; empty: it is ddq as it is."""
        outer = ("-m", _REPLIES, "api" if name.startswith("api") else "scheduler")
        inner: Sequence[str] = ("-m", _FAILPOINTS, str(failpoint)) if failpoint else ()
        if self.mutation and self.mutated_process in {"", name}:
            inner = self.mutation
        return (*outer, *inner) if self.loses_replies and name != "operator" else inner

    def flags(self) -> list[str]:
        """What ``ddq serve`` and ``ddq scheduler`` are given beside store and addresses."""
        settings = {
            "durability": self.durability.value,
            "leader_lease_ms": str(self.leader_lease_ms),
            **({"config": str(self.config)} if self.config else {}),
            **self.settings,
        }
        given = [f"--{name.replace('_', '-')}={text}" for name, text in settings.items()]
        return [*given, "--fsync" if self.fsync else "--no-fsync"]


__all__ = ["SystemOptions"]
