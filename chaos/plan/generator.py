"""Generates a run from its seed: topology, durability, workload, faults and operator's tasks.

An *operator's task* is maintenance such as replacing a host or a cold start, not a task in a queue.
Most times are multiples of *down-after*, the time after which Sentinel considers a node down.

Six consecutive seeds form a *round*. Together its runs cover every topology, every class of faults
and every operator's task. ``deal`` distributes these among the six runs like cards, and the share
of one run is a ``Hand``. Faults come from the catalogue in chaos/faults, so a new kind of fault is
drawn without a change here.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial

from chaos.clusters import Ability
from chaos.faults import KINDS, FaultRow, Kind, Mode
from chaos.faults import kind as kind_named
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS, Topology
from chaos.faults.nemesis import Schedule, Step, draw
from chaos.plan.features import (
    ONE_SCHEDULER,
    SIGNALS_ONLY,
    STRONGER_DEFAULT,
    WEAKER_DEFAULT,
    topology,
)
from chaos.plan.plan import RunPlan
from chaos.plan.preflight import can_inject
from chaos.plan.scenarios.catalogue import EXPLORATORY, STORM, scenario
from chaos.plan.scenarios.scenario import Possible, works_despite
from chaos.plan.variants import PLAIN, with_possible_terms, with_variant
from chaos.workloads import OPERATORS, REMINDERS, RETRIES, TENANTS, WORKLOADS

ROUND = 6
HOLD_MAX = 3.0
"""Limits how long a fault lasts, in multiples of down-after, to keep a round short."""
BESIDE = 5.0
"""How long random faults hit ddq's processes and connections, in multiples of down-after. They
follow the run's first fault of a ddq process, and run in parallel with the store's faults."""
AFTER_COLD_START_MS = 3_000
"""All hosts stay up at least this long after a cold start, so that every node joins a term."""
IDLE = 6.0
"""How long clients are disconnected in the run that tests a failover without traffic, in multiples
of down-after."""
QUIET = 2.0
"""The time without faults after a run's only scheduler was cut off from the store, in multiples of
down-after. It outlasts the period in which the checker excuses lateness for that cut, so a
scheduler that recovers too slowly is caught before the next fault can excuse it."""
_OF_DDQ = PROCESS_TARGETS | LINK_TARGETS
_SILENT_HOST = ("silent-host", "master-host")
_LOST_HOST = ("kill", "replica-host")
_CLUSTER_ROWS = (*[FaultRow.PARTITION] * 4, FaultRow.SIGNALS, FaultRow.ORDER)
_COLD_START = "cold-start"
_OF_SCHEDULERS = [("pause", "scheduler-leader"), ("kill", "scheduler-leader")]
_OF_OTHER_PROCESSES = [("kill", "worker"), ("kill", "worker"), ("kill", "api"), ("pause", "api")]


@dataclass(slots=True)
class Hand:
    """One run's share of the topologies, faults and maintenance that six runs cover together.

    Attributes:
        rows: classes of faults; the store gets one fault of each.
        operator: the operator's tasks to perform.
        stays: the kind and target of the fault that is left in place for the calm phase; None
            lets the seed choose.
        process: the kind and target of the first fault that hits a process of ddq.
        idle: whether clients are disconnected from before the ``stays`` fault until after the
            failover that it causes, so that the servers go through that failover without traffic.
        long_outage: the master rejects all writes for a while, before the fault that stays.
    """

    topology: Topology
    mode: Mode
    workload: str = ""
    features: list[str] = field(default_factory=list)
    rows: list[FaultRow] = field(default_factory=list)
    operator: list[Kind] = field(default_factory=list)
    stays: tuple[str, str] | None = None
    process: tuple[str, str] | None = None
    idle: bool = False
    long_outage: bool = False

    def bears(self, kind: Kind) -> bool:
        """Return whether the run's mode and topology allow this kind of fault at some target."""
        claimed = any(self.mode in modes for modes in kind.targets.values())
        return claimed and self.topology in kind.topologies

    @property
    def load(self) -> float:
        """Return an estimate of how long the faults take, in multiples of down-after."""
        return 2 * HOLD_MAX * len(self.rows) + sum(10 + kind.hold[0] for kind in self.operator)


def round_seeds(number: int) -> range:
    """Return the seeds of a round: six generated runs, such as seeds 6 to 11 for round 1."""
    return range(number * ROUND, (number + 1) * ROUND)


