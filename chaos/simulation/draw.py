"""Draws the plan of a seed. Imports nothing of ddq.

A loss usually needs two or three faults that fit together. So a plan is short, takes its faults
from a few cards only, and lets them share targets and instants. Each fault ends just before or
after one of ddq's timeouts.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from chaos.simulation.plan import HOSTS, Fault, Moment, Plan, Round
from chaos.simulation.setup import Setup

DEFAULTS_SHARE = 0.25
"""The share of the seeds that have the settings of a new deployment."""
STORE_TIMEOUT_S = 5.0
LONG_COPY_S = 25.0
IN_RECOVERY = (
    Moment.PROMOTION, Moment.FENCE, Moment.FENCE, Moment.TERM, Moment.COPY, Moment.LOADED,
)  # fmt: skip


class Card(NamedTuple):
    """A kind of fault at a target, and its weight."""

    kind: str
    target: str
    weight: int


def _cards(kinds: str, **weights: int) -> list[Card]:
    return [
        Card(kind, target.replace("_", "-"), weight)
        for kind in kinds.split()
        for target, weight in weights.items()
    ]


SINGLES = (
    *_cards("kill kill-host silent-host partition-host", leader=6, replica=1),
    *_cards("pause one-way-cut slow-disk full-disk cut", leader=5, replica=1),
    *_cards("disk-stall dropped-links", leader=4, replica=1),
    *_cards("slow-disk", leader=4),
    *_cards("empty-disk truncated-log older-disk power-loss-everywhere", leader=2, replica=1),
    *_cards("failover failover-plain", leader=5),
    *_cards("no-inodes stop-guard kill-guard sentinel-crash", leader=1, replica=1),
    *_cards("script-flush client-kill cable", leader=1),
)
PROCESS_SINGLES = (
    *_cards("kill dropped-links lost-replies", server=1, active_scheduler=1),
    *_cards("kill stop pause cut", active_scheduler=2),
)
BLOWS = (
    *_cards("failover-plain", leader=14),
    *_cards("failover", leader=8),
    *_cards("cut", leader=6),
    *_cards("kill partition-host pause truncated-log older-disk power-loss-everywhere", leader=3),
    *_cards("kill-host silent-host one-way-cut empty-disk restart-then-isolate", leader=1),
    *_cards("failover-lagging", replica=4),
    *_cards("promote", replica=2),
)
"""The faults that depose a leader."""
BESIDE = (
    *_cards("kill truncated-log older-disk cut pause", leader=2, replica=2, successor=3),
    *_cards("kill-host silent-host partition-host empty-disk", replica=1, successor=1),
    *_cards("one-way-cut slow-disk full-disk disk-stall dropped-links", leader=1, replica=1),
    *_cards("no-inodes stop-guard kill-guard sentinel-crash", leader=1, replica=1),
    *_cards("clock-jump stutter slow", leader=1, replica=1),
    *_cards("script-flush client-kill cable writes-rejected", leader=1),
    *_cards("power-loss-everywhere", leader=3, replica=1),
    *_cards("partition-any cut-links", leader=3),
    *_cards("priorities", replica=1),
)
OF_SCHEDULERS = (
    *_cards("pause cut", active_scheduler=8),
    *_cards("kill stop one-way-cut", active_scheduler=3),
    *_cards("dropped-links lost-replies slow reset stutter clock-jump", active_scheduler=1),
)
OF_CLIENTS = (
    *_cards("lost-replies", server=8),
    *_cards("kill", server=5, worker=2),
    *_cards("pause cut reset", server=2, worker=2),
    *_cards("dropped-links slow stutter clock-jump", server=1),
)
LASTING = (
    *_cards("cut-links", leader=8),
    *_cards("partition-any cable", leader=3),
    *_cards("kill kill-host silent-host one-way-cut cut pause", leader=2, replica=1),
    *_cards("slow-disk full-disk no-inodes stop-guard", leader=1, replica=1),
    *_cards("sentinel-crash", replica=4),
    *_cards("kill pause", active_scheduler=2),
)
DURING_COPIES = (
    *_cards("cut-links", leader=6),
    *_cards("cable", leader=2),
    *_cards("disk-stall", copier=3),
    *_cards("cut pause kill", copier=1),
)
CARDS = (
    *(*SINGLES, *PROCESS_SINGLES, *BLOWS, *BESIDE),
    *(*OF_SCHEDULERS, *OF_CLIENTS, *LASTING, *DURING_COPIES),
)


def draw_plan(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"simulation {seed}")
    dealer = _Dealer(rng, _draw_setup(rng))
    themes = {
        dealer.failovers: 50,
        dealer.schedulers: 10,
        dealer.core: 12,
        dealer.single: 20,
        dealer.late_election: 3,
        dealer.long_copy: 5,
        dealer.revival: 3,
        dealer.fresh_copy: 3,
    }
    (theme,) = rng.choices([*themes], [*themes.values()])
    drawn = theme()
    faults = sorted(drawn.faults, key=lambda fault: fault.begin_s)
    numbered = [replace(fault, number=number) for number, fault in enumerate(faults, 1)]
    return Plan(seed, dealer.setup, [replace(drawn, faults=numbered)])


def copy_causes(setup: Setup) -> list[Fault]:
    """Return faults after whose end a replica begins a full copy, within about a second."""
    return [
        # The deposed leader has unconfirmed writes. It has not restarted, so it counts in a term.
        Fault("cut", begin_s=0.5, hold_s=setup.down_after_s + 3.0),
        # The Sentinels name the node that copies.
        Fault("failover-plain", begin_s=1.2, hold_s=0.5),
        Fault("kill", "replica", begin_s=0.5, hold_s=0.2),
    ]


def _draw_setup(rng: random.Random) -> Setup:
    setup = Setup(
        down_after_s=5.0,
        leader_lease_s=10.0,
        copy_s=rng.choice((0.1, 0.1, 0.1, 0.5, 0.5, 3.0)),
        shards_count=rng.choice((1, 1, 1, 2)),
        runs_worker=rng.random() < 1 / 3,
    )
    if rng.random() < DEFAULTS_SHARE:
        return setup
    return replace(
        setup,
        hosts_count=rng.choice((3, 3, 3, 3, 3, 3, 5)),
        down_after_s=rng.choice((1.0, 1.0, 1.0, 1.0, 2.0)),
        leader_lease_s=rng.choice((1.0, 2.0)),
        rewrites_copy=rng.random() < 0.3,
        shares_disk=rng.random() < 0.7,
    )


class _Dealer:
    """Each public method returns a round of one theme."""

    def __init__(self, rng: random.Random, setup: Setup) -> None:
        self._rng, self.setup = rng, setup
        self._shared_pick = rng.getrandbits(32)

    def single(self) -> Round:
        cards = self._rng.choice((SINGLES, SINGLES, PROCESS_SINGLES))
        fault = self._fault(cards, self._rng.random(), None)
        return Round([fault])

    def failovers(self) -> Round:
        """Depose the leader a few times, often beside a lagging replica."""
        rng, cards = self._rng, self._few(BLOWS, 3)
        blows, last_s = [self._blow(cards, rng.uniform(0.5, 1.0))], rng.choice((3.0, 9.0, 14.0))
        while (begin_s := self._after(blows[-1])) < last_s:
            blows.append(self._blow(cards, begin_s))
        beside, count = self._few(BESIDE, 2), rng.randint(0, 1 + len(blows) // 2)
        faults = [*blows, *(self._beside(beside, rng.choice(blows)) for _ in range(count))]
        # Faults of the other processes need no virtual time of their own.
        faults += [self._beside(OF_SCHEDULERS, rng.choice(faults))] * (rng.random() < 0.2)
        if self.setup.leader_lease_s < last_s and rng.random() < 0.4:
            faults += self._deposal(rng.choice(blows).begin_s * rng.choice((0.2, 1.0)))
        faults += self._of_clients(rng.choice(faults)) * (rng.random() < 0.4)
        lagging_share = rng.random()
        for blow in (each for each in blows if rng.random() < lagging_share):
            begin_s = blow.begin_s - rng.choice((0.02, 0.4))
            end_s = rng.choice((blow.begin_s + 0.1, self._after(blow)))
            faults.append(self._fault(_cards("cable", leader=1), begin_s, end_s - begin_s))
        return Round(faults, is_storm=True)

    def schedulers(self) -> Round:
        """Depose the active scheduler, sometimes beside a failover."""
        rng, faults = self._rng, self._deposal(self._rng.uniform(0.5, 1.5))
        first = faults[0]
        faults += [self._blow(BLOWS, self._after(first))] * (rng.random() < 0.4)
        for _ in range(rng.randrange(3)):
            faults += self._of_clients(rng.choice(faults))
        return Round(faults, is_storm=True)

    def core(self) -> Round:
        """Leave some faults in place, often in the middle of a failover."""
        rng = self._rng
        first = self._blow(BLOWS, rng.uniform(0.5, 1.5))
        faults = [first] * (rng.random() < 0.6)
        for _ in range(rng.choice((1, 2, 2, 3))):
            faults.append(replace(self._beside(LASTING, first), hold_s=None))
        return Round(faults, is_storm=True, watch_s=rng.choice((2.0, 2.0, 2.0, 12.0)))

    def late_election(self) -> Round:
        """Keep the Sentinels from an election, until the guards have replaced a lost leader."""
        rng = self._rng
        hold_s = self.setup.down_after_s + rng.uniform(6, 15)
        faults = [
            self._fault(_cards("sentinel-crash", replica=1), 0.2, hold_s),
            self._fault(_cards("kill-host silent-host partition-host", leader=1), 0.5, None),
        ]
        return Round(faults, is_storm=True, watch_s=self.setup.down_after_s + 2)

    def long_copy(self) -> Round:
        """Make a node need a long copy, and hit the store in some phase of that copy."""
        rng = self._rng
        copy_s = rng.choice((8.0, 8.0, LONG_COPY_S))
        self.setup = replace(self.setup, copy_s=copy_s, runs_worker=False)
        cause = rng.choice(copy_causes(self.setup))
        begin_s = cause.begin_s + (cause.hold_s or 0.0) + rng.random() ** 2 * (copy_s + 2)
        hit = self._fault(DURING_COPIES, begin_s, None)
        if hit.kind == "disk-stall":
            hit = replace(hit, hold_s=rng.choice((3.0, 14.0, 35.0)))
        # A second node that needs a copy has to wait for the first copy.
        second = self._fault(_cards("kill", replica=1), begin_s + rng.uniform(0, 6), 0.2)
        beside = rng.choice(([], [], [self._beside(BESIDE, hit)], [second]))
        return Round([cause, hit, *beside], is_storm=True)

    def revival(self) -> Round:
        """Let a deposed leader meet only a node that has restarted from an older disk image."""
        rng, pick = self._rng, self._shared_pick
        end_s = self.setup.down_after_s + rng.uniform(3.0, 4.5)
        faults = [
            Fault("partition-host", pick=pick, begin_s=0.5, hold_s=end_s - 0.5),
            self._fault(_cards("older-disk", successor=1), end_s - rng.uniform(0.1, 0.5), 0.1),
            Fault("partition-host", pick=pick + 1, begin_s=end_s - 0.1, hold_s=rng.uniform(3, 8)),
        ]
        return Round(faults, is_storm=True)

    def fresh_copy(self) -> Round:
        """Cut the power while writes depend on a replica whose copy is not on its disk yet."""
        rng, pick = self._rng, self._shared_pick
        self.setup = replace(self.setup, hosts_count=3, copy_s=4.0, rewrites_copy=True)
        lost_s = rng.uniform(5.3, 7.5)
        faults = [
            Fault("kill", "replica", pick, begin_s=0.5, hold_s=0.2),
            Fault("cable", pick=pick + 1, begin_s=4.5, hold_s=lost_s - 4.4),
            self._fault(_cards("power-loss-everywhere", leader=1), lost_s, self._hold_s()),
        ]
        return Round(faults, is_storm=True)

    def _deposal(self, begin_s: float) -> list[Fault]:
        """Hold up the active scheduler, and hit its successor just before it returns."""
        rng, cards = self._rng, self._few(OF_SCHEDULERS, 2)
        hold_s = self.setup.leader_lease_s + rng.choice((-0.3, 0.7, 1.0, 1.5, 3.5))
        first = self._fault(cards, begin_s, hold_s)
        second_s = begin_s + hold_s - rng.choice((0.1, 0.4))
        faults = [first, self._fault(cards, second_s, rng.choice((0.7, 1.5)))]
        if rng.random() < 0.2:
            # The standby loses replies while it takes over.
            lossy = self._fault(_cards("lost-replies", scheduler=1), begin_s, hold_s)
            faults += [lossy, replace(lossy, pick=lossy.pick + 1)]
        return faults

    def _of_clients(self, other: Fault) -> list[Fault]:
        """Return a fault of a server or a worker, and sometimes the same fault of its peer."""
        fault = self._beside(OF_CLIENTS, other)
        return [fault, replace(fault, pick=fault.pick + 1)][: self._rng.choice((1, 2))]

    def _few(self, cards: Sequence[Card], count: int) -> list[Card]:
        drawn = self._rng.choices(cards, [card.weight for card in cards], k=count)
        return [card._replace(weight=1) for card in drawn]

    def _fault(self, cards: Sequence[Card], begin_s: float, hold_s: float | None) -> Fault:
        rng, (card,) = self._rng, self._few(cards, 1)
        pick = rng.choice((self._shared_pick, rng.getrandbits(32)))
        if card.kind == "cut-links":
            # Cutting half of the paths would seldom leave a majority.
            pick = rng.getrandbits(20) & rng.getrandbits(20)
        return Fault(card.kind, card.target, pick, rng.random(), begin_s, hold_s)

    def _blow(self, cards: Sequence[Card], begin_s: float) -> Fault:
        fault = self._fault(cards, begin_s, self._hold_s())
        is_order = fault.kind in {"failover", "failover-plain", "promote"}
        return replace(fault, hold_s=self._rng.uniform(1.2, 2.2)) if is_order else fault

    def _hold_s(self) -> float:
        """Return a time just below or above a timeout."""
        down_after_s = self.setup.down_after_s
        timeouts_s = {0.3: 1, down_after_s: 3, down_after_s + 1.5: 12, STORE_TIMEOUT_S: 1}
        (timeout_s,) = self._rng.choices([*timeouts_s], [*timeouts_s.values()])
        return timeout_s + self._rng.uniform(-0.25, 0.75)

    def _after(self, fault: Fault) -> float:
        """Return a time around the end of a fault."""
        end_s = fault.begin_s + (fault.hold_s or 0.0)
        return max(fault.begin_s, end_s + self._rng.choice((-0.1, 0.0, 0.05, 0.5, 1.0)))

    def _beside(self, cards: Sequence[Card], other: Fault) -> Fault:
        """Return a fault that begins with another fault, at its end, or in its recovery."""
        rng = self._rng
        fault = self._fault(cards, other.begin_s, self._hold_s())
        way = rng.choice(("with", "before", "at its end", "in its recovery"))
        if way == "before":
            return replace(fault, begin_s=max(0.0, other.begin_s - rng.uniform(0.05, 0.5)))
        if way == "at its end":
            return replace(fault, begin_s=self._after(other))
        if way == "in its recovery" and other.target in HOSTS:
            return replace(fault, after=rng.choice(IN_RECOVERY))
        return fault
