"""G17 one result: a result is that of the ack that finished its incarnation, and never changes.

A *report* is a reply that states a result: a read of a succeeded task, or the reply to an ack with
a result. All reports of an incarnation must agree, and one ack must explain them. That ack was not
rejected, is not disproved by the journal, and was sent before any reply showed the task as
succeeded. Every ack of the workload has different bytes, so a result identifies its ack.

The history does not show the shard's budget, so any result may be dropped.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from chaos.checker.facts.cases import Case
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import RunView
from chaos.history.reader import Op


class _Report(NamedTuple):
    op: Op
    status: str
    result: str | None = None

    def contradicts(self, other: _Report) -> bool:
        return self.status != other.status or len({self.result, other.result} - {None}) > 1

    def may_come_from(self, ack: Op) -> bool:
        if self.status != "kept":
            return bool(ack.request.has_result == (self.status == "dropped"))
        sent = None if ack.request.result_dropped else ack.request.result
        return sent is not None and self.result in {sent, None}

    def describe(self, view: RunView) -> str:
        result = f"the result {self.result!r}" if self.result is not None else "a kept result"
        words = {"kept": result, "dropped": "a dropped result"}.get(self.status, "no result")
        return f"{words} at {view.at(self.op)}"


def check(view: RunView) -> Found:
    """Compare the reports of each incarnation with each other, and with its acks."""
    found = Found()
    for case in view.cases:
        reads = [op for op in case.gets if op.ok]
        found.anomalies += _malformed(view, case, reads)
        if not any(op.request.has_result for op in case.acks) and not any(
            op.reply.result_status for op in reads
        ):
            continue
        for acks, own_reads in by_incarnation(case):
            reports = sorted(_reports(case, acks, own_reads), key=lambda each: each.op.end_ns)
            found.looked_at += len(reports)
            if anomaly := _changed(view, case, reports) or _unexplained(view, case, reports, acks):
                found.anomalies.append(anomaly)
    return found


def by_incarnation(case: Case) -> list[tuple[list[Op], list[Op]]]:
    """Return the acks of each incarnation, and the reads that saw it as succeeded."""
    found: dict[int, tuple[list[Op], list[Op]]] = {}
    for op in case.acks:
        if delivery := case.tokens.get(op.request.token):
            found.setdefault(delivery.lease.incarnation, ([], []))[0].append(op)
    for op in case.gets:
        if op.ok and op.reply.state == "succeeded":
            found.setdefault(op.reply.incarnation, ([], []))[1].append(op)
    return list(found.values())


def _malformed(view: RunView, case: Case, reads: list[Op]) -> Iterator[Anomaly]:
    for op in reads:
        seen = op.reply
        needs_bytes = seen.result_status == "kept" and op.request.with_payload
        is_early = seen.result_status and seen.state != "succeeded"
        if is_early or needs_bytes != (seen.result is not None):
            summary = (
                f"was seen {seen.state} at {view.at(op)} with the result {seen.result!r} and the "
                f"status {seen.result_status or 'none'}"
            )
            yield view.anomaly("G17", summary, case, op)


def _reports(case: Case, acks: list[Op], reads: list[Op]) -> Iterator[_Report]:
    for op in acks:
        # A successor replaces its task at the ack, which then stores no result.
        if op.ok and op.request.has_result and (op.reply.result_status or not case.may_follow):
            yield _Report(op, op.reply.result_status)
    for op in reads:
        yield _Report(op, op.reply.result_status, op.reply.result)


def _changed(view: RunView, case: Case, reports: list[_Report]) -> Anomaly | None:
    for position, later in enumerate(reports):
        if first := next(filter(later.contradicts, reports[:position]), None):
            summary = f"had {first.describe(view)}, and {later.describe(view)}"
            return view.anomaly("G17", summary, case, first.op, later.op)
    return None


def _unexplained(
    view: RunView, case: Case, reports: list[_Report], acks: list[Op]
) -> Anomaly | None:
    confirmed = sorted((op for op in acks if op.ok), key=lambda op: op.end_ns)[:1]
    proofs = [*confirmed, *(each.op for each in reports[:1])]
    deciding = [
        op
        for op in acks
        if op.may_have_happened
        and all(op.begin_ns <= proof.end_ns for proof in proofs)
        and all(op.request.token == each.request.token for each in confirmed)
    ]
    for report in reports:
        if not any(map(report.may_come_from, deciding)):
            summary = f"had {report.describe(view)}, unlike any ack that can have finished it"
            return view.anomaly("G17", summary, case, report.op, *deciding)
    return None
