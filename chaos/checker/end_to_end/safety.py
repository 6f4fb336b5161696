"""The rules that hold under every fault."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Iterator

from chaos.checker.end_to_end.findings import WITH_LEASE, Calm, Kind, Violation
from chaos.checker.end_to_end.log import REVOKING, Log, Request, Task

REMEMBERED_MS = 15_000
"""The queue still knows a finished task's id for at least this long (``tombstone_retention``),
under any of the harness's settings. Until then, a call on that id must not get "not found"."""


def wrong_runs(log: Log, task: Task, early_ms: float) -> Iterator[Violation]:
    """Yield the runs and acks of a task that should not have happened."""
    yield from _unfinished_acks(task)
    yield from _second_starts(task) if task.at_most_once else _failed_by_a_stop(log, task)
    if not task.runs:
        return
    if task.request is None:
        first_ms = task.runs[0].start.at_ms
        yield Violation(first_ms, Kind.NEVER_ENQUEUED, task.name, "ran, but nobody enqueued it")
        return
    yield from _phantoms(task, task.request)
    if not log.may_return(task):
        yield from itertools.islice(_early_starts(task, task.request, early_ms), 1)
        yield from _after_the_end(log, task, early_ms)
        yield from _stale(log, task, task.request, early_ms)


def _unfinished_acks(task: Task) -> Iterator[Violation]:
    for ack in task.acks:
        ends = [end.outcome for end in task.ends if end.run == ack.run]
        is_skipped = task.optional and not any(run.start.run == ack.run for run in task.runs)
        if "ok" not in ends and not is_skipped:
            how = f"had ended as {ends[-1]!r}" if ends else "had not ended"
            detail = f"was confirmed as finished, but its handler {how}"
            yield Violation(ack.at_ms, Kind.UNFINISHED_ACKED, task.name, detail)


def _second_starts(task: Task) -> Iterator[Violation]:
    for first, second in itertools.pairwise(task.runs):
        detail = f"has at_most_once, and started again after the verdict {first.verdict or 'none'}"
        yield Violation(second.start.at_ms, Kind.DUPLICATE, task.name, detail)


def _failed_by_a_stop(log: Log, task: Task) -> Iterator[Violation]:
    """Yield the runs that a stopping worker counted as failed, instead of releasing their task."""
    max_run_ms = (topic.max_run_ms if (topic := log.topics.get(task.topic)) else 0) or math.inf
    for run in task.runs:
        if run.verdict not in {"nacked", "dead"} or run.end is None or run.end.outcome != "stopped":
            continue
        begun_ms = run.start.leased_ms or run.start.at_ms
        if log.was_stopping(run) and run.settled_ms - begun_ms < max_run_ms:
            detail = "was interrupted by its worker's stop, and lost an attempt"
            yield Violation(run.settled_ms, Kind.NOT_RELEASED, task.name, detail)


def unstopped_handlers(log: Log, calm: Calm) -> Iterator[Violation]:
    """Yield the handlers that obey stop requests, yet ran on long after their lease was lost.

    Args:
        calm: supplies the time limit and the CPU waits; the rule applies to the whole run.
    """
    for end in (end for task in log.tasks.values() for end in task.ends if end.unleased_ms):
        lost_ms = end.at_ms - end.unleased_ms
        waited_ms = calm.cpu_waits_ms(lost_ms, end.at_ms, WITH_LEASE, [end.process])
        if end.unleased_ms > 2 * calm.lateness_ms + waited_ms:
            detail = f"was not asked to stop for {end.unleased_ms} ms after its lease was lost"
            yield Violation(lost_ms, Kind.NOT_STOPPED, end.id, detail)


def _phantoms(task: Task, request: Request) -> Iterator[Violation]:
    starts = [run.start for run in task.runs]
    if request.result is not None and request.failed:
        detail = f"ran, but its enqueue was rejected ({request.result.error})"
    elif any(start.crc != task.crc for start in starts):
        detail = "ran with a different payload"
    elif request.queue_id and any(start.task not in {"", request.queue_id} for start in starts):
        detail = "ran under a different id"
    else:
        return
    yield Violation(starts[0].at_ms, Kind.NEVER_ENQUEUED, task.name, detail)


def _early_starts(task: Task, own: Request, early_ms: float) -> Iterator[Violation]:
    moves, before = task.reached_by({"reschedule"}), None
    for run in task.runs:
        at_ms = run.start.at_ms
        # Any of these requests may have set the due time, unless a later reschedule is confirmed.
        setters = [own, *(move for move in moves if move.sent_ms < at_ms)]
        confirmed = [move for move in moves if move.ok and move.answered_ms < at_ms]
        due_ms = min(
            # A debounce has a maximum wait, which may make the task due before its delay is over.
            setter.sent_ms + (0 if setter.op == "DEBOUNCE" else setter.delay_ms)
            for setter in setters
            if not any(setter.precedes(move) for move in confirmed)
        )
        if before is not None and before.asked_delay_ms is not None and not moves:
            due_ms = max(due_ms, before.ended_ms + before.asked_delay_ms)
        if due_ms - at_ms > early_ms:
            detail = f"ran {due_ms - at_ms:.0f} ms before it was due"
            yield Violation(at_ms, Kind.EARLY, task.name, detail)
        before = run


