"""Checks the calm phase: tasks start on time, keep their leases, run once, and respect limits.

A run of a handler is checked only if it started in the calm phase. Time in which the processes
that the task needed waited for a CPU does not count.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator

from chaos.checker.end_to_end.findings import (
    BEFORE_LEASE,
    IN_WORKER,
    WITH_LEASE,
    Calm,
    Kind,
    Violation,
)
from chaos.checker.end_to_end.holdups import Holdups
from chaos.checker.end_to_end.log import REVOKING, Log, Run, Task
from chaos.checker.facts.spans import Spans
from chaos.history.application import Topic

STARTS_JUDGED = "starts judged in the calm"
PREFETCHED = "starts that waited for a slot in their worker"
LONG_HANDLERS = "handlers that outlasted two leases in the calm"
BURST_MS = 100
"""The burst that ``max_leases_per_second`` allows: a topic may grant a lease this much earlier than
it would if its leases were evenly spaced."""
HEARTBEAT_SHARE = 0.4
"""A worker loses a lease if its heartbeat is late by more than about this share of the lease."""
SLOW_SHARE = 0.4
"""CPU waits excuse a lost lease only if a request at about that time was visibly slow: a delivery
or a result was in flight for at least ``SLOW_SHARE * HEARTBEAT_SHARE`` of the lease duration."""
STARVED_SHARE = 0.75
"""The share of a heartbeat's time that must be CPU waits. Even a starved process runs at times."""

Judged = tuple[Task, Run]


def violations(log: Log, calm: Calm) -> Iterator[Violation]:
    """Yield the violations of the calm phase, and count the starts and runs that were checked."""
    holdups = Holdups(log, calm)
    by_id: defaultdict[tuple[str, str], list[Judged]] = defaultdict(list)
    by_topic: defaultdict[str, list[Judged]] = defaultdict(list)
    for task in log.tasks.values():
        if log.may_return(task):
            continue
        yield from _late(log, calm, task, holdups)
        for run in task.runs:
            if run.prefetched_ms:
                log.counts[PREFETCHED] += 1
            by_id[run.start.topic, run.start.task or task.name].append((task, run))
            if run.start.at_ms in calm:
                by_topic[run.start.topic].append((task, run))
    for runs in by_id.values():
        # Sort by arrival at the worker, not by start: a task that was revoked while it waited for
        # a slot may start after the next task with the same id.
        runs.sort(key=lambda judged: judged[1].start.at_ms - judged[1].prefetched_ms)
        for index, (task, run) in enumerate(runs):
            if run.start.at_ms in calm and run.killed_ms > calm.end_ms:
                yield from _not_alone(log, calm, task, run, runs[index + 1 :])
    for name, topic in log.topics.items():
        runs = sorted(by_topic[name], key=lambda judged: judged[1].start.at_ms)
        yield from _too_many(topic, runs)
        yield from _too_fast(calm, topic, runs)
        yield from _too_long(calm, topic, runs)


def _late(log: Log, calm: Calm, task: Task, of_run: Holdups) -> Iterator[Violation]:
    limit_ms, holdups = 2 * calm.lateness_ms, of_run.of_task(task)
    for due_ms, until_ms in _waits(log, calm, task):
        begin_ms, end_ms = int(max(due_ms, calm.begin_ms)), int(min(until_ms, calm.end_ms))
        if due_ms in calm and until_ms in calm and not holdups.covered(begin_ms, begin_ms + 1):
            log.counts[STARTS_JUDGED] += bool(task.runs)
        if end_ms - begin_ms <= limit_ms:
            continue
        # Apply the limit to each gap between holdups (excused waits, such as when all workers are
        # full), not to the sum of the gaps. In a backlog, a worker's slot is briefly free during
        # the delivery of each earlier task, and those harmless gaps add up.
        for since_ms, till_ms in Spans([(begin_ms, end_ms)]).without(holdups).intervals:
            workers = of_run.needed_workers(task, since_ms, till_ms)
            leased_ms = _leased_ms(task, since_ms, till_ms)
            waited_ms = calm.cpu_waits_ms(since_ms, leased_ms, BEFORE_LEASE, workers)
            if leased_ms < till_ms:
                waited_ms += calm.cpu_waits_ms(leased_ms, till_ms, WITH_LEASE, workers)
            if till_ms - since_ms > limit_ms + waited_ms:
                detail = (
                    f"was due and did not start for {till_ms - since_ms} ms, although a worker was "
                    f"free; the limit is {limit_ms:.0f} ms, plus {waited_ms:.0f} ms of CPU waits; "
                    f"waiting: {', '.join(sorted(workers))}"
                )
                yield Violation(since_ms, Kind.LATE, task.name, detail)
                return


def _leased_ms(task: Task, since_ms: int, till_ms: int) -> float:
    """Return the time within a wait from which the task was leased, or else the wait's end."""
    leases_ms = (run.start.leased_ms for run in task.runs if run.start.at_ms >= till_ms)
    return min(max(next(leases_ms, 0) or till_ms, since_ms), till_ms)


