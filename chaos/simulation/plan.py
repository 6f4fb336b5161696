"""Draws the deployment and the faults of one simulation from a seed. Imports nothing of ddq.

A plan is a series of *rounds*. The first rounds have a single fault, which stays until ddq has
recovered from it, so the documented wait applies exactly. In a *storm*, faults overlap.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from chaos.simulation.setup import Setup

LEAD_S = 0.01
SINGLES_COUNT = 4
STORMS_COUNT = 2
BLOWS_COUNT = 7
"""A storm hits the leader this often, about once for each failover, among as many other faults."""
BLOWS = {
    "failover-plain": 6,
    "failover": 5,
    "kill": 3,
    "partition-host": 3,
    **dict.fromkeys(("kill-host", "silent-host", "pause", "truncated-log", "one-way-cut"), 1),
}
LOSING_DATA = frozenset({"empty-disk", "truncated-log", "full-disk", "restart-then-isolate"})
_RESTARTING = {*LOSING_DATA, "kill", "kill-host", "silent-host", "power-loss-everywhere"}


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


class Card(NamedTuple):
    """A kind of fault at a target, and its weight as a single fault and among a storm's others."""

    kind: str
    target: str
    alone: int
    in_storm: int


def _cards(kinds: str, **weights: tuple[int, int]) -> list[Card]:
    return [Card(kind, target, *pair) for kind in kinds.split() for target, pair in weights.items()]


CARDS = (
    *_cards("kill kill-host silent-host partition-host", leader=(6, 0), replica=(1, 2)),
    *_cards("pause one-way-cut slow-disk full-disk", leader=(5, 1), replica=(1, 1)),
    *_cards("disk-stall dropped-links", leader=(4, 2), replica=(1, 1)),
    *_cards("empty-disk truncated-log", leader=(2, 2), replica=(1, 2)),
    *_cards("failover failover-plain", leader=(5, 0)),
    *_cards("no-inodes stop-guard kill-guard sentinel-crash", leader=(1, 1), replica=(1, 1)),
    *_cards("script-flush client-kill cable power-loss-everywhere", leader=(1, 1)),
    *_cards("partition-any writes-rejected restart-then-isolate", leader=(0, 3)),
    *_cards("promote failover-lagging priorities", replica=(0, 2)),
    *_cards("clock-jump stutter slow", leader=(0, 1), replica=(0, 1)),
    *_cards("kill dropped-links lost-replies", server=(1, 1), scheduler=(1, 1)),
    *_cards("pause cut", server=(0, 1), scheduler=(1, 2)),
    *_cards("slow reset stutter clock-jump", server=(0, 1), scheduler=(0, 1)),
    *_cards("kill pause reset", worker=(0, 1)),
)


class Fault(msgspec.Struct, frozen=True):
    """One fault; see faults.py.

    Attributes:
        target: "leader", "replica", "server", "scheduler" or "worker", at the time of the fault.
        pick: chooses among several targets, and among the fault's variants.
        strength: from 0 to 1, such as the length of a stall.
        begin_s: the time from the start of its round.
        hold_s: how long it lasts; None: until ddq has recovered with the fault in place.
        number: its position in the drawn plan, by which a shrunk plan names it.
    """

    kind: str
    target: str = "leader"
    pick: int = 0
    strength: float = 0.5
    begin_s: float = 0.0
    hold_s: float | None = None
    number: int = 0

    @property
    def restarts(self) -> bool:
        """Return whether the fault can end a data node's process."""
        return self.kind in _RESTARTING and self.target in {"leader", "replica"}


class Round(msgspec.Struct, frozen=True):
    """A single fault, or the overlapping faults of a storm."""

    faults: Sequence[Fault]
    is_storm: bool = False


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


def draw_plan(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"simulation {seed}")
    setup = Setup(
        hosts_count=rng.choice((3, 3, 3, 3, 3, 5)),
        down_after_s=rng.choice((1.0, 1.0, 1.0, 1.0, 2.0, 2.0, 5.0)),
        leader_lease_s=rng.choice((2.0, 2.0, 2.0, 10.0)),
        copy_s=rng.choice((*[0.1] * 9, *[0.5] * 8, 3.0, 3.0, 25.0)),
        syncs_always=rng.random() < 0.3,
        shares_disk=rng.random() < 0.7,
    )
    numbers = itertools.count(1)

    def fault(card: Card, begin_s: float, *, is_single: bool = False) -> Fault:
        # Many faults end around down-after, when the Sentinels have just begun to act.
        hold_s = None if is_single else rng.uniform(0.5, 2) * (setup.down_after_s + 0.5)
        return Fault(*card[:2], rng.randrange(60), rng.random(), begin_s, hold_s, next(numbers))

    def single() -> Round:
        (card,) = rng.choices(CARDS, [card.alone for card in CARDS])
        return Round([fault(card, rng.random(), is_single=True)])

    def storm(count: int) -> Round:
        times_s, timed = [0.0], []
        for kind in rng.choices([*BLOWS], [*BLOWS.values()], k=count):
            timed.append((times_s[-1], Card(kind, "leader", 0, 0)))
            failover_s = 1.5 if kind.startswith("failover") else setup.down_after_s + 2
            times_s.append(times_s[-1] + rng.uniform(0.7, 1.4) * failover_s)
        others = rng.choices(CARDS, [card.in_storm for card in CARDS], k=count)
        timed += [(rng.uniform(0, times_s[-2]), card) for card in others]
        return Round([fault(card, at_s) for at_s, card in sorted(timed)], is_storm=True)

    if setup.copy_s > 10:
        # With long copies, each round takes a minute.
        return Plan(seed, setup, [single(), storm(2)])
    singles = [single() for _ in range(SINGLES_COUNT)]
    return Plan(seed, setup, [*singles, *(storm(BLOWS_COUNT) for _ in range(STORMS_COUNT))])
