"""The storm: rounds of overlapping faults, each of which ends with one fault that stays.

Three tracks run in parallel: the faults of the store, of the schedulers, and of the servers and
workers. A track has one fault at a time, and opens each round with a card of its deck (decks.py).
A fourth track adds partitions and forced promotions, so two hosts can fail at once, but
only one node at a time loses data. The last track has the lasting faults. Some rounds begin with
a stranded leader, which the first track holds. Times are multiples of Sentinel's down-after.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice

from chaos.clusters import Ability
from chaos.faults import KINDS, FaultRow, Kind, Mode, kind
from chaos.faults.events import Event
from chaos.faults.images import OLDER_DISK
from chaos.faults.model import LEADER_LINK, LINK_TARGETS, PROCESS_TARGETS, Strength
from chaos.faults.nemesis import Schedule, Step
from chaos.faults.partitions import SPLIT
from chaos.faults.stranding import STRAND
from chaos.plan.features import FEATURES, FIVE_HOSTS, STORM_FEATURES
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios import decks
from chaos.plan.scenarios.decks import Card, Choice
from chaos.plan.scenarios.scenario import Possible, Scenario

DECK_ROUNDS_COUNT = 6
"""In this many rounds, every card of every deck is dealt."""
ROUNDS_COUNT = 30
"""The least number of rounds in a schedule. A run plays only as many as it needs."""
STEPS_COUNT = 5
"""The drawn steps of a track in one round. The round plays those that fit into its time."""
TRIES_COUNT = 3
ROUND_MIN_MS = 11_000
HOLD_MAX = 3.0
PARTITION_HOLD = (1.6, 2.4)
"""Most partitions are symmetric, and end soon after both sides have begun to act on them."""
REPLIES_HOLD = (1.0, 2.0)
EVENT_WAIT = 3.0
"""A fault is injected after this time even if its event has not happened."""
RETURN_WAIT = 0.5
LIMIT_MS = 3_000
"""How long an injection or a verification may take, beyond a leader lease and two down-afters."""
FREQUENT_SHARE = 0.75
"""The share of steps that are drawn from the weighted tables below instead of the catalogue."""
FOLLOWED_SHARE = 0.2
"""Few faults of the master are followed on their own track, because the fourth track does that."""
_LASTING_STRENGTHS: Mapping[str, Strength] = {
    "silent-host": {"replaced": False},
    "slow-disk": {"sleep_ms": 400},
    # The keeper would restart a killed guard.
    "stop-guard": {"signal": "SIGSTOP"},
}
_SCHEDULER_TARGETS = frozenset({"scheduler", "scheduler-leader", "scheduler-store", LEADER_LINK})
_OF_DDQ = PROCESS_TARGETS | LINK_TARGETS
_ALONE = frozenset({"disk-image"})
"""Like an operator's tasks, these faults arrange the whole deployment, and overlap no other."""
_COSTLY = (Ability.POWER, Ability.FAILPOINT)
"""These abilities slow a whole run down, so only some seeds use each."""
_COSTLY_SHARE = 1 / 3
_RESTARTING = frozenset({Ability.KILL, Ability.FULL_DISK})
_FAILOVER_EVENTS = (Event.ELECTION, Event.SELECTION, Event.SWITCH)


def faults_ms(down_after_ms: int, leader_lease_ms: int) -> int:
    """Return how long the overlapping faults of a round last: two failovers, or a deposition."""
    return max(ROUND_MIN_MS, leader_lease_ms + round(4.5 * down_after_ms))


def takes_a_node(target: str) -> bool:
    """Return whether a lasting fault at this target leaves the store with one data node less."""
    return target.startswith(("master", "replica"))


