"""The storm: one deployment gets a fault every few seconds, whether or not it has recovered.

Three tracks run in parallel: the faults of the store, of the schedulers, and of the servers and
workers. A track has one fault at a time. With terms, a fourth track adds partitions and forced
promotions, so two hosts can fail at once, but only one node at a time loses data. Faults come
from the catalogue, and times are multiples of Sentinel's down-after.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from chaos.clusters import Ability
from chaos.faults import KINDS, FaultRow, Kind, Mode, kind
from chaos.faults.events import Event
from chaos.faults.model import LEADER_LINK, LINK_TARGETS, PROCESS_TARGETS
from chaos.faults.nemesis import Schedule, Step
from chaos.faults.partitions import SPLIT
from chaos.plan.features import BEYOND, FEATURES, FIVE_HOSTS, STORM_FEATURES
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.scenario import Possible, Scenario

Choice = tuple[str, str]
"""The kind and the target of a fault."""

STEPS_COUNT = 200
"""The least number of steps in a track. A run plays only as many as it needs."""
HOLD_MAX = 3.0
PARTITION_HOLD = (1.6, 2.4)
"""Most partitions are symmetric, and end soon after both sides have begun to act on them."""
EVENT_WAIT = 3.0
"""A fault is injected after this time even if its event has not happened."""
LIMIT_MS = 3_000
"""How long an injection or a verification may take, beyond a leader lease and two down-afters."""
FREQUENT_SHARE = 0.75
"""The share of steps that are drawn from the weighted tables below instead of the catalogue."""
FOLLOWED_SHARE = 0.8
_OF_THE_MASTER = {
    ("kill", "master"): 8,
    ("kill", "master-host"): 1,
    ("failover", "master"): 2,
    ("pause", "master"): 1,
    ("partition-host", "master-host"): 2,
}
_OF_OTHER_NODES = {("partition-host", "replica-host"): 6, ("pause", "replica"): 1}
_OF_SCHEDULERS = {("depose", LEADER_LINK): 4, ("lost-replies", "scheduler"): 1}
_OF_SERVERS = {("lost-replies", "api"): 3, ("stalled", "api-store"): 1, ("pause", "api"): 1}
_SECOND_FAULTS = {
    ("partition-any", "all-hosts"): 2,
    ("failover-lagging", "replica"): 1,
    ("promote", "replica"): 1,
    ("stop-guard", "guard"): 1,
}
_SCHEDULER_TARGETS = frozenset({"scheduler", "scheduler-leader", "scheduler-store", LEADER_LINK})
_OF_DDQ = PROCESS_TARGETS | LINK_TARGETS
_NEED_A_WHOLE_STORE = frozenset({FaultRow.OPERATOR, FaultRow.ELECTION})
"""These faults wait for a healthy store and restart Sentinels. A storm hits elections by events."""
_COSTLY = (Ability.CLOCK, Ability.FULL_DISK, Ability.POWER, Ability.FAILPOINT)
"""These abilities slow a whole run down or blunt its checks, so only some seeds use each."""
_COSTLY_SHARE = 1 / 3
_RESTARTING = frozenset({Ability.KILL, Ability.FULL_DISK})
_FAILOVER_EVENTS = (Event.ELECTION, Event.SELECTION, Event.SWITCH)


@dataclass(frozen=True, slots=True)
class StormScenario(Scenario):
    """A scenario with one long schedule; chaos/runner/storm.py decides when it ends.

    Attributes:
        beyond: whether to draw the faults that QUORUM survives only with terms.
        leader_lease_ms: the schedulers' setting. Deposing a scheduler takes at least this long.
    """

    beyond: bool = False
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
            beyond=plan.has_terms or BEYOND in plan.variant,
            leader_lease_ms=plan.leader_lease_ms,
        )
        return (storm.schedule(plan.seed, plan.down_after_ms, plan.mode, possible),)

    def schedule(self, seed: int, down_after_ms: int, mode: Mode, possible: Possible) -> Schedule:
        """Draw the tracks. FAST gets the faults of QUORUM, which show what FAST loses."""
        rng = random.Random(f"storm/{seed}")
        covering = Mode.ALL if self.beyond or mode is Mode.ALL else Mode.QUORUM
        unused = {ability for ability in _COSTLY if rng.random() > _COSTLY_SHARE}
        choices = [
            (each.name, target)
            for each in KINDS
            if each.row not in _NEED_A_WHOLE_STORE and not each.needs & unused
            for target, modes in each.targets.items()
            if covering in modes or (self.beyond and (each.name, target) in _SECOND_FAULTS)
            if possible(each, target)
        ]
        limit_ms = LIMIT_MS + self.leader_lease_ms + 2 * down_after_ms
        has_links = any(target in LINK_TARGETS for _, target in choices)

        def dice(name: str) -> _Dice:
            return _Dice(random.Random(f"storm/{seed}/{name}"), down_after_ms, limit_ms, has_links)

        store = [each for each in choices if each[1] not in _OF_DDQ]
        schedulers = [each for each in choices if each[1] in _SCHEDULER_TARGETS]
        servers = [each for each in choices if each[1] in _OF_DDQ - _SCHEDULER_TARGETS]
        tracks = [
            dice("store").store_track(store, mode),
            dice("schedulers").track(schedulers, _OF_SCHEDULERS, pause=2.0),
            dice("servers").track(servers, _OF_SERVERS, pause=3.0),
        ]
        if self.beyond:
            # Two hosts fail at once, but only the first track can cost a node its data.
            second = [
                each for each in store if each in _SECOND_FAULTS or each[0] == "partition-host"
            ]
            tracks.append(dice("beyond").track(second, _SECOND_FAULTS, pause=12.0))
        count = max(STEPS_COUNT, round(self.duration_s * 1_000 / down_after_ms))
        return Schedule(tuple(tuple(islice(each, count)) for each in tracks), down_after_ms, seed)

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
        """Return the fault without which a storm cannot be VALID."""
        return [Step("depose", LEADER_LINK)]


@dataclass(frozen=True, slots=True)
class _Dice:
    """Draws the steps of one track."""

    rng: random.Random
    down_after_ms: int
    limit_ms: int
    has_links: bool

    def store_track(self, choices: Sequence[Choice], mode: Mode) -> Iterator[Step]:
        """Yield faults of the master, most of them followed at once by a fault of another node."""
        rng = self.rng
        # ALL confirms nothing while any node is away, so its writes need more room between faults.
        spread = 2 if mode is Mode.ALL else 1
        of_master = [each for each in choices if each[1].startswith("master")]
        firsts = self._steps(of_master, _OF_THE_MASTER)
        seconds = self._steps([each for each in choices if each not in of_master], _OF_OTHER_NODES)
        for first in firsts:
            # A failover can lose only what was confirmed, so most of them follow a write.
            on = rng.choice((*[Event.WRITE] * 3, Event.RETURN))
            until = rng.choice(("", *_FAILOVER_EVENTS))
            wait = EVENT_WAIT * (spread if on is Event.WRITE else 1)
            yield replace(first, on=on, wait_ms=self._ms(wait), until=until)
            if rng.random() < FOLLOWED_SHARE / spread:
                yield next(seconds)

    def track(
        self, choices: Sequence[Choice], frequent: Mapping[Choice, int], *, pause: float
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
        if "clients" in strength and self.has_links:
            strength |= {"clients": SPLIT, "seed": rng.randrange(1_000)}
        shortest, longest = chosen.hold
        if "direction" in strength and rng.random() < FREQUENT_SHARE:
            strength["direction"] = "both"
            shortest, longest = PARTITION_HOLD
        restarts = bool(chosen.needs & _RESTARTING)
        # A restart takes time of its own.
        longest = min(longest, 0.25 if restarts else HOLD_MAX)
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
