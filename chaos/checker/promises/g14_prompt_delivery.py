"""G14 prompt delivery: a ready task is delivered soon if a worker is waiting for one.

The journal shows how long a task was ready: until its next transition, such as a lease or a cancel,
or until its deadline. The check counts the part of this time in which a worker was waiting and
there was no outage, pause or delivery limit (chaos/checker/excuses/). The time is summed over all
Retrieves: one empty reply proves little, but a task that several calls in a row missed has been
forgotten. CPU waits of the server and the store in that time are subtracted.

A task with a key limit is also excused while other tasks take its key's slots
(chaos/checker/inference/slots.py).

Retrieves with little or no wait time add almost nothing to that sum, so they have a rule of their
own: an empty reply is wrong if a task had been ready for longer than the limit before the request,
and was still ready after the reply.

A reply that arrives after its lease has expired is useless to the worker. Such a reply breaks G14
too, unless an outage, a pause, a recent fault or CPU waits explain the delay.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import NamedTuple

from chaos.checker.excuses.excuses import ALL_CAUSES, OUTAGES_AND_PAUSES
from chaos.checker.excuses.intervals import Cause, Shard, Stage
from chaos.checker.excuses.limits import delivery_limits
from chaos.checker.excuses.workers import STREAM, granted_ns
from chaos.checker.facts.cases import Case
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.inference.resolve import may_have_lapsed
from chaos.checker.inference.revocations import interrupted_retrieves
from chaos.checker.inference.slots import key_waits
from chaos.checker.inference.timing import error_ms, moment_ns
from chaos.checker.promises.g06_bounded_lateness import quantile
from chaos.checker.rules.chain import PAST
from chaos.checker.rules.limits import kept_back
from chaos.checker.rules.overload import may_be_overload, overload_doubt
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView
from chaos.history.callers import describe_caller
from chaos.history.journal import Entry
from chaos.history.reader import Op

WORST = 10
"""The maximum number of late tasks to report for each rule."""


class Wait(NamedTuple):
    """An interval in which a task was ready.

    Attributes:
        asked_ms: how long a worker was waiting for a task during the interval.
        counted_ms: the part of ``asked_ms`` outside any outage, pause or delivery limit. If that
            exceeds ``bounds.lateness_ms``, the server's and store's CPU waits are subtracted too.
        denied: a Retrieve in this interval that returned nothing and has no excuse.
        workers: the workers that waited, longest wait first; empty if the wait was short.
    """

    asked_ms: float
    counted_ms: float
    case: Case
    witnesses: tuple[tuple[int, Entry], ...]
    denied: Op | None
    workers: list[str]
    ready: Interval


def check(view: RunView) -> Found:
    """Check that no task stayed ready for over ``bounds.lateness_ms`` while a worker waited."""
    found = Found()
    bound_ms = view.bounds.lateness_ms
    if not view.clock.known:
        if _may_be_late(view):
            found.unknown.append("no reply has the store's time, so waits cannot be measured")
        return found
    view.excuses.add(delivery_limits(kept_back(view)))
    waits = list(_waits(view))
    found.looked_at = len(waits)
    counted = sorted(wait.counted_ms for wait in waits if wait.counted_ms)
    found.figures = {
        "ready while a worker waited (ms)": {
            "tasks": len(counted),
            "p50": quantile(counted, 0.5),
            "p99": quantile(counted, 0.99),
            "max": quantile(counted, 1.0),
        },
        "ready and excused (ms)": {
            "tasks": sum(wait.asked_ms > wait.counted_ms for wait in waits),
            "max": round(max((wait.asked_ms for wait in waits), default=0.0), 1),
        },
        "bound (ms)": bound_ms,
    }
    late = [wait for wait in waits if wait.counted_ms > bound_ms]
    found.late_spans = [each.ready for each in waits if each.denied or each.counted_ms > bound_ms]
    late_count = len(late)
    late = [wait for wait in late if not may_be_overload(view, Stage.DELIVERY, *wait.ready)]
    if doubted := late_count - len(late):
        found.unknown.append(overload_doubt(f"{doubted} ready task(s) reached a worker too late"))
    late.sort(key=lambda wait: -wait.counted_ms)
    for wait in late[:WORST]:
        entry = wait.witnesses[0][1]
        last = wait.witnesses[-1][1]
        ended = "to the end" if last is entry else f"until it was {PAST.get(last.op, last.op)}"
        summary = (
            f"was ready from {entry.at_ms} ms {ended}, and for {wait.counted_ms:.0f} ms of that a "
            f"worker waited for it; the limit is {bound_ms} ms, exceeded in {len(late)} case(s); "
            f"waiting: {', '.join(map(describe_caller, wait.workers))}"
        )
        found.anomalies.append(view.of_entries("G14", summary, *wait.witnesses))
    for wait in [each for each in waits if each.denied and each not in late][:WORST]:
        assert wait.denied is not None
        summary = (
            f"was ready since {wait.witnesses[0][1].at_ms} ms, and the Retrieve at "
            f"{view.at(wait.denied)} got nothing; waiting: {describe_caller(wait.denied.process)}"
        )
        found.anomalies.append(view.anomaly("G14", summary, wait.case, wait.denied))
    over = list(_over(view))
    found.anomalies += [anomaly for anomaly, is_doubted in over if not is_doubted]
    if doubted := sum(is_doubted for _, is_doubted in over):
        found.unknown.append(overload_doubt(f"{doubted} lease(s) had expired when they arrived"))
    found.anomalies = [each.as_late() for each in found.anomalies]
    return found


def _over(view: RunView) -> Iterator[tuple[Anomaly, bool]]:
    """Yield leases that had expired when they arrived, and whether overload can explain that."""
    healthy = view.timeline.quiet(view.bounds.recovery_ms * MS)
    for case in view.cases:
        for delivery in case.deliveries:
            lease, op = delivery.lease, delivery.op
            took_ns = delivery.end_ns - delivery.begin_ns
            if STREAM in op.request.request_id or took_ns < (delivery.lease_ms or 0) * MS:
                continue
            over_ns = moment_ns(view, lease.expire_ms)[1]
            if not case.entries or delivery.end_ns <= over_ns:
                continue
            leased_ns = granted_ns(view.facts, op)
            waited_ns = view.waits.delivery_ms(leased_ns, delivery.end_ns, [op.process]) * MS
            shard = case.entries[0][1].shard
            excused = view.excuses.delivery_excuses(case.topic, shard, OUTAGES_AND_PAUSES)
            if (
                delivery.end_ns > over_ns + waited_ns
                and not healthy.troubled(leased_ns, delivery.end_ns)
                and not excused.covered(leased_ns, delivery.end_ns)
            ):
                summary = (
                    f"was delivered at {view.at(op)} with a lease until {lease.expire_ms} ms, "
                    f"which had already expired; waiting: {describe_caller(op.process)}"
                )
                most_ns = view.waits.most_ms(Stage.DELIVERY, leased_ns, delivery.end_ns) * MS
                yield view.anomaly("G14", summary, case, op), delivery.end_ns <= over_ns + most_ns


def _may_be_late(view: RunView) -> bool:
    """Return whether the journal alone shows a task that was ready for longer than the limit."""
    for case in view.cases:
        for position, (_, entry) in enumerate(case.entries):
            if entry.after == "ready":
                after = case.entries[position + 1 : position + 2]
                if not after or after[0][1].at_ms - entry.at_ms > view.bounds.lateness_ms:
                    return True
    return False


def _waits(view: RunView) -> Iterator[Wait]:
    by_shard: dict[Shard, tuple[Spans, Spans, Spans]] = {}
    empty: dict[str, list[Op]] = {}
    for case in view.cases:
        topic = case.topic
        for position, witness in enumerate(case.entries):
            entry = witness[1]
            if entry.after != "ready":
                continue
            if topic not in empty:
                empty[topic] = _empty(view, topic)
            shard = (topic, entry.shard)
            if shard not in by_shard:
                by_shard[shard] = (
                    view.excuses.delivery_excuses(*shard),
                    view.excuses.delivery_excuses(*shard, {Cause.FULL_WORKERS}),
                    view.excuses.delivery_excuses(*shard, ALL_CAUSES - {Cause.FULL_WORKERS}),
                )
            excused, no_worker, hindered = by_shard[shard]
            if full := key_waits(view, witness[0]).intervals:
                excused = Spans([*excused.intervals, *full])
                # For an empty Retrieve, the limit counts from when the task got its slot.
                limit_ns = view.bounds.lateness_ms * MS
                hindered = Spans([*hindered.intervals, *((at, to + limit_ns) for at, to in full)])
            witnesses = tuple(case.entries[position : position + 2])
            begin_ns = view.store_span_ns(entry.at_ms)[1]
            end_ns = view.history.end_ns
            if witnesses[1:]:
                end_ns = max(begin_ns, view.store_span_ns(witnesses[1][1].at_ms)[0])
            if entry.deadline_ms:
                end_ns = max(begin_ns, min(end_ns, view.store_span_ns(entry.deadline_ms)[0]))
            ready_ns = max(0, end_ns - begin_ns)
            counted_ms = (ready_ns - excused.covered(begin_ns, end_ns)) / MS
            workers = []
            if counted_ms > view.bounds.lateness_ms:
                counted = Spans([(begin_ns, end_ns)]).without(excused)
                workers = view.excuses.workers_waiting(topic, counted)
                counted_ms = max(
                    0.0, counted_ms - _cpu_waits_ms(view, counted, (begin_ns, end_ns), workers)
                )
            asked_ms = (ready_ns - no_worker.covered(begin_ns, end_ns)) / MS
            denied = _denied(view, empty[topic], hindered, (begin_ns, end_ns))
            yield Wait(asked_ms, counted_ms, case, witnesses, denied, workers, (begin_ns, end_ns))


def _cpu_waits_ms(view: RunView, counted: Spans, ready: Interval, workers: list[str]) -> int:
    """Return the CPU waits in the counted time; if the run is overloaded, in all of ``ready``."""
    intervals = [ready] if view.waits.is_overloaded else counted.intervals
    return sum(view.waits.delivery_ms(*each, workers) for each in intervals)


def _empty(view: RunView, topic: str) -> list[Op]:
    """Return the Retrieves that got nothing, sorted by start time. Streams send no empty reply.

    Retrieves that were or may have been retried are left out: a retry returns the first attempt's
    leases, so it is rightly empty once those leases have ended.
    """
    interrupted = {op.index for op in interrupted_retrieves(view)}
    return [
        op
        for op in view.grouped.retrieves_of(topic)
        if op.ok
        and not op.reply.leases
        and not view.grouped.is_repeated(op)
        and not may_have_lapsed(view, op)
        and op.index not in interrupted
    ]


def _denied(view: RunView, empty: list[Op], hindered: Spans, ready: Interval) -> Op | None:
    """Return the first empty Retrieve that should have returned the task, or None.

    Such a Retrieve began after the task had been ready for longer than ``bounds.lateness_ms``,
    finished while the task was still ready, and overlaps none of the intervals in ``hindered``,
    which are the outages and other excuses for not delivering, nor an outage of its own server.
    """
    error_ns = max(NEAR_NS, error_ms(view, *ready) * MS)
    begin_ns = ready[0] + view.bounds.lateness_ms * MS + error_ns
    end_ns = ready[1] - error_ns
    if begin_ns >= end_ns:
        return None
    for op in empty[bisect_left(empty, begin_ns, key=lambda op: op.begin_ns) :]:
        if op.begin_ns > end_ns:
            break
        excuses = hindered, view.excuses.server_outages.of_worker(op.process)
        if op.end_ns < end_ns and not any(e.covered(op.begin_ns, op.end_ns + 1) for e in excuses):
            return op
    return None
