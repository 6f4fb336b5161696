"""Resolves the operations with an unknown outcome, as far as later evidence allows.

The surviving journal is the best evidence. An operation that the journal holds took effect. Any
other operation took no effect, or did so only in a lineage that was lost. A trimmed journal lacks
its oldest entries, so it proves an operation absent only if that operation would follow an entry
that the journal still holds. Without a journal, only a later observation can prove an effect, and
nothing proves that an operation will never take effect.

Only certain results are written to ``Op.fate``. If an entry may belong to any of several
operations, they all stay unresolved.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from chaos.checker.excuses.workers import STREAM
from chaos.checker.facts.cases import Case, is_successor
from chaos.checker.inference.revocations import interrupted_retrieves
from chaos.checker.inference.timing import error_ms, moment_ns
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry
from chaos.history.operations import (
    READS,
)
from chaos.history.reader import Fate, Op

SLACK_NS = 2_000 * MS
"""The allowance for the error of the store's clock, and for a request that arrives late."""


@dataclass(slots=True)
class Resolution:
    """The number of operations with an unknown outcome, and how many proved applied or absent."""

    unknown: int = 0
    applied: int = 0
    absent: int = 0

    @property
    def open(self) -> int:
        """Return the number of operations whose outcome stays unknown."""
        return self.unknown - self.applied - self.absent


def resolve(view: RunView) -> Resolution:
    """Set ``Op.fate`` wherever the evidence allows, and return the counts."""
    for case in view.cases:
        if view.journaled(case.topic):
            _by_journal(case, complete=view.journal_complete)
        else:
            _by_sight(case)
    if view.journal is not None:
        _retrieves(view)
    found = Resolution()
    for op in view.history.ops:
        if op.outcome == "info" and op.op not in READS:
            found.unknown += 1
            found.applied += op.fate == "applied"
            found.absent += op.fate == "absent"
    return found


def _unknown(ops: Iterable[Op]) -> list[Op]:
    return [op for op in ops if op.outcome == "info"]


def _by_journal(case: Case, *, complete: bool) -> None:
    by_op: dict[str, list[Entry]] = {}
    next_runs = case.next_runs() if case.run_agains else set()
    for _, entry in (*case.entries, *case.side_entries):
        if not (entry.op == "enqueue" and (entry.follows or entry.incarnation in next_runs)):
            by_op.setdefault(entry.op, []).append(entry)
    _match(case.enqueues, by_op.get("enqueue", []) + by_op.get("follow", []), complete=complete)
    # A cancel entry may also come from a cancel by key, and then proves nothing about a cancel.
    # Likewise, an unfollow or a mark does not say which cancel made it.
    is_unclear = "unfollow" in by_op or "request_cancel" in by_op
    if not (case.key_cancels and "cancel" in by_op) and not is_unclear:
        _match(case.cancels, by_op.get("cancel", []), complete=complete)
    _match(case.reschedules, by_op.get("reschedule", []), complete=complete)
    for token, ops in case.settles.items():
        open_ops = _unknown(ops)
        if open_ops:
            _settles(case, token, ops, open_ops)


def _match(ops: Sequence[Op], entries: list[Entry], *, complete: bool) -> None:
    """Resolve unknown operations from the entries that no confirmed operation explains."""
    open_ops = _unknown(ops)
    if not open_ops:
        return
    claimed = {op.reply.revision for op in ops if op.ok}
    incarnations = {op.reply.incarnation for op in ops if op.ok and op.op == "enqueue"}
    left = [
        entry
        for entry in entries
        if entry.revision not in claimed
        and not (entry.op == "enqueue" and entry.incarnation in incarnations)
    ]
    # A confirmed reply of "exists" or "already cancelled" may describe an entry that an unknown
    # operation wrote. Then having no unexplained entry does not prove that operation absent.
    repeats = any(
        op.ok
        and not is_successor(op)
        and (
            op.reply.created is False if op.op == "enqueue" else getattr(op.reply, "already", False)
        )
        for op in ops
    )
    if len(left) >= len(open_ops):
        _fates(open_ops, "applied")
    elif complete and not left and not repeats:
        _fates(open_ops, "absent")


def _fates(ops: list[Op], fate: Fate) -> None:
    for op in ops:
        op.fate = fate


def _settles(case: Case, token: str, ops: list[Op], open_ops: list[Op]) -> None:
    """Resolve a token's unknown operations from the entries between its lease and the next."""
    delivery = case.tokens.get(token)
    if delivery is None:
        return
    at = next(
        (
            index
            for index, (_, entry) in enumerate(case.entries)
            if entry.op == "lease" and entry.revision == delivery.lease.revision
        ),
        None,
    )
    if at is None:
        return
    behind: list[Entry] = []
    for _, entry in case.entries[at + 1 :]:
        if entry.op == "lease" or entry.incarnation != delivery.lease.incarnation:
            break
        behind.append(entry)
    _run_agains(case, ops, open_ops, at)
    for kind in ("ack", "nack", "release", "snooze", "extend"):
        mine = [op for op in open_ops if op.op == kind]
        reported = {op.reply.revision for op in ops if op.ok and op.op == kind}
        entries = [entry for entry in behind if entry.op == kind]
        left = [entry for entry in entries if entry.revision not in reported]
        if not entries:
            _fates(mine, "absent")
        elif len(left) >= len(mine):
            _fates(mine, "applied")