@dataclass(frozen=True, slots=True)
class StormScenario(Scenario):
    """A scenario with one long schedule; chaos/runner/storm.py decides when it ends.

    Attributes:
        leader_lease_ms: the schedulers' setting. Deposing a scheduler takes at least this long.
    """

    leader_lease_ms: int = 2_000

    features = FEATURES + STORM_FEATURES
    # Restarts and retries need CPU time too, and an overloaded server confirms nothing.
    rate_share = 0.3
    allows_child_processes = False
    rests_sentinels = False
    skips_unavailable_faults = True
    plans_ahead = True
    ends_by_counts = True

    def planned(self, plan: RunPlan, possible: Possible) -> tuple[Schedule, ...]:
        """Draw the plan's one schedule."""
        storm = replace(
            self,
            duration_s=plan.duration_s,
            leader_lease_ms=plan.leader_lease_ms,
        )
        return (storm.schedule(plan.seed, plan.down_after_ms, plan.effective_mode, possible),)

    def schedule(self, seed: int, down_after_ms: int, mode: Mode, possible: Possible) -> Schedule:
        """Draw the tracks. FAST gets the faults of QUORUM, which show what FAST loses."""
        rng = random.Random(f"storm/{seed}")
        unused = {ability for ability in _COSTLY if rng.random() > _COSTLY_SHARE}
        choices = [
            (each.name, target)
            for each in KINDS
            if each.row is not FaultRow.OPERATOR
            and each.name not in _ALONE
            and not each.needs & unused
            for target, modes in each.targets.items()
            if Mode.QUORUM in modes
            if possible(each, target) and (each.name, target) != decks.STRANDING
        ]
        limit_ms = LIMIT_MS + self.leader_lease_ms + 2 * down_after_ms
        has_links = any(target in LINK_TARGETS for _, target in choices)

        count = max(ROUNDS_COUNT, round(self.duration_s * 1_000 / ROUND_MIN_MS))
        dice = _Dice(rng, choices, count, down_after_ms, limit_ms, has_links)
        store = [each for each in choices if each[1] not in _OF_DDQ]
        schedulers = [each for each in choices if each[1] in _SCHEDULER_TARGETS]
        servers = [each for each in choices if each[1] in _OF_DDQ - _SCHEDULER_TARGETS]
        tracks = [
            dice.deal(decks.STORE_CARDS, dice.store_steps(store, mode)),
            dice.deal(decks.SCHEDULER_CARDS, dice.steps(schedulers, decks.OF_SCHEDULERS, 0.1)),
            dice.deal(decks.SERVER_CARDS, dice.steps(servers, decks.OF_SERVERS, 0.1)),
        ]
        # Two hosts fail at once, but only the first track can cost a node its data.
        second = [e for e in store if e in decks.SECOND_FAULTS or e[0] == "partition-host"]
        # That fault arranges the hosts by itself, and another partition would spoil it.
        aimed = {s.round for s in tracks[0] if s.kind == "restart-then-isolate"}
        steps = dice.steps(second, decks.SECOND_FAULTS, 1.0)
        tracks.append(dice.deal(decks.SECOND_CARDS, steps, skipped=aimed, wait=1.0))
        tracks.append(dice.lasting(of_nodes=mode is not Mode.ALL))
        if possible(kind(STRAND), decks.STRANDING[1]):
            tracks[0] = sorted([*dice.strandings(), *tracks[0]], key=lambda step: step.round)
        return Schedule(tuple(map(tuple, tracks)), down_after_ms, seed)

    def needs(self, plan: RunPlan) -> Needs:
        """Return the requirements of the plan's faults, and the number of hosts."""
        steps = (step for schedule in plan.schedules for step in schedule.steps)
        return Needs(
            frozenset(need for step in steps for need in kind(step.kind).needs),
            # A partition that splits ddq's processes uses their links, even if no other fault does.
            LINK_TARGETS,
            hosts_count=5 if FIVE_HOSTS in plan.variant else 3,
        )

    def application(self, plan: RunPlan) -> None:  # noqa: ARG002
        """Return None: beside a storm, a generated application would overload two cores."""
        return

    def required_steps(self) -> list[Step]:
        """Return the faults without which a storm cannot be VALID."""
        return [Step("depose", LEADER_LINK), Step(*decks.STRANDING)]


