"""Finds a server that fails a part of its calls after the deadlines of a storm's rounds.

recoveries.py sees only a stall, which one confirmed write interrupts. This rule counts failures,
for each kind of call by itself: at each server, and among the callers that can use any server. It
judges each round, and all rounds together.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from chaos.checker.excuses.intervals import Stage
from chaos.checker.excuses.rounds import Round
from chaos.checker.facts.availability import served
from chaos.checker.rules.overload import may_be_overload, overload_doubt
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView, seconds
from chaos.history.callers import INSPECTOR, only_server
from chaos.history.reader import Op

FAILED_MIN_COUNT = 3
FAILED_MAX_SHARE = 0.1
FAILING_MAX_NS = 1_500 * MS
TIMEOUT_MIN_MS = 1_000
"""A worker's last heartbeat may allow the server only milliseconds."""

_Calls = dict[tuple[str, str], dict[int, Op]]
"""The calls of each server and kind, by their index. A batch is one call."""


def partial_outages(view: RunView, found: Found) -> None:
    """Report each server and kind of call with too many failures."""
    whole: _Calls = defaultdict(dict)
    reported = set()
    groups = []
    for number, each in enumerate(view.excuses.rounds, 1):
        if each.is_judged:
            calls = _calls(view, each)
            groups.append((f"round {number} ({each.note.lasting or 'no lasting fault'})", calls))
            for key, ops in calls.items():
                whole[key] |= ops
    for where, calls in (*groups, ("the rounds", whole)):
        for (server, kind), ops in calls.items():
            failed = [op for op in ops.values() if _has_failed(op)]
            if not _is_outage(failed, len(ops)) or (calls is whole and (server, kind) in reported):
                continue
            reported.add((server, kind))
            (error, _), *_ = Counter(op.error for op in failed).most_common()
            summary = (
                f"after the deadline of {where}, {f'the server {server}' if server else 'ddq'} "
                f"failed {len(failed)} of {len(ops)} calls of {kind}, from "
                f"{seconds(failed[0].begin_ns)} to {seconds(failed[-1].closed_ns)}, mostly with "
                f"{error}; the limit is {FAILED_MAX_SHARE:.0%}"
            )
            events = tuple(op.index for op in failed[:FAILED_MIN_COUNT])
            topic = getattr(failed[0].request, "topic", "")
            if _is_outage([op for op in failed if not _timed_out_in_overload(view, op)], len(ops)):
                found.anomalies.append(Anomaly("G6", summary, topic, events=events, is_late=True))
            else:
                found.unknown.append(overload_doubt(summary))
            found.late_spans += ((op.begin_ns, op.closed_ns + 1) for op in failed)


def inspections(view: RunView) -> int:
    """Return how many calls of inspectors the rule has judged."""
    rounds = (each for each in view.excuses.rounds if each.is_judged)
    return sum(op.process.startswith(INSPECTOR) for each in rounds for op in _ops(view, each))


def _calls(view: RunView, each: Round) -> _Calls:
    calls: _Calls = defaultdict(dict)
    for op in _ops(view, each):
        own = calls[only_server(op.process), op.op]
        if op.index not in own or _has_failed(op):
            own[op.index] = op
    return calls


def _ops(view: RunView, each: Round) -> Iterator[Op]:
    """Yield the calls of a round's calm seconds, except those to a dead server."""
    for op in view.history.ops:
        # A call that hangs ends in the next round. Only a worker's Retrieve waits by design.
        may_wait = op.op == "retrieve" and not op.process.startswith(INSPECTOR)
        long_ns = op.begin_ns + TIMEOUT_MIN_MS * MS
        until_ns = op.closed_ns if may_wait else min(op.closed_ns, long_ns)
        is_inside = each.deadline_ns <= op.begin_ns and until_ns <= each.ended_ns
        if (
            is_inside
            and served(op) is not None
            and only_server(op.process) not in each.note.targets
        ):
            yield op


def _has_failed(op: Op) -> bool:
    if op.outcome == "info" and 0 < op.timeout_ms < TIMEOUT_MIN_MS:
        return False
    # Other callers send requests that ddq must reject.
    return not op.ok if op.process.startswith(INSPECTOR) else not served(op)


def _timed_out_in_overload(view: RunView, op: Op) -> bool:
    has_timed_out = op.closed_ns - op.begin_ns >= max(op.timeout_ms, TIMEOUT_MIN_MS) * MS
    return has_timed_out and may_be_overload(view, Stage.DELIVERY, op.begin_ns, op.closed_ns)


def _is_outage(failed: list[Op], count: int) -> bool:
    """Return whether the failures exceed the limit in number, share and duration."""
    return (
        len(failed) >= FAILED_MIN_COUNT
        and len(failed) > FAILED_MAX_SHARE * count
        and failed[-1].begin_ns - failed[0].begin_ns > FAILING_MAX_NS
    )
