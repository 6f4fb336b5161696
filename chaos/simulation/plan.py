"""Describes one simulation: a deployment, and rounds of faults. Imports nothing of ddq.

A *single* fault stays until ddq has recovered from it, so its documented wait applies exactly. In a
*storm*, faults overlap. A storm's *lasting* faults then end among a majority of the hosts, the
*core*, and stay at the other hosts until the store has settled.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from chaos.simulation.setup import Setup

LEAD_S = 0.01
HOSTS = frozenset({"leader", "replica", "successor", "copier"})
LOSING_DATA = frozenset({"empty-disk", "truncated-log", "older-disk", "restart-then-isolate"})
_RESTARTING = {
    *LOSING_DATA,
    "kill",
    "kill-host",
    "silent-host",
    "full-disk",
    "power-loss-everywhere",
}


class Moment(StrEnum):
    """An instant at which the traffic and the faults are aimed."""

    FAULT = "fault"
    """A fault begins in LEAD_S."""
    HEALING = "healing"
    """A fault ends in LEAD_S."""
    PROMOTION = "promotion"
    """A Sentinel sends its order to the replica that it has chosen."""
    FENCE = "fence"
    """A node makes a new promise."""
    TERM = "term"
    """A leader has stamped a new term."""
    COPY = "copy"
    """A replica begins to receive a full copy."""
    LOADED = "loaded"
    """A replica has loaded its copy, which may not be on its disk yet."""


class Fault(msgspec.Struct, frozen=True):
    """One fault; see faults.py.

    Attributes:
        target: the role at the time of the fault: "leader", "replica", "server", "scheduler",
            "active-scheduler" or "worker". A "copier" is a replica that receives a copy, and a
            "successor" the replica that the Sentinels have chosen, or else the furthest replica.
        pick: chooses among several targets, and among the fault's variants.
        strength: from 0 to 1, such as the length of a stall.
        begin_s: the time from the start of its round.
        hold_s: how long it lasts; None: until ddq has recovered with the fault in place.
        number: its position in the drawn plan, by which a shrunk plan names it.
        after: the fault waits for the first such moment from ``begin_s`` on.
    """

    kind: str
    target: str = "leader"
    pick: int = 0
    strength: float = 0.5
    begin_s: float = 0.0
    hold_s: float | None = None
    number: int = 0
    after: Moment | None = None

    @property
    def restarts(self) -> bool:
        """Return whether the fault can end a data node's process."""
        return self.kind in _RESTARTING and self.target in HOSTS


class Round(msgspec.Struct, frozen=True):
    """A single fault, or the overlapping faults of a storm.

    Attributes:
        watch_s: for how long a core must need no term, copy or failover to count as settled.
    """

    faults: Sequence[Fault]
    is_storm: bool = False
    watch_s: float = 3.0


class Plan(msgspec.Struct, frozen=True):
    """All that decides a simulation."""

    seed: int
    setup: Setup
    rounds: Sequence[Round]

    @property
    def numbers(self) -> list[int]:
        """Return the numbers of the faults."""
        return [fault.number for each in self.rounds for fault in each.faults]

    def only(self, numbers: Collection[int]) -> Plan:
        """Return the plan with only these faults."""
        kept = (
            replace(r, faults=[f for f in r.faults if f.number in numbers]) for r in self.rounds
        )
        return replace(self, rounds=[each for each in kept if each.faults])