@dataclass(frozen=True, slots=True)
class _Dice:
    """Draws the tracks from ``choices``, the faults that the run can have."""

    rng: random.Random
    choices: Sequence[Choice]
    rounds_count: int
    down_after_ms: int
    limit_ms: int
    has_links: bool

    def deal(
        self,
        cards: Sequence[Card],
        drawn: Iterator[Step],
        *,
        skipped: Collection[int] = (),
        wait: float = 0.0,
    ) -> list[Step]:
        """Return a track whose rounds open with the cards, and continue with drawn steps.

        Args:
            skipped: the rounds in which the track has no step.
            wait: the longest wait before a card.
        """
        track = []
        for first in range(1, self.rounds_count + 1, DECK_ROUNDS_COUNT):
            numbers = [n for n in range(first, first + DECK_ROUNDS_COUNT) if n not in skipped]
            # A class of faults must have its effect once in a run.
            tries = TRIES_COUNT if first == 1 and len(set(cards)) > 1 else 0
            hand = [
                replace(step, tries=tries, wait_ms=self._ms(self.rng.uniform(0, wait)))
                for step in self._shuffled(cards)
            ]
            for position, number in enumerate(numbers):
                steps = chain(hand[position :: len(numbers)], islice(drawn, STEPS_COUNT))
                track += [replace(step, round=number) for step in steps]
        return track

    def strandings(self) -> Iterator[Step]:
        """Yield the steps that strand the leader."""
        for first in range(1, self.rounds_count + 1, DECK_ROUNDS_COUNT):
            numbers = range(first, first + DECK_ROUNDS_COUNT)
            for number in self.rng.sample(numbers, decks.STRANDINGS_COUNT):
                tries = TRIES_COUNT if first == 1 else 0
                step = Step(*decks.STRANDING, settle=False, limit_ms=self.limit_ms)
                yield replace(step, round=number, tries=tries)

    def lasting(self, *, of_nodes: bool) -> list[Step]:
        """Return the lasting fault of each round. Each further deck opens with a lost host."""
        cards = [card for card in decks.LASTING if of_nodes or not takes_a_node(card[0][1])]
        steps = [replace(step, tries=TRIES_COUNT) for step in self._shuffled(cards)]
        while 0 < len(steps) < self.rounds_count:
            steps += sorted(self._shuffled(cards), key=lambda step: step.target != "master-host")
        return [
            replace(
                step,
                strength={**step.strength, **_LASTING_STRENGTHS.get(step.kind, {})},
                hold_ms=0,
                stays=True,
                rejoin=False,
                # The term's leader, which the Sentinels may not name yet.
                pick=None if step.target.startswith("master") else step.pick,
                round=number,
            )
            for number, step in enumerate(steps[: self.rounds_count], 1)
        ]

    def _shuffled(self, cards: Sequence[Card]) -> list[Step]:
        """Return a step for each card that the run can have, in a random order."""
        playable = ([each for each in card if each in self.choices] for card in cards)
        hand = [self.rng.choice(card) for card in playable if card]
        return [self._step(kind(name), target) for name, target in self.rng.sample(hand, len(hand))]

    def store_steps(self, choices: Sequence[Choice], mode: Mode) -> Iterator[Step]:
        """Yield faults of the master, some of them followed at once by a fault of another node."""
        rng = self.rng
        # ALL confirms nothing while any node is away, so its writes need more room between faults.
        spread = 2 if mode is Mode.ALL else 1
        choices = [each for each in choices if each not in decks.RESTART_THEN_ISOLATE]
        of_master = [each for each in choices if each[1].startswith("master")]
        firsts = self._steps(of_master, decks.OF_THE_MASTER)
        seconds = self._steps(
            [each for each in choices if each not in of_master], decks.OF_OTHER_NODES
        )
        for first in firsts:
            # A failover can lose only what was confirmed, so most of them follow a write.
            on = rng.choice((*[Event.WRITE] * 3, Event.RETURN))
            until = rng.choice(("", *_FAILOVER_EVENTS))
            wait = EVENT_WAIT * spread if on is Event.WRITE else RETURN_WAIT
            yield replace(first, on=on, wait_ms=self._ms(wait), until=until)
            if rng.random() < FOLLOWED_SHARE / spread:
                yield next(seconds)

    def steps(
        self, choices: Sequence[Choice], frequent: Mapping[Choice, int], pause: float
    ) -> Iterator[Step]:
        """Yield faults that begin after about ``pause``, or earlier at an event of the store."""
        for step in self._steps(choices, frequent):
            on = self.rng.choice(("", "", "", Event.RETURN, *_FAILOVER_EVENTS))
            yield replace(step, on=on, wait_ms=self._ms(pause * self.rng.uniform(0.5, 1.5)))

    def _steps(self, choices: Sequence[Choice], frequent: Mapping[Choice, int]) -> Iterator[Step]:
        """Yield steps from two shuffled decks, so that even a short run gets the intended mix."""
        weighted = [each for each in choices for _ in range(frequent.get(each, 0))]
        usual, others = self._deck(weighted or choices), self._deck(choices)
        while choices:
            name, target = next(usual if self.rng.random() < FREQUENT_SHARE else others)
            yield self._step(kind(name), target)

    def _deck(self, choices: Sequence[Choice]) -> Iterator[Choice]:
        while True:
            yield from self.rng.sample(choices, len(choices))

    def _step(self, chosen: Kind, target: str) -> Step:
        rng = self.rng
        strength = {name: rng.choice(values) for name, values in chosen.strengths.items()}
        if target == "worker":
            strength["busy"] = True
        if "clients" in strength and self.has_links:
            strength |= {"clients": SPLIT, "seed": rng.randrange(1_000)}
        shortest, longest = chosen.hold
        if "direction" in strength and rng.random() < FREQUENT_SHARE:
            strength["direction"] = "both"
            shortest, longest = PARTITION_HOLD
        if Ability.REPLIES in chosen.needs:
            shortest, longest = REPLIES_HOLD
        restarts = bool(chosen.needs & _RESTARTING)
        # A restart takes time of its own, but a partition and a disk image need their hold.
        is_brief = restarts and Ability.PARTITION not in chosen.needs and chosen.name != OLDER_DISK
        longest = min(longest, 0.25 if is_brief else HOLD_MAX)
        return Step(
            chosen.name,
            target,
            strength,
            hold_ms=self._ms(rng.uniform(min(shortest, longest), longest)),
            settle=False,
            # All servers, or all schedulers, lose replies together.
            pick=None if Ability.REPLIES in chosen.needs else rng.randrange(60),
            limit_ms=self.limit_ms,
            rejoin=restarts and target not in _OF_DDQ,
        )

    def _ms(self, down_afters: float) -> int:
        return round(down_afters * self.down_after_ms)
