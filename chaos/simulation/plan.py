"""Draws the deployment and the faults of one simulation from a seed. Imports nothing of ddq.

A plan is a series of *rounds*. Most rounds have a single fault, which stays until ddq has recovered
from it, so the documented wait applies exactly. In a *storm*, several faults overlap.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from chaos.simulation.setup import Setup

ROUNDS_COUNT = 8
STORM_SHARE = 0.4
STORM_DOWN_AFTERS = 4.0
"""The faults of a storm begin within this multiple of down-after."""


class Card(NamedTuple):
    """A kind of fault at one target, and its weight as a single fault and in a storm."""

    kind: str
    target: str
    alone: int
    in_storm: int


def _cards(kinds: str, **weights: tuple[int, int]) -> list[Card]:
    return [Card(kind, target, *pair) for kind in kinds.split() for target, pair in weights.items()]


CARDS = (
    *_cards("kill kill-host silent-host partition-host", leader=(6, 6), replica=(1, 2)),
    *_cards("pause one-way-cut slow-disk full-disk", leader=(5, 3), replica=(1, 1)),
    *_cards("disk-stall dropped-links", leader=(4, 2), replica=(1, 1)),
    *_cards("empty-disk truncated-log", leader=(2, 2), replica=(1, 2)),
    *_cards("failover failover-plain", leader=(5, 8)),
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


def draw_plan(seed: int, durability: str = "quorum") -> Plan:
    """Return the plan of a seed. The durability changes no fault."""
    rng = random.Random(f"simulation {seed}")
    setup = Setup(
        hosts_count=rng.choice((3, 3, 3, 5)),
        durability=durability,
        down_after_s=rng.choice((1.0, 2.0, 2.0, 5.0)),
        leader_lease_s=rng.choice((2.0, 2.0, 10.0)),
        copy_s=rng.choice((0.1, 0.1, 0.5, 0.5, 0.5, 0.5, 3.0, 3.0, 3.0, 15.0)),
        syncs_always=rng.random() < 0.3,
        shares_disk=rng.random() < 0.7,
    )
    rounds, number = [], 0
    for _ in range(ROUNDS_COUNT):
        is_storm, faults = rng.random() < STORM_SHARE, []
        weights = [card.in_storm if is_storm else card.alone for card in CARDS]
        for card in rng.choices(CARDS, weights, k=rng.randint(3, 8) if is_storm else 1):
            number += 1
            begin_s = rng.uniform(0, STORM_DOWN_AFTERS * setup.down_after_s if is_storm else 1)
            # Many faults end around down-after, when the Sentinels have just begun to act.
            hold_s = rng.uniform(0.2, 3) * setup.down_after_s if is_storm else None
            pick, strength = rng.randrange(60), rng.random()
            faults.append(Fault(card.kind, card.target, pick, strength, begin_s, hold_s, number))
        rounds.append(Round(faults, is_storm))
    return Plan(seed, setup, rounds)