def _waits(log: Log, calm: Calm, task: Task) -> Iterator[tuple[float, float]]:
    """Yield (latest possible due time, end of the wait) for each expected start of a task."""
    own, is_moved = task.request, bool(task.reached_by({"reschedule"}))
    # Measure from the due time that the application asked for (asked_ms), where it is known. If a
    # lease never reaches a worker, it expires and the task gets a new due time. The next delivery
    # reports that later time, which would hide the delay.
    asked_ms = math.inf
    if own is not None and task.acknowledged and log.is_in_calm(task) and not is_moved:
        asked_ms = own.answered_ms + own.delay_ms
    if own is not None and not task.runs and not task.optional:
        until_ms = min([own.deadline_ms[0], *(call.sent_ms for call in log.removers(task))])
        # A task that waits forever is reported as lost or stuck, not as late.
        if until_ms < math.inf:
            yield min(asked_ms, calm.end_ms), until_ms
    free_ms = 0.0
    for run in task.runs:
        # A released task keeps its old due time, so its wait begins no earlier than the end of its
        # previous run (free_ms).
        due_ms = max(min(asked_ms, run.start.due_ms or math.inf), free_ms)
        if due_ms < math.inf and not run.start.isolated:
            yield due_ms, run.start.at_ms
        asked_ms, free_ms = math.inf, run.over_ms
        if run.asked_delay_ms is not None and run.start.at_ms in calm and not is_moved:
            asked_ms = run.settled_ms + run.asked_delay_ms


def _not_alone(
    log: Log, calm: Calm, task: Task, run: Run, later: list[Judged]
) -> Iterator[Violation]:
    """Yield the first lost lease, overlapping run or duplicate run that affected this run."""
    if any(call.sent_ms < run.over_ms for call in task.reached_by(REVOKING)):
        return
    found = []
    if run.verdict in {"lost", "unknown"}:
        at_ms = min(run.ended_ms, run.settled_ms)
        detail = f"lost its lease {at_ms - run.start.at_ms:.0f} ms after its start"
        found.append(Violation(run.settled_ms, Kind.LEASE_LOST, task.name, detail))
    for other, following in later:
        at_ms = following.start.at_ms
        if at_ms < run.ended_ms:
            detail = f"still ran when {following.start.process} started its id again"
            found.append(Violation(at_ms, Kind.OVERLAP, task.name, detail))
        elif other is task and run.end is not None and run.end.outcome == "ok":
            detail = f"started again {at_ms - run.ended_ms:.0f} ms after its handler had succeeded"
            found.append(Violation(at_ms, Kind.DUPLICATE, task.name, detail))
    if (first := min(found, default=None)) is None:
        is_long = 0 < 2 * run.start.lease_ms < run.ended_ms - run.start.at_ms
        log.counts[LONG_HANDLERS] += is_long and run.verdict == "acked" and run.ended_ms in calm
    elif first.at_ms in calm:
        if _was_starved(log, calm, run, min(first.at_ms, run.over_ms)):
            log.counts["leases lost for lack of CPU"] += 1
        else:
            yield first


def _was_starved(log: Log, calm: Calm, run: Run, until_ms: float) -> bool:
    """Return whether CPU waits alone can have made a heartbeat or an ack too late."""
    span_ms = round(HEARTBEAT_SHARE * run.start.lease_ms)
    if not span_ms:
        return False
    first_ms = int(max(run.start.leased_ms or run.start.at_ms, until_ms - 2 * run.start.lease_ms))
    # On any busy machine, the CPU waits of several processes add up to a large total without
    # delaying a request much. So also require a delivery or a result that really was slow.
    is_slow = any(
        end_ms - begin_ms >= SLOW_SHARE * span_ms and begin_ms <= until_ms and first_ms <= end_ms
        for task in log.tasks.values()
        for other in task.runs
        for begin_ms, end_ms in other.transfers_ms
    )
    return is_slow and any(
        calm.cpu_waits_ms(at_ms, at_ms + span_ms, WITH_LEASE, [run.start.process])
        >= STARVED_SHARE * span_ms
        for at_ms in range(first_ms, int(until_ms), 100)
    )


def _too_many(topic: Topic, runs: list[Judged]) -> Iterator[Violation]:
    ends_ms: list[float] = []
    for task, run in runs if topic.max_leased else ():
        if run.verdict in {"", "lost", "unknown"}:
            continue
        ends_ms = [*(end_ms for end_ms in ends_ms if end_ms > run.start.at_ms), run.ended_ms]
        if len(ends_ms) > topic.max_leased:
            detail = f"ran beside {topic.max_leased} other tasks, the max_leased of {topic.name}"
            yield Violation(run.start.at_ms, Kind.BEYOND_LIMIT, task.name, detail)
            return


def _too_fast(calm: Calm, topic: Topic, runs: list[Judged]) -> Iterator[Violation]:
    if not (rate := topic.max_leases_per_second):
        return
    interval_ms, taken_until_ms = 1_000 / rate, 0.0
    ahead_max_ms = BURST_MS + topic.shards * interval_ms + calm.lateness_ms
    leases = sorted((run.start.leased_ms or run.start.at_ms, task.name) for task, run in runs)
    for at_ms, name in leases:
        taken_until_ms = max(taken_until_ms, at_ms) + interval_ms
        if taken_until_ms - at_ms > ahead_max_ms:
            detail = f"started sooner than the {rate} tasks a second of {topic.name} allow"
            yield Violation(at_ms, Kind.BEYOND_LIMIT, name, detail)
            return


def _too_long(calm: Calm, topic: Topic, runs: list[Judged]) -> Iterator[Violation]:
    for task, run in runs if topic.max_run_ms else ():
        due_ms, until_ms = run.start.at_ms + topic.max_run_ms, min(run.ended_ms, calm.end_ms)
        waited_ms = calm.cpu_waits_ms(due_ms, until_ms, IN_WORKER, [run.start.process])
        if until_ms - due_ms > 2 * calm.lateness_ms + waited_ms:
            detail = f"was not stopped after the max_run of {topic.name}, {topic.max_run_ms} ms"
            yield Violation(due_ms, Kind.BEYOND_LIMIT, task.name, detail)
