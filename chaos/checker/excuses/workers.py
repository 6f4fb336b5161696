"""Excuses late deliveries while no worker is known to wait, for example because all are full.

A worker waits while its Retrieve is open, or while its stream of leases has credit, which means
that the worker has asked the server for more tasks:

- A Retrieve that returns nothing has waited for its whole wait time.
- For a Retrieve that returns tasks, or a stream between two replies, the server may have been busy
  delivering earlier tasks. Only the time beyond the lateness limit counts as waiting, and CPU waits
  of the server and the store do not use up that limit.
- A Retrieve that was answered late or never may have been stuck at a stopped server. It counts only
  if it overlaps neither a fault nor the recovery time after one.
- An idle stream sends nothing, so it looks the same as a stream of a stopped server. Streams
  therefore do not count during and shortly after faults of servers.
- A worker does not count while its own server cannot confirm writes (servers.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import pairwise

from chaos.checker.excuses.faults import SERVER_TARGETS
from chaos.checker.excuses.intervals import Cause, ExcusedInterval, RunFacts, Stage, with_cause
from chaos.checker.excuses.servers import ServerOutages
from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.excuses.writes import SLOW_NS
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.timeline import MS
from chaos.history.callers import caller_of
from chaos.history.notes import TopicSettings
from chaos.history.operations import CUT_OFF
from chaos.history.reader import FOREVER_NS, Note, Op

STREAM = "/"
"""In the request_id of a stream's reply, this separates the stream's id from the reply's number."""

_BeyondLimit = Callable[[int, int], Interval]


def waiting_workers(
    run: RunFacts, outages: ServerOutages, cpu_waits: ProcessorWaits
) -> dict[str, dict[str, Spans]]:
    """Return when each worker waited, by topic and worker, for each topic in the journal."""
    if not run.clock.known:
        return {}  # G14 cannot measure waits without the store's clock
    credit_notes: dict[str, list[Note]] = {}
    for note in run.history.notes:
        if note.op == "credit":
            credit_notes.setdefault(note.process, []).append(note)
    waiting: dict[str, dict[str, Spans]] = {}
    for topic in sorted({case.topic for case in run.grouped.cases.values() if case.entries}):
        retrieves: dict[str, list[Op]] = {}
        owners: dict[str, str] = {}
        for op in run.grouped.retrieves_of(topic):
            worker = caller_of(op.process)
            stream, is_stream, _ = op.request.request_id.partition(STREAM)
            if is_stream:
                worker = owners.setdefault(stream, worker)
            retrieves.setdefault(worker, []).append(op)
        waiting[topic] = {}
        for worker, ops in retrieves.items():
            beyond_limit = partial(_beyond_limit, run, cpu_waits, worker)
            waits = [
                *_waiting_retrieves(run, ops, beyond_limit),
                *_waiting_streams(run, ops, credit_notes, beyond_limit),
            ]
            waiting[topic][worker] = Spans(waits).without(outages.of_worker(worker))
    return waiting


def full_workers(by_topic: Mapping[str, Mapping[str, Spans]]) -> Iterator[ExcusedInterval]:
    """Yield when no worker waited, given the result of ``waiting_workers``."""
    always = Spans([(-FOREVER_NS, FOREVER_NS)])
    for topic, workers in by_topic.items():
        waiting = Spans(each for spans in workers.values() for each in spans.intervals)
        yield from with_cause(
            Cause.FULL_WORKERS, Stage.DELIVERY, always.without(waiting).intervals, topic
        )


def granted_ns(run: RunFacts, op: Op) -> int:
    """Return when the earliest lease in a Retrieve's reply began. The clock must be known."""
    topics = run.history.run.topics
    return min(
        run.clock.ns_of(
            lease.expire_ms
            - (op.request.lease_ms or (topics.get(lease.topic) or TopicSettings()).lease_ms)
        )
        for lease in op.reply.leases
    )


def _beyond_limit(
    run: RunFacts, cpu_waits: ProcessorWaits, worker: str, begin_ns: int, end_ns: int
) -> Interval:
    """Return the rest of a wait after ddq has had the lateness limit, not counting CPU waits."""
    limit_ns = passed_ns = begin_ns + run.bounds.lateness_ms * MS
    # In an overloaded run, G14 subtracts all CPU waits of a ready task, including these.
    while passed_ns < end_ns and not cpu_waits.is_overloaded:
        later_ns = limit_ns + cpu_waits.delivery_ms(begin_ns, passed_ns, [worker]) * MS
        if later_ns <= passed_ns:
            break
        passed_ns = later_ns
    return passed_ns, end_ns


def _waiting_retrieves(
    run: RunFacts, retrieves: list[Op], beyond_limit: _BeyondLimit
) -> Iterator[Interval]:
    recovery_ns = run.bounds.recovery_ms * MS
    near_faults = Spans((w.begin_ns, w.end_ns + recovery_ns) for w in run.timeline.windows)
    for op in retrieves:
        if STREAM in op.request.request_id or op.outcome == "fail" or op.error == CUT_OFF:
            continue
        prompt = op.ok and op.end_ns - op.begin_ns <= op.request.wait_ms * MS + SLOW_NS
        if not prompt and near_faults.covered(op.begin_ns, op.closed_ns):
            continue
        until_ns = min(op.closed_ns, op.begin_ns + op.request.wait_ms * MS)
        if op.ok and op.reply.leases:
            yield beyond_limit(op.begin_ns, min(until_ns, granted_ns(run, op)))
        else:
            yield op.begin_ns, until_ns


def _waiting_streams(
    run: RunFacts,
    retrieves: list[Op],
    credit_notes: Mapping[str, list[Note]],
    beyond_limit: _BeyondLimit,
) -> list[Interval]:
    replies: dict[str, list[Op]] = {}
    for op in retrieves:
        stream, is_stream, _ = op.request.request_id.partition(STREAM)
        if is_stream:
            replies.setdefault(stream, [])
            if op.ok and op.reply.leases:
                replies[stream].append(op)
    waiting = Spans(
        beyond_limit(*gap)
        for stream, ops in replies.items()
        for gap in _gaps(run, credit_notes.get(stream, []), ops)
    )
    near_server_faults = Spans(
        (window.begin_ns, window.end_ns + run.bounds.recovery_ms * MS)
        for window in run.timeline.windows
        if window.target in SERVER_TARGETS
    )
    return waiting.without(near_server_faults).intervals


def _gaps(run: RunFacts, credit_notes: list[Note], replies: list[Op]) -> Iterator[Interval]:
    """Yield the times between a stream's events in which it had credit and received nothing."""
    events: list[tuple[int, int, bool | None]] = [
        *((note.time_ns, note.time_ns, note.value.tasks > 0) for note in credit_notes),
        # The client may read a reply late, so the wait ends when the store granted its leases.
        *((op.end_ns, min(op.end_ns, granted_ns(run, op)), None) for op in replies),
        (run.history.end_ns, run.history.end_ns, None),
    ]
    events.sort(key=lambda event: event[0])
    has_credit = False
    for (since_ns, _, credit), (_, until_ns, _) in pairwise(events):
        has_credit = has_credit if credit is None else credit
        if has_credit:
            yield since_ns, until_ns
