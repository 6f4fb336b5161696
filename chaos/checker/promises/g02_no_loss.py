"""G2 no loss: the task of a confirmed enqueue is still in the store, or ended for a valid reason.

A task may end because it was dead for longer than its topic keeps dead tasks, or because of a
request that took effect or may have: an ack, run_again, cancel, purge, deletion or replacement. The
store's own claim that a task ended is not enough.
"""

from __future__ import annotations

from chaos.checker.facts.cases import Case, is_successor
from chaos.checker.rules.loss import check_loss
from chaos.checker.rules.operators import (
    denied_topics,
    left_dead,
    miscounted,
    replaced_in_another_state,
)
from chaos.checker.rules.order import broken_order
from chaos.checker.rules.successors import broken_successions
from chaos.checker.safety import broken_safety_rules
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView
from chaos.history.reader import Note, Op
from chaos.history.run_folder import FinalTopic


def check(view: RunView) -> Found:
    """Look for each confirmed incarnation in the store's contents after the drain."""
    found = Found(
        anomalies=[
            *broken_order(view, "G2"),
            *broken_successions(view, "G2"),
            *served_after_loss(view),
            *miscounted(view),
            *left_dead(view),
            *replaced_in_another_state(view),
            *denied_topics(view),
        ]
    )
    final = view.final
    assert final is not None
    if final.loss is not None:
        check_loss(final.loss, found)
    if not final.drained:
        found.unknown.append("the drain did not finish")
    found.anomalies += [
        Anomaly("G2", f"key {key} is not the same on all nodes of the store after the drain")
        for key in final.differing or ()
    ]
    for case in view.cases:
        acknowledged: dict[int, Op] = {}
        for op in case.makers:
            if op.ok and (not is_successor(op) or op.reply.created):
                acknowledged.setdefault(op.reply.incarnation, op)
        if not acknowledged:
            continue
        found.looked_at += 1
        _vanished(view, found, case, acknowledged)
        topic = final.topics.get(case.topic)
        if topic is None and case.topic in view.grouped.deleted:
            topic = FinalTopic([])
        if topic is None:
            found.unknown.append(f"the final contents of topic {case.topic} are unknown")
            break
        held = {ids[case.id] for ids in topic.held.values() if case.id in ids}
        survived = {entry.incarnation for _, entry in case.entries if entry.op == "enqueue"}
        for incarnation, op in acknowledged.items():
            if incarnation in held or _ended(view, case, incarnation, op, certain=True):
                continue
            forgotten = (
                view.journaled(case.topic) and view.journal_complete and incarnation not in survived
            )
            if forgotten or not _ended(view, case, incarnation, op, certain=False):
                where = ", nor in the surviving journal" if forgotten else ""
                summary = (
                    f"was enqueued at {view.at(op)}, never finished, and is not in the store "
                    f"after the drain{where}"
                )
                found.anomalies.append(view.anomaly("G2", summary, case, op))
    found.anomalies += broken_safety_rules(view)
    return found


def _ended(view: RunView, case: Case, incarnation: int, enqueue: Op, *, certain: bool) -> bool:
    """Return whether a request may have ended this incarnation.

    With ``certain``, only confirmed requests count, not those with an unknown outcome.
    """

    def counts(op: Op) -> bool:
        return op.ok if certain else op.may_have_happened

    for op in (*case.acks, *case.run_agains):
        delivery = case.tokens.get(op.request.token)
        if counts(op) and (delivery is None or delivery.lease.incarnation == incarnation):
            return True
    for op in case.cancels:
        if counts(op) and (not op.ok or op.reply.incarnation == incarnation):
            return True
    if any(counts(op) for op in case.deletes):
        return True
    if not certain and _ended_with_others(view, case, incarnation):
        return True
    # Only the journal shows which incarnations a successor replaced.
    if not certain and case.follows and not (view.journaled(case.topic) and view.journal_complete):
        return True
    for op in case.enqueues:
        if op.request.replaces and counts(op) and (not op.ok or op.reply.incarnation > incarnation):
            return True
    return any(
        counts(op) and op.end_ns > enqueue.begin_ns
        for op in view.grouped.purges.get(case.topic, ())
    )