def _run_agains(case: Case, ops: list[Op], open_ops: list[Op], at: int) -> None:
    """Resolve unknown run_agains. If applied, they leave an ack and an enqueue with one lineage."""
    mine = [op for op in open_ops if op.op == "run_again"]
    if not mine or any(entry.op == "run_again" for _, entry in case.entries[at + 1 :]):
        return
    for (_, before), (_, after) in pairwise(case.entries[at + 1 :]):
        if before.op == "lease":
            break
        if before.op == "ack":
            made = after.op == "enqueue" and before.lineage == after.lineage and not after.follows
            reported = any(op.ok and op.op == "run_again" for op in ops)
            if made and not reported and len(mine) == 1:
                _fates(mine, "applied")
            elif not made:
                _fates(mine, "absent")
            return
    if not any(entry.op == "ack" for _, entry in case.entries[at + 1 :]):
        _fates(mine, "absent")


def _by_sight(case: Case) -> None:
    """Resolve unknown operations without a journal.

    A delivery proves the enqueue of its payload, and a task seen as cancelled proves a cancel.
    """
    payloads: dict[str, list[Op]] = {}
    for op in case.enqueues:
        if op.may_have_happened:
            payloads.setdefault(op.request.payload, []).append(op)
    for delivery in case.deliveries:
        makers = payloads.get(delivery.lease.payload, [])
        if len(makers) == 1 and makers[0].outcome == "info":
            makers[0].fate = "applied"
    cancels = [op for op in case.cancels if op.may_have_happened]
    seen = any(op.ok and op.reply.already for op in cancels) or any(
        op.ok and op.reply.state == "cancelled" for op in case.gets
    )
    open_cancels = _unknown(cancels)
    known = [op for op in cancels if op.ok and not op.reply.already]
    if seen and len(open_cancels) == 1 and not (known or case.key_cancels or case.marks):
        open_cancels[0].fate = "applied"


def _retrieves(view: RunView) -> None:
    """Resolve unknown Retrieves from the leases in the journal that no reply reports."""
    open_ops = [
        op
        for op in view.grouped.retrieves
        if op.outcome == "info" and any(view.journaled(topic) for topic in op.request.topics)
    ]
    if not open_ops or not view.clock.known:
        return
    reported = {
        op.request.request_id
        for op in view.grouped.retrieves
        if op.ok and op.reply.leases and op.request.request_id
    }
    groups: dict[str, list[Entry]] = {}
    for case in view.cases:
        known = {delivery.lease.revision for delivery in case.deliveries}
        for _, entry in case.entries:
            if entry.op == "lease" and entry.revision not in known:
                groups.setdefault(entry.lineage, []).append(entry)
    calls = sorted(
        (view.clock.ns_of(entries[0].at_ms), entries[0].topic, tag)
        for tag, entries in groups.items()
    )
    starts = [call[0] for call in calls]
    claims: dict[str, list[Op]] = {tag: [] for tag in groups}
    for op in open_ops:
        # A call that never returned may have been carried out at any time after it began.
        end_ns = op.closed_ns + SLACK_NS if op.end >= 0 else view.history.end_ns + SLACK_NS
        first = bisect_left(starts, op.begin_ns - SLACK_NS)
        candidates = 0
        for start_ns, topic, tag in calls[first:]:
            if start_ns > end_ns:
                break
            if topic in op.request.topics:
                claims[tag].append(op)
                candidates += 1
        # A retry with the same request_id returns the leases of its first attempt. So if any
        # attempt reported leases, this call may have made them, and is not marked absent.
        if view.journal_complete and not candidates and op.request.request_id not in reported:
            op.fate = "absent"
    lapsed = [op for op in view.grouped.retrieves if op.ok and may_have_lapsed(view, op)]
    lapsed += (*view.partial_retrieves, *interrupted_retrieves(view))
    at_ns = {tag: start_ns for start_ns, _, tag in calls}
    for tag, ops in claims.items():
        if len(ops) != 1:
            continue
        ops[0].fate = "applied"
        # The estimate of the store's clock can be off by more than a short call lasts.
        earliest_ns = moment_ns(view, groups[tag][0].at_ms)[0]
        if not any(
            op.begin_ns - SLACK_NS <= at_ns[tag] and earliest_ns <= op.closed_ns for op in lapsed
        ):
            view.unreported.setdefault(ops[0].index, []).extend(groups[tag])


def may_have_lapsed(view: RunView, op: Op) -> bool:
    """Return whether a Retrieve took long enough for a lease to be granted and to expire.

    The client retries a Retrieve within one operation, and the retry omits leases that have expired
    by then. A slow Retrieve may therefore have made leases that its reply does not show.

    The history records a stream's reply as a Retrieve. Such a reply is never retried, so no lease
    can have lapsed while it waited for a task, and only the time beyond ``wait_ms`` counts.
    """
    lease_ms = min(
        op.request.lease_ms or view.settings(topic).lease_ms for topic in op.request.topics
    )
    wait_ms = op.request.wait_ms if STREAM in op.request.request_id else 0
    lapse_ns = (wait_ms + lease_ms - error_ms(view, op.begin_ns, op.closed_ns)) * MS
    return op.closed_ns - op.begin_ns >= lapse_ns


__all__ = ["SLACK_NS", "Resolution", "may_have_lapsed", "resolve"]
