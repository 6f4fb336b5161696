"""Turns the checker's anomalies into findings, with the requests that they concern."""

from __future__ import annotations

import re
from collections.abc import Iterator

from chaos.checker.judge import Judgement
from chaos.history.reader import Op
from chaos.simulation.outcome import NOT_JUDGED, Finding, Line
from chaos.simulation.world import EPOCH_S

_STALL_END_S = re.compile(r"confirmed no write from [\d.]+ s to ([\d.]+) s")
_STORE_MS = re.compile(r"\b(\d{13}) ms")


def broken_promises(judgement: Judgement) -> Iterator[tuple[Finding, list[Line]]]:
    """Yield each anomaly at the time of its last evidence, with the requests for its task."""
    view = judgement.view
    end_ns, entries = view.history.end_ns, view.journal.entries if view.journal else []
    for promise in judgement.results.promises:
        for anomaly in promise.anomalies:
            events = {*anomaly["events"]}
            proof = [op for op in view.history.ops if {op.index, op.end} & events]
            times_s = [min(op.closed_ns, end_ns) / 1e9 for op in proof]
            times_s += [entries[at].at_ms / 1e3 - EPOCH_S for at in anomaly["entries"]]
            # The store's clock is the virtual time, after the first digits.
            summary = _STORE_MS.sub(
                lambda ms: f"{int(ms[1]) / 1e3 - EPOCH_S:.3f} s", anomaly["summary"]
            )
            times_s += map(float, _STALL_END_S.findall(summary))
            at_s = max(times_s, default=anomaly.get("at_ns", end_ns) / 1e9)
            case = view.grouped.cases.get((anomaly.get("topic", ""), anomaly.get("task", "")))
            ops = {op.index: op for op in (*proof, *(case.all_ops() if case else ()))}
            is_late = promise.late_count == promise.anomaly_count
            finding = Finding(at_s, promise.id, summary, is_late)
            yield finding, [_line(op, end_ns) for op in ops.values()]


def gaps(judgement: Judgement, at_s: float) -> Iterator[Finding]:
    """Yield each reason why the checker could not judge a promise."""
    results = judgement.results
    unknown = (f"{each.id}: {why}" for each in results.promises for why in each.unknown)
    return (Finding(at_s, NOT_JUDGED, why) for why in (*results.problems, *unknown))


def _line(op: Op, end_ns: int) -> Line:
    result = {"ok": "confirmed", "fail": op.error, "info": "unknown outcome"}[op.outcome]
    request = " ".join(filter(None, [op.op, getattr(op.request, "id", "")]))
    closed_s = min(op.closed_ns, end_ns) / 1e9
    end = f" (op {op.end})" if op.end >= 0 else ""
    text = f"client {op.process}: {request} (op {op.index}); {result} at {closed_s:.3f} s{end}"
    return Line(op.begin_ns / 1e9, text)