def deal(number: int) -> list[Hand]:
    """Distribute topologies, faults and maintenance among the six runs of round ``number``.

    Return one ``Hand`` (a run's share) for each of the round's seeds, in order.
    """
    rng = random.Random(f"round/{number}")
    cluster_row = random.Random(f"cluster/{number}").choice(_CLUSTER_ROWS)
    hands = [
        # The master's host goes silent twice: under traffic, and while the servers are idle.
        Hand(Topology.SENTINEL, Mode.QUORUM, stays=_SILENT_HOST),
        Hand(Topology.SENTINEL, Mode.QUORUM, stays=_SILENT_HOST),
        Hand(Topology.SENTINEL, Mode.QUORUM),
        Hand(Topology.SENTINEL, rng.choice((Mode.QUORUM, Mode.ALL))),
        Hand(Topology.CLUSTER, rng.choice((Mode.QUORUM, Mode.ALL)), rows=[cluster_row]),
        Hand(Topology.ENDPOINT, (Mode.QUORUM, Mode.ALL)[number % 2]),
    ]
    defaults = [*[WEAKER_DEFAULT] * 3, STRONGER_DEFAULT, "", ""]
    drawn = WORKLOADS.keys() - {REMINDERS.name, RETRIES.name, TENANTS.name, STORM.workload}
    workloads = rng.sample(sorted(drawn), ROUND - 1)
    # Only the reminders workload uses task deadlines and keys. To test those across a failover,
    # give it to one of the first two runs, which always have a failover. In the other of the two,
    # clients are disconnected during the failover (``idle``).
    workloads.insert(busy := rng.randrange(2), REMINDERS.name)
    hands[1 - busy].idle = True
    for hand, default, workload in zip(hands, rng.sample(defaults, ROUND), workloads, strict=True):
        hand.workload = workload
        # The workload named "operators" creates topics with the servers' default durability, but is
        # checked against ``hand.mode``. Its run must therefore not get a different default.
        if default and workload != OPERATORS.name:
            hand.features.append(WEAKER_DEFAULT if hand.mode is Mode.ALL else default)
    # Two runs have a single scheduler. If a scheduler recovered too slowly, a standby would take
    # over and hide that defect.
    for hand in rng.sample(hands[:4], 2):
        hand.features.append(ONE_SCHEDULER)
    rng.shuffle(hands)
    standbys_first = sorted(hands, key=lambda hand: ONE_SCHEDULER in hand.features)
    cards = [*_OF_SCHEDULERS, *rng.sample(_OF_OTHER_PROCESSES, len(_OF_OTHER_PROCESSES))]
    for hand, card in zip(standbys_first, cards, strict=True):
        hand.process = card
    tasks = [kind for kind in KINDS if kind.row is FaultRow.OPERATOR]
    for task in rng.sample(tasks, len(tasks)):
        free = [hand for hand in hands if not (task.last and any(k.last for k in hand.operator))]
        _least_loaded(free, [task]).operator.append(task)
    for hand in hands:
        if hand.mode is Mode.QUORUM and any(kind.name == _COLD_START for kind in hand.operator):
            hand.stays = hand.stays or _LOST_HOST
    rows = sorted({kind.row for kind in _of_the_store()})
    # Distribute the classes of faults (``rows``) among the runs, except the Cluster run: it already
    # has ``cluster_row``, and every class must be tested with Sentinels.
    others = [hand for hand in hands if hand.topology is not Topology.CLUSTER]
    for row in rng.sample(rows, len(rows)):
        _least_loaded(others, _of_the_store(row)).rows.append(row)
    min(filter(_suits_a_long_outage, hands), key=lambda hand: hand.load).long_outage = True
    return hands


def _suits_a_long_outage(hand: Hand) -> bool:
    """Return whether a hand can end with a long outage.

    Behind an endpoint, schedulers resubscribe after an error and rescan every shard, which would
    hide a retry that gave up. A run with a cold start or a lone scheduler already ends with a fault
    of its own.
    """
    has_cold_start = any(kind.name == _COLD_START for kind in hand.operator)
    is_taken = has_cold_start or ONE_SCHEDULER in hand.features
    return hand.topology is Topology.SENTINEL and not is_taken


def _least_loaded(hands: Iterable[Hand], kinds: list[Kind]) -> Hand:
    return min((hand for hand in hands if any(map(hand.bears, kinds))), key=lambda hand: hand.load)


def _of_the_store(row: FaultRow | None = None) -> list[Kind]:
    """Return the store's faults in class ``row``, or in all classes, shortened to ``HOLD_MAX``.

    Operator's tasks and faults with a fixed minimum duration are left out.
    """
    return [
        _short(kind)
        for kind in KINDS
        if kind.row is not FaultRow.OPERATOR
        and row in {None, kind.row}
        and not kind.hold_min_ms
        and not set(kind.targets) <= _OF_DDQ
    ]


