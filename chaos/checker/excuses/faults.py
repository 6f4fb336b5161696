"""Excuses lateness during faults that delay tasks although the writes of clients succeed.

For example, a stopped scheduler delays promotions but no client's write. A standby takes over its
shards when its leadership expires, so a fault that can hit a scheduler excuses only the takeover
time. A task that is already ready needs no scheduler, so such a fault does not excuse a late
delivery.

A partition or a fault of the leader's links excuses more than the takeover only if a standby cannot
help: the leader is slow but keeps its leadership, the master is being replaced, or the overlapping
faults may have left no standby.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from itertools import pairwise

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.intervals import Cause, ExcusedInterval, RunFacts, Stage, with_cause
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.timeline import MS, Quiet, Timeline, Window
from chaos.history.reader import FOREVER_NS

LOST_REPLIES = "lost-replies"
SERVER_TARGETS = frozenset({"api", "client-api", "api-store"})
"""Targets at which a fault stops a server or its traffic."""
_NO_SCHEDULER = frozenset({"api", "client-api", "guard", "sentinel", "sentinels", "worker"})
"""Targets at which a fault cannot stop a scheduler."""
_TERM_CHANGE_NS = 500 * MS
_AROUND_A_CLOCK_NS = 3_000 * MS
"""A shifted clock stamps entries with times outside its fault, and a shard's clock stalls after."""
_LEADER_LINKS = "leader-store"
_SLOWING = frozenset({"slow", "sliced", "throttled", "reset", "packet-loss"})
"""Faults of a link through which a leader may still renew its leadership."""


class Effect(Enum):
    """What a kind of fault does to its target, as far as lateness is concerned."""

    INTERRUPTION = auto()
    """Stops or disturbs the target. The target alone decides which delays are excused."""
    STUTTER = auto()
    """The target is slow or retries often, but writes may show no gap and nothing fails over."""
    SLOW_DISK = auto()
    """Each write is slower, but maybe not enough to count as an outage (writes.py). A task needs
    several writes in a row to be delivered, so it can still be late."""
    WRONG_CLOCK = auto()
    """May change the store's clock, by which lateness is measured."""


EFFECTS: Mapping[str, Effect] = {
    "stutter": Effect.STUTTER,
    LOST_REPLIES: Effect.STUTTER,
    "slow-disk": Effect.SLOW_DISK,
    "clock-jump": Effect.WRONG_CLOCK,
    "clock-drift": Effect.WRONG_CLOCK,
    **dict.fromkeys(
        (
            "kill",
            "pause",
            "stop-guard",
            "failpoint",
            "pause-until-replaced",
            "silent-host",
            "partition-host",
            "packet-loss",
            "partition-short",
            "partition-node",
            "partition-through",
            "partition-ring",
            "partition-any",
            "partition-clients",
            "strand",
            "cable",
            "slow",
            "stalled",
            "reset",
            "sliced",
            "throttled",
            "cut",
            "depose",
            "failover",
            "failover-plain",
            "failover-lagging",
            "promote",
            "sentinel-crash",
            "script-flush",
            "client-kill",
            "empty-disk",
            "truncated-log",
            "restart-then-isolate",
            "spoilt-log",
            "kill-in-rewrite",
            "power-loss",
            "power-loss-everywhere",
            "returning-master",
            "full-disk",
            "disk-image",
            "older-disk",
            "priorities",
            "stray-replica",
            "writes-rejected",
            "cold-start",
            "replace-host",
            "extra-replica",
            "endpoint-moved",
            "rolling-restart",
            "data-loss",
        ),
        Effect.INTERRUPTION,
    ),
}
"""The effect of every kind in chaos/faults/catalogue.py."""


def effect_of(fault: Window) -> Effect:
    """Return a fault's effect. Steps outside the catalogue, such as upgrades, are interruptions."""
    return EFFECTS.get(fault.kind, Effect.INTERRUPTION)


def wrong_clocks(timeline: Timeline) -> Quiet:
    """Return the time around each fault that changed a clock."""
    spells = [
        (fault.begin_ns - _AROUND_A_CLOCK_NS, FOREVER_NS if fault.stays else fault.end_ns)
        for fault in timeline.windows
        if effect_of(fault) is Effect.WRONG_CLOCK
    ]
    return Quiet(spells, _AROUND_A_CLOCK_NS)


