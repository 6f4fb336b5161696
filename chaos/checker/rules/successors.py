"""Checks successors: the enqueues that DEBOUNCE_OR_FOLLOW keeps until a task's lease ends.

- G2: the end of the lease schedules the successor, and reads show that it waits.
- G4: a successor that was cancelled, replaced or purged is never scheduled.
- G5, G6: a successor is due as requested, or at the end of the lease if that is later.
- G7: a successor is not scheduled while the lease lasts.
- G13: a successor is stored once, and scheduled once.

Once scheduled, a successor is checked like any task. The rules about leases never see a follow
(``Case.side_entries``), so they accept no change to the running attempt because of one. The
search (chaos/checker/search) finds a cancel that left a successor in place.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from chaos.checker.facts.cases import Case
from chaos.checker.inference.states import are_known
from chaos.checker.inference.successors import Successor, Witness, successors
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.reader import Op


def broken_successions(view: RunView, promise: str) -> list[Anomaly]:
    """Return the anomalies of successors that break this promise; at most one per task."""
    if view.successor_breaks is None:
        firsts = (next(_anomalies(view, case), None) for case in view.cases)
        view.successor_breaks = [anomaly for anomaly in firsts if anomaly is not None]
    return [anomaly for anomaly in view.successor_breaks if anomaly.promise == promise]


def _anomalies(view: RunView, case: Case) -> Iterator[Anomaly]:
    stored = successors(case)
    for witness in case.entries:
        # A trimmed journal may begin after the follow.
        if witness[1].follows and witness[1].follows not in stored and view.journal_complete:
            summary = f"got a successor that was never stored, at {witness[1].at_ms} ms"
            yield view.of_entries("G13", summary, witness)
    for successor in stored.values():
        yield from _in_journal(view, case, successor)
    if (stored or case.gets or case.cancels) and are_known(view, case.topic):
        yield from _in_replies(view, case, stored)
    if case.follows:
        yield from _lost(view, case, max(case.follows, key=lambda op: op.reply.revision))


def _in_journal(view: RunView, case: Case, successor: Successor) -> Iterator[Anomaly]:
    """Yield an anomaly unless the successor was scheduled exactly if, and when, it had to be."""
    if successor.end is None:
        return
    follow, end = successor.follow[1], successor.end[1]
    made = [witness for witness in case.entries if witness[1].follows == follow.revision]
    ending = f"the {end.op} at {end.at_ms} ms"
    due_ms = max(end.at_ms, follow.successor_due_ms)
    if not successor.is_owed or _is_cancel_by_id(view, case, successor.end):
        if not made:
            return
        promise, fault = "G4", f"was scheduled in spite of {ending}"
    elif end.op in {"enqueue", "replace"}:
        promise, fault = "G7", f"replaced the running task at {end.at_ms} ms"
    elif not made or made[0][1].lineage != end.lineage:
        promise, fault = "G2", f"was not scheduled by {ending}"
    elif len(made) > 1:
        promise, fault = "G13", f"was scheduled {len(made)} times"
    elif made[0][1].due_ms != due_ms:
        promise = "G5" if made[0][1].due_ms < due_ms else "G6"
        fault = f"is due at {made[0][1].due_ms} ms instead of {due_ms} ms"
    else:
        return
    summary = f"got a successor at {follow.at_ms} ms, which {fault}"
    yield view.of_entries(promise, summary, successor.follow, successor.end, *made)


def _is_cancel_by_id(view: RunView, case: Case, witness: Witness) -> bool:
    """Return whether an entry is certainly a cancel by id. One by key may spare a successor."""
    entry = witness[1]
    if entry.op != "cancel" or view.journal_alone:
        return False
    return not case.key_cancels or any(
        op.ok and not op.reply.already and op.reply.revision == entry.revision
        for op in case.cancels
    )


def _in_replies(view: RunView, case: Case, stored: Mapping[int, Successor]) -> Iterator[Anomaly]:
    """Yield the replies about successors that the complete journal contradicts."""
    for op in case.follows:
        if successor := stored.get(op.reply.revision):
            yield from _another_due_time(view, case, op, successor)
    asked_count = len(case.follows) + sum(op.outcome == "info" for op in case.enqueues)
    if 0 < asked_count < len(stored):
        summary = f"got {len(stored)} successors from only {asked_count} request(s)"
        yield view.of_entries("G13", summary, *(each.follow for each in stored.values()))
    removed_count = sum(entry.op == "unfollow" for _, entry in case.side_entries)
    if len(case.unfollows) > removed_count:
        summary = (
            f"had a successor removed according to {len(case.unfollows)} cancel(s), the last at "
            f"{view.at(case.unfollows[-1])}, and the journal has {removed_count} removal(s)"
        )
        yield view.anomaly("G4", summary, case, *case.unfollows)
    for op in case.gets:
        if not op.ok:
            continue
        waits = any(each.waits_at(op.reply.revision) for each in stored.values())
        if op.reply.has_successor != (waits and op.reply.state == "leased"):
            seen = (
                "with a successor that it lacked"
                if op.reply.has_successor
                else "without its successor"
            )
            yield view.anomaly("G2", f"was seen {seen} at {view.at(op)}", case, op)


def _another_due_time(view: RunView, case: Case, op: Op, successor: Successor) -> Iterator[Anomaly]:
    """Yield an anomaly if the stored or the reported due time is not the requested one."""
    request, follow = op.request, successor.follow[1]
    asked_ms = request.due_ms or follow.at_ms + (request.delay_ms or 0)
    if request.debounce_limit_ms:
        asked_ms = min(asked_ms, successor.since_ms + request.debounce_limit_ms)
    asked_ms = max(asked_ms, follow.at_ms)
    for due_ms in (follow.successor_due_ms, op.reply.due_ms):
        if due_ms != asked_ms:
            summary = (
                f"got a successor at {view.at(op)} that is due at {due_ms} ms, where {asked_ms} ms "
                "was asked for"
            )
            yield view.anomaly("G5" if due_ms < asked_ms else "G6", summary, case, op)


def _lost(view: RunView, case: Case, last: Op) -> Iterator[Anomaly]:
    """Yield an anomaly if the last confirmed successor vanished without a request to end it.

    This rule needs no journal, so it also sees a successor that a failover lost.
    """
    topic = view.final.topics.get(case.topic) if view.final else None
    if topic is None or view.settings(case.topic).dead_retention_ms:
        return
    if topic.held.get("leased", {}).get(case.id) == last.reply.incarnation:
        return
    incarnations = [each.lease.incarnation for each in case.deliveries]
    incarnations += [ids[case.id] for ids in topic.held.values() if case.id in ids]
    enders = (
        *case.cancels,
        *case.key_cancels,
        *case.deletes,
        *view.grouped.dead_deletions_of(case),
        *view.grouped.purges.get(case.topic, ()),
    )
    if max(incarnations, default=0) < last.reply.revision and not any(
        (op.may_have_happened or op in case.marks) and op.end_ns >= last.begin_ns for op in enders
    ):
        summary = (
            f"got a successor at {view.at(last)}, which was never delivered, and is not in the "
            "store after the drain"
        )
        yield view.anomaly("G2", summary, case, last)