def _short(kind: Kind) -> Kind:
    low, high = kind.hold
    return replace(kind, hold=(low, max(low, min(high, HOLD_MAX))))


def complete(plan: RunPlan, mode: Mode | None = None, variant: str | None = None) -> RunPlan:
    """Return the plan with its seed's choices filled in.

    A scripted scenario gets only its variant, and a storm also its schedule. For the generated
    scenario, see ``generate``.
    """
    if plan.scenario == EXPLORATORY.name:
        return generate(plan, mode, variant)
    # The faults depend on the features that were asked for, and then rule out other features.
    asked = with_possible_terms(replace(plan, variant=tuple((variant or PLAIN).split(","))))
    schedules = scenario(plan.scenario).planned(asked, partial(_is_playable, asked))
    plan = replace(plan, schedules=schedules)
    return with_variant(plan, variant)


def with_quick_cluster(plan: RunPlan) -> RunPlan:
    """Move a generated Cluster run to local processes and signals; return other plans unchanged.

    Nine containers start slowly, and a Cluster takes long to recover from a partition.
    """
    if topology(plan) is not Topology.CLUSTER:
        return plan
    variant = ",".join((*plan.variant, SIGNALS_ONLY))
    return generate(replace(plan, cluster="process"), plan.mode, variant)


def playable(plan: RunPlan) -> RunPlan:
    """Return the plan, regenerating its schedules if it belongs to a generated run and has none.

    A run saves only the schedules that it has started, so the saved plan of a run that failed
    before its first fault has none.
    """
    if scenario(plan.scenario).plans_ahead and not plan.schedules:
        return complete(plan, plan.mode, ",".join(plan.variant) or PLAIN)
    return plan