def delaying_faults(run: RunFacts, recovered: Spans) -> list[ExcusedInterval]:
    """Return the intervals that faults excuse in all shards, minus the time in ``recovered``."""
    deliveries = list(term_changes(run))
    promotions = [*deliveries, *_without_standby(run), *_until_failovers(run)]
    for fault in run.timeline.windows:
        promotions += _of_promotions(fault, run.bounds)
        deliveries += _of_deliveries(fault, run.bounds)
    found = []
    for stage, delays in ((Stage.PROMOTION, promotions), (Stage.DELIVERY, deliveries)):
        found += with_cause(Cause.FAULT, stage, Spans(delays).without(recovered).intervals)
    return found


def term_changes(run: RunFacts) -> Iterator[Interval]:
    """Yield the time around each term change that follows a fault, or admits a returning node.

    The store then rejects writes, but too briefly for writes.py to see an outage.
    """
    faults, term = run.timeline.quiet(run.bounds.recovery_ms * MS), None
    run_ids: dict[str, str] = {}
    has_restart = False
    for note in run.history.notes:
        if note.op != "node":
            continue
        seen = note.value
        # A node can take longer to start than a fault's recovery time.
        has_restart |= seen.run_id != run_ids.get(note.process, seen.run_id)
        run_ids[note.process] = seen.run_id
        if seen.run_id and (term is None or seen.term > term):
            is_returning = has_restart or not all(run_ids.values())
            if term is not None and (is_returning or faults.troubled(note.time_ns, note.time_ns)):
                yield seen.asked_ns - _TERM_CHANGE_NS, note.time_ns + _TERM_CHANGE_NS
            term, has_restart = seen.term, False


def _is_partition(fault: Window) -> bool:
    """Return whether a fault divides the store, and may leave schedulers on either side."""
    return fault.kind.startswith("partition-") and fault.target not in _NO_SCHEDULER


def _until_failovers(run: RunFacts) -> Iterator[Interval]:
    """Yield the time from each partition to the recovery from its first failover.

    At FAST, a server beside the old master keeps confirming writes, so clients see no outage.
    """
    for fault in filter(_is_partition, run.timeline.windows):
        during_ns = [at for at in run.timeline.failovers_ns if fault.begin_ns <= at <= fault.end_ns]
        if during_ns:
            yield fault.begin_ns, during_ns[0] + run.bounds.recovery_ms * MS


def _without_standby(run: RunFacts) -> Iterator[Interval]:
    """Yield when a scheduler may have been cut off while no other scheduler could take over.

    If a run has several schedulers, a partition must leave at least one on the master's side.
    """
    count = len({n.process for n in run.history.notes if n.process.startswith("scheduler")})
    faults = run.timeline.windows if count else []
    changes_ns = sorted({at for fault in faults for at in (fault.begin_ns, fault.end_ns)})
    for begin_ns, end_ns in pairwise(changes_ns):
        active = [fault for fault in faults if fault.begin_ns <= begin_ns < fault.end_ns]
        cut_off = sum(fault.target == _LEADER_LINKS for fault in active)
        cut_off += max(1, count - 1) * sum(map(_is_partition, active))
        stopped = sum(fault.target.startswith("scheduler") for fault in active)
        if cut_off and cut_off + stopped >= count:
            yield begin_ns, end_ns + run.bounds.takeover_ms * MS


def _of_promotions(fault: Window, bounds: Bounds) -> Iterator[Interval]:
    effect, takeover_ns = effect_of(fault), bounds.takeover_ms * MS
    slows_leader = fault.target == _LEADER_LINKS and fault.kind in _SLOWING
    if effect is Effect.WRONG_CLOCK:
        yield fault.begin_ns, fault.end_ns + bounds.recovery_ms * MS
    elif fault.target in _NO_SCHEDULER:
        return
    elif effect is Effect.STUTTER or slows_leader or fault.target == "scheduler-store":
        # Excuse the whole fault, because a takeover does not help: the fault hits the links of all
        # schedulers, or the slow leader keeps its leadership.
        yield fault.begin_ns, fault.end_ns + takeover_ns
    else:
        yield fault.begin_ns, fault.begin_ns + takeover_ns
        yield fault.end_ns, fault.end_ns + takeover_ns


def _of_deliveries(fault: Window, bounds: Bounds) -> Iterator[Interval]:
    effect = effect_of(fault)
    # Servers learn of ready tasks over their link to the store.
    if effect in {Effect.WRONG_CLOCK, Effect.STUTTER} or fault.target == "api-store":
        yield fault.begin_ns, fault.end_ns + bounds.recovery_ms * MS
    elif effect is Effect.SLOW_DISK:
        yield fault.begin_ns, fault.end_ns