def _ended_with_others(view: RunView, case: Case, incarnation: int) -> bool:
    """Return whether a mark, a key's cancel, a bulk deletion or retention may have ended a task.

    No reply names the task in these cases. So if the journal is complete, it must show the task as
    cancelled or purged. chaos/checker/cross_checks/unasked.py checks that a request or the
    retention justifies that entry.
    """
    ends = {"cancelled"} if case.key_cancels or case.markers else set()
    if view.settings(case.topic).dead_retention_ms or view.grouped.dead_deletions_of(case):
        ends.add("purged")
    if not view.journaled(case.topic) or not view.journal_complete:
        return bool(ends)
    return any(
        each.after in ends and each.op != "replace" and each.incarnation == incarnation
        for _, each in case.entries
    )


def _vanished(view: RunView, found: Found, case: Case, acknowledged: dict[int, Op]) -> None:
    """Report a Get that did not find the task of a confirmed enqueue, although it had to exist.

    The Get must find the task if no client tried to end it. It must also find it within
    ``retention_ms`` of the enqueue, because an ended task leaves a record (a tombstone) for that
    long.
    """
    keep_ns = (view.settings(case.topic).retention_ms - view.bounds.clock_error_ms) * MS
    for look in case.gets:
        if look.outcome != "fail" or look.error != "TASK_NOT_FOUND":
            continue
        for incarnation, op in acknowledged.items():
            if op.end_ns >= look.begin_ns:
                continue
            if look.end_ns - op.end_ns < keep_ns or not _ended(
                view, case, incarnation, op, certain=False
            ):
                summary = f"was enqueued at {view.at(op)}, and not found at {view.at(look)}"
                found.anomalies.append(view.anomaly("G2", summary, case, op, look))
                return


DENIALS = frozenset(
    {
        "TASK_NOT_FOUND",
        "TASK_FINISHED",
        "TASK_LEASED",
        "TASK_READY",
        "LEASE_LOST",
        "TASK_ID_CONFLICT",
        "TOPIC_NOT_FOUND",
    }
)
"""Errors that reveal the state of a task or topic.

A server that has detected a loss of confirmed writes must answer ROLLBACK_DETECTED. Returning one
of these errors instead means that it kept serving, just as a successful reply does.
"""


def served_after_loss(view: RunView) -> list[Anomaly]:
    """Report topics that kept answering normally after they lost confirmed writes.

    The harness adds a "loss" note to the history only if every server had confirmed a write that
    was then lost. Each server can therefore detect the loss, and must reject requests with
    ROLLBACK_DETECTED until an operator accepts the loss.
    """
    return [
        anomaly
        for note in view.history.notes
        if note.op == "loss" and (anomaly := _served(view, note)) is not None
    ]


def _served(view: RunView, note: Note) -> Anomaly | None:
    loss = note.value
    ops = [op for op in view.history.ops if loss.topic in _topics(op)]
    lost = next(
        (
            op
            for op in ops
            if op.ok
            and op.end_ns <= note.time_ns
            and _revision(op, loss.topic) > loss.kept_revision
        ),
        None,
    )
    if lost is None:
        return None
    for op in ops:
        if op.begin_ns > note.time_ns and (op.ok or op.error in DENIALS):
            verb = "answered" if op.ok else f"answered with {op.error}"
            return Anomaly(
                "G2",
                f"topic {loss.topic} confirmed {lost.op} at {view.at(lost)} and lost it, and "
                f"{verb} {op.op} at {view.at(op)} without reporting the loss",
                loss.topic,
                events=(lost.end, note.index, op.end),
            )
    return None


def _topics(op: Op) -> list[str]:
    return op.request.topics if op.op == "retrieve" else [op.request.topic]


def _revision(op: Op, topic: str) -> int:
    """Return the highest revision of the topic in a reply, or 0."""
    if op.op == "retrieve":
        leases = (lease for lease in op.reply.leases if lease.topic == topic)
        return max((lease.revision for lease in leases), default=0)
    return int(getattr(op.reply, "revision", 0))