def generate(plan: RunPlan, mode: Mode | None = None, variant: str | None = None) -> RunPlan:
    """Return the plan with every choice that its seed makes, including the schedules.

    Args:
        mode, variant: the user's choices, which override those of the seed.

    Raises:
        NotAvailableError: the variant does not exist, or cannot be used in this run.
    """
    hand = deal(plan.seed // ROUND)[plan.seed % ROUND]
    if plan.setup or plan.workload:
        # Drop the features that change the servers' default durability. An operator's files
        # (``plan.setup``) set their own default, and a workload that the user chose may need the
        # default to equal the run's mode.
        hand.features = [name for name in hand.features if name == ONE_SCHEDULER]
    mode = mode or (plan.mode if plan.setup else hand.mode)
    keeps_topology = not plan.setup and mode is not Mode.FAST
    if keeps_topology and hand.topology is not Topology.SENTINEL:
        hand.features.append(hand.topology.value)
    plan = replace(plan, mode=mode, workload=plan.workload or hand.workload)
    dealt = tuple(hand.features if variant is None else variant.split(","))
    plan = with_possible_terms(replace(plan, variant=dealt))
    plan = with_variant(replace(plan, schedules=tuple(_schedules(plan, hand))), variant)
    return (
        plan
        if variant is not None
        else with_possible_terms(replace(plan, variant=(*dealt, *plan.variant)))
    )


def _schedules(plan: RunPlan, hand: Hand) -> Iterator[Schedule]:
    """Yield the run's schedules in the order in which they are played.

    The faults and the operator's tasks come first, then the fault that is left in place for the
    calm phase, and finally any operator's task that destroys data.
    """
    rng = random.Random(f"faults/{plan.seed}")
    possible, is_cluster = _possible(plan), topology(plan) is Topology.CLUSTER

    def track(kinds: Iterable[Kind], at: Possible, length: float = 0.0) -> tuple[Step, ...]:
        """Draw a sequence of faults that lasts about ``length`` times down-after.

        The sequence has at least one fault, unless none of ``kinds`` is possible.
        """
        try:
            return draw(
                rng.getrandbits(32),
                duration_ms=round(length * plan.down_after_ms),
                down_after_ms=plan.down_after_ms,
                mode=plan.mode,
                kinds=list(kinds),
                possible=lambda kind, target: at(kind, target) and possible(kind, target),
            ).tracks[0]
        except ValueError:
            return ()

    def schedule(*tracks: Iterable[Step]) -> Schedule:
        return Schedule(tuple(map(tuple, tracks)), plan.down_after_ms, plan.seed)

    def may_stay(kind: Kind, target: str) -> bool:
        return target in kind.stays and works_despite(plan.effective_mode, target)

    def in_the_store(_: Kind, target: str) -> bool:
        return target.startswith("master") if is_cluster else target not in _OF_DDQ

    rows = [FaultRow.SIGNALS] if is_cluster and SIGNALS_ONLY in plan.variant else hand.rows
    store = [step for row in rows for step in track(_of_the_store(row), in_the_store)]
    # Only one generated run in six uses a Cluster, so that run must include a failover. A short
    # pause does not cause one, so add a kill of the master if none was drawn.
    if is_cluster and all(step.kind != "kill" for step in store):
        store += track([_short(kind_named("kill"))], in_the_store)
    beside = track(map(_short, KINDS), lambda kind, target: (kind.name, target) == hand.process)
    lossy = kind_named("lost-replies")
    others = (_short(kind) for kind in KINDS if kind is not lossy)
    beside += track(others, lambda _, target: target in _OF_DDQ, BESIDE)
    tasks = {kind.name: track([kind], lambda *_: True) for kind in hand.operator}
    losses = (
        [replace(step, wait_ms=0, settle=False) for step in track([lossy], at)]
        for at in (lambda _, target: target == "api", lambda _, target: target == "scheduler")
    )
    middle = [schedule(store, beside, *losses)]
    middle += [schedule(tasks[kind.name]) for kind in hand.operator if not kind.last]
    if plan.duration_s:
        longer = replace(EXPLORATORY, duration_s=plan.duration_s)
        middle.append(longer.schedule(plan.seed, plan.down_after_ms, plan.mode, possible))
    rng.shuffle(middle)
    # Play the cold start last among these schedules, so that the fault left in place for the calm
    # phase takes a host down while the Sentinels still hold votes from the elections that a cold
    # start aborts. QUORUM must keep working then. A failover in between would clear
    # those votes.
    middle.sort(key=lambda each: any(step.kind == _COLD_START for step in each.steps))
    cut, quiet_ms = Step("cut", "scheduler-store", hold_ms=plan.down_after_ms), 0
    if ONE_SCHEDULER in plan.variant and possible(kind_named(cut.kind), cut.target):
        middle.append(schedule([cut]))
        quiet_ms = round(QUIET * plan.down_after_ms)
    if hand.long_outage and (outage := track([kind_named("writes-rejected")], lambda *_: True)):
        middle.append(schedule(outage))
        quiet_ms = plan.bounds().recovery_ms
    if tasks.get(_COLD_START):
        quiet_ms = max(quiet_ms, AFTER_COLD_START_MS - plan.down_after_ms)
    stays = track(KINDS, lambda kind, at: may_stay(kind, at) and hand.stays == (kind.name, at))
    left = [
        replace(step, stays=True, wait_ms=quiet_ms + plan.down_after_ms, hold_ms=plan.down_after_ms)
        for step in stays or track(KINDS, may_stay)
    ]
    # ``away`` disconnects the clients, so that the failover happens without traffic. It has
    # settle=False (do not wait for a healthy store) because the fault in ``left`` keeps a host
    # down.
    idle_ms = round(IDLE * plan.down_after_ms)
    away = Step("cut", "client-api", wait_ms=quiet_ms, hold_ms=idle_ms, settle=False)
    is_idle = hand.idle and possible(kind_named(away.kind), away.target)
    end = [
        schedule([away], left) if is_idle else schedule(left),
        *(schedule(tasks[kind.name]) for kind in hand.operator if kind.last),
    ]
    yield from (each for each in (*middle, *end) if any(each.tracks))


def _is_playable(plan: RunPlan, kind: Kind, target: str) -> bool:
    return (plan.has_terms or Ability.GUARD not in kind.needs) and can_inject(
        plan.cluster, kind, target
    )


def _possible(plan: RunPlan) -> Possible:
    """Return a predicate: can this machine inject a fault, and must the deployment survive it?"""
    deployed = topology(plan)

    def possible(kind: Kind, target: str) -> bool:
        if not (kind.topologies and _is_playable(plan, kind, target)):
            return False
        if target in PROCESS_TARGETS:
            return not (ONE_SCHEDULER in plan.variant and target.startswith("scheduler"))
        if target in LINK_TARGETS:
            # With a primary endpoint, ddq's store connections bypass the per-node proxies that
            # inject connection faults, so only the client-to-API connection can be disturbed.
            return deployed is not Topology.ENDPOINT or target == "client-api"
        if deployed is Topology.CLUSTER and kind.row is not FaultRow.OPERATOR:
            if SIGNALS_ONLY in plan.variant and kind.name not in {"kill", "pause"}:
                return False
            if target.startswith("sentinel"):
                return False
        return deployed in kind.topologies

    return possible