def _after_the_end(log: Log, task: Task, early_ms: float) -> Iterator[Violation]:
    last = task.runs[-1].start
    if task.acks and task.acks[0].at_ms < last.at_ms:
        detail = f"ran {last.at_ms - task.acks[0].at_ms:.0f} ms after it was confirmed as finished"
        yield Violation(last.at_ms, Kind.AFTER_ACK, task.name, detail)
    final = min(log.final_calls(task), key=lambda call: call.answered_ms, default=None)
    if final is None:
        return
    begun_ms = last.at_ms
    if task.reached_by(REVOKING):
        # A lease that was in flight to a worker at the revocation still starts a handler.
        begun_ms = min(begun_ms, last.leased_ms) - early_ms
    if final.answered_ms < begun_ms:
        what = "replacement" if final.op.isupper() else final.op
        detail = f"ran {last.at_ms - final.answered_ms:.0f} ms after its {what} was confirmed"
        yield Violation(last.at_ms, Kind.AFTER_CANCEL, task.name, detail)


def retried_after_cancel(log: Log, early_ms: float) -> Iterator[Violation]:
    """Yield the tasks that fell due after a cancel, although it only spares a running attempt."""
    for task in log.tasks.values():
        own = task.request
        if own is None or not own.ok or not task.runs or log.may_return(task):
            continue
        last = task.runs[-1].start
        for call in task.reached_by({"cancel", "cancel_key"}):
            has_spared = call.marks or (call.ok and call.result and call.result.running)
            if has_spared and own.precedes(call) and call.answered_ms + early_ms < last.due_ms:
                detail = "was cancelled during an attempt, and got another one"
                yield Violation(last.at_ms, Kind.AFTER_CANCEL, task.name, detail)
                break


def _stale(log: Log, task: Task, own: Request, early_ms: float) -> Iterator[Violation]:
    last, (_, deadline_ms) = task.runs[-1].start, own.deadline_ms
    # Outside the calm phase, a Retrieve's reply may be lost. The retry returns the same lease, but
    # leased_ms is then the store's time at the retry, not at the grant. The lease was still valid
    # at the retry, so it began at most one lease duration earlier.
    earlier_ms = 0 if log.is_in_calm(task) else log.lease_ms[last.topic]
    leased_ms = min(last.at_ms, last.leased_ms) - earlier_ms
    if leased_ms - early_ms > deadline_ms:
        detail = f"ran {last.at_ms - deadline_ms:.0f} ms after its deadline"
        yield Violation(last.at_ms, Kind.STALE, task.name, detail)


def missed_by_key(log: Log) -> Iterator[Violation]:
    """Yield the tasks that ran after a cancel of their key.

    The cancel lets running attempts go on, and reports how many there were but not which. If it
    reported 2 as running, any 2 tasks may run afterwards, and a third is a violation.
    """
    survivors: defaultdict[Request, list[Task]] = defaultdict(list)
    for task in log.tasks.values():
        own = task.request
        if own is not None and own.key and own.ok and task.runs:
            for call in task.reached_by({"cancel_key"}):
                if call.ok and own.precedes(call) and call.answered_ms < task.runs[-1].start.at_ms:
                    survivors[call].append(task)
    for call, tasks in survivors.items():
        running = call.result.running if call.result is not None else 0
        for task in tasks[running:]:
            detail = (
                f"is one of {len(tasks)} tasks that ran after the cancel of the key {call.key}, "
                f"which reported {running} as running"
            )
            yield Violation(task.runs[-1].start.at_ms, Kind.AFTER_CANCEL, task.name, detail)


def wrong_orders(log: Log) -> Iterator[Violation]:
    """Yield the calls that overtook an earlier call of their client on the same id."""
    for (topic, queue_id), requests in log.requests.items():
        if any(call.op == "delete_topic" for call in log.requests.get((topic, ""), ())):
            continue
        for first, second in itertools.combinations(requests if queue_id else (), 2):
            if not (first.ok and first.is_queued_before(second)):
                continue
            log.counts["calls judged for their order"] += second.sent_ms < first.answered_ms
            if evidence := _overtaking(first, second):
                detail = (
                    f"got {second.name} before {first.name}, which was called first: {evidence}"
                )
                yield Violation(second.answered_ms, Kind.OUT_OF_ORDER, queue_id, detail)
                break


def _overtaking(first: Request, second: Request) -> str:
    if first.result is None or second.result is None:
        return ""
    if second.ok and 0 < second.result.revision < first.result.revision:
        return f"revision {second.result.revision} is older than {first.result.revision}"
    is_remembered = first.op == "FAIL" and second.answered_ms - first.sent_ms < REMEMBERED_MS
    if is_remembered and second.failed and second.result.error == "TaskNotFound":
        return "the task was not found"
    return ""
