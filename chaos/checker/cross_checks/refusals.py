"""Finds requests that were rejected for a false reason.

Examples are LEASE_LOST for a valid token, a conflict on a free id, and an error that names a state
which the task did not have. Such errors do harm: a worker that gets LEASE_LOST stops, and its task
runs a second time; a producer that gets TASK_ID_CONFLICT mistakes its own task for another task.

The search (chaos/checker/search/search.py) compares rejected cancels and reschedules with the other
replies. This module compares rejections of all kinds with the journal. Requests and journal entries
are timed by different clocks, so the comparison allows for the error between those clocks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType

import msgspec

from chaos.checker.facts.cases import REMEMBERED_MS, Case
from chaos.checker.inference.states import (
    are_known,
    entries_during,
    may_be_purged,
    states_during,
)
from chaos.checker.inference.timing import follows, moment_ns
from chaos.checker.rules.chain import ENDS
from chaos.checker.verdict import Anomaly
from chaos.checker.view import MS, RunView
from chaos.history.operations import ENDED, LEASE_LOST_ON_RETRY, SNOOZES_MAX_COUNT
from chaos.history.reader import Op

TAKEN = frozenset({"TASK_ID_CONFLICT", "TASK_READY", "TASK_LEASED", "TASK_FINISHED"})
"""Errors of an enqueue whose id is used by another task."""

TRUE_IN: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        "TASK_NOT_FOUND": frozenset({"none"}),
        "TASK_READY": frozenset({"ready"}),
        "TASK_LEASED": frozenset({"leased"}),
        "TASK_FINISHED": frozenset({"dead", *ENDED}),
        "TASK_NOT_DEAD": frozenset({"scheduled", "ready", "leased", *ENDED}),
    }
)
"""Errors that name a state, and the states in which they are true."""

_ACK_KEEPS = frozenset({"extend", "expire", "promote"})
"""Transitions after a lease that leave its token valid for an ack or a run_again."""
_KEEPS = frozenset({"extend"})
"""Transitions after a lease that leave its token valid for an extend, nack, release or snooze."""

_OF_TOKENS = frozenset({"LEASE_LOST", "TASK_NOT_FOUND"})
"""Errors that tell a worker that it has lost its task."""


def false_refusals(view: RunView) -> Iterator[Anomaly]:
    """Yield an anomaly for each false rejection, in the order of the requests."""
    for op in view.history.ops:
        if (op.outcome != "fail" and op.error != LEASE_LOST_ON_RETRY) or not hasattr(
            op.request, "id"
        ):
            continue
        case = view.grouped.case(op.request.topic, op.request.id)
        found = _of_a_producer(view, case, op) or _of_a_snooze(case, op) or _of_a_guard(op)
        if found is None and are_known(view, case.topic):
            found = (
                _of_a_token(view, case, op)
                or _of_a_retried_ack(view, case, op)
                or _of_a_retry(view, case, op)
                or _of_a_succession(view, case, op)
                or _of_a_revision(view, case, op)
                or _of_a_state(view, case, op)
            )
        if found is not None:
            promise, why, *ops = found
            summary = f"had its {op.op} rejected with {op.error} at {view.at(op)}, {why}"
            yield view.anomaly(promise, summary, case, *ops, op)


Finding = tuple[str, str] | tuple[str, str, Op] | None
"""The broken promise, why the rejection was false, and optionally an operation as evidence."""


# Checks against other requests --------------------------------------------------------------------


def _of_a_producer(view: RunView, case: Case, op: Op) -> Finding:
    """Find an enqueue conflict although the id was free, or has a live task of the same request."""
    if op.op != "enqueue" or op.error not in TAKEN:
        return None
    if op.request.on_conflict == "debounce_or_follow":
        return "G2", "although DEBOUNCE_OR_FOLLOW accepts a task in any state"
    makers = [each for each in case.makers if each.may_have_happened and each.begin_ns < op.end_ns]
    if not makers:
        return "G13", "although its id was free"
    is_for_content = op.error == "TASK_ID_CONFLICT" and not _true_in(op)
    if not is_for_content or any(each.request != op.request for each in makers):
        return None
    stopped = {"dead", "cancelled", "purged", *(["leased"] if case.markers else [])}
    if are_known(view, case.topic) and stopped.isdisjoint(states_during(view, case, op)):
        return "G13", "although the request was identical to the first enqueue", makers[0]
    return None


def _of_a_guard(op: Op) -> Finding:
    """Find a WRONG_FUNCTION. A request that expects another function is never recorded."""
    return (
        ("G4", "although it expected no other function") if op.error == "WRONG_FUNCTION" else None
    )


def _of_a_snooze(case: Case, op: Op) -> Finding:
    """Find a snooze that was rejected with SNOOZE_LIMIT before the limit was reached."""
    if op.error != "SNOOZE_LIMIT":
        return None
    count = sum(each.may_have_happened and each.begin_ns < op.end_ns for each in case.snoozes)
    if count >= SNOOZES_MAX_COUNT:
        return None
    return "G10", f"after {count} snoozes, where {SNOOZES_MAX_COUNT} are allowed"


# Checks against the journal -----------------------------------------------------------------------


def _of_a_token(view: RunView, case: Case, op: Op) -> Finding:
    """Find a worker's request that was rejected although its token was valid throughout."""
    delivery = case.tokens.get(getattr(op.request, "token", ""))
    if op.error not in _OF_TOKENS or delivery is None or delivery.end_ns > op.begin_ns:
        return None
    if may_be_purged(view, case, delivery.lease.incarnation, op.end_ns):
        return None
    behind = [entry for _, entry in case.entries if entry.revision >= delivery.lease.revision]
    if not behind or behind[0].revision != delivery.lease.revision:
        return None
    keeps = _ACK_KEEPS if op.op in {"ack", "run_again"} else _KEEPS
    ends = (e for e in behind[1:] if e.op not in keeps or e.after in {"dead", "cancelled"})
    end = next(ends, None)
    held = "G8", "although its lease token was valid", delivery.op
    if end is None or follows(view, end, op.end_ns):
        return held
    # The times above are too close to tell, but the order of requests may still prove that the
    # token was valid: the journal shows that a request with this token ended the lease, and no such
    # request had been sent yet when the rejection arrived.
    ending = case.with_token(op.request.token, *ENDS, "run_again")
    if end.op in ENDS and all(
        each.begin_ns > op.end_ns for each in ending if each.may_have_happened
    ):
        return held
    return None


def _of_a_retried_ack(view: RunView, case: Case, op: Op) -> Finding:
    """Find an ack that was rejected, although an ack with its token had finished the task."""
    delivery = case.tokens.get(op.request.token) if op.op == "ack" else None
    if delivery is None or op.error not in {*_OF_TOKENS, LEASE_LOST_ON_RETRY}:
        return None
    op = msgspec.structs.replace(op, end_ns=op.closed_ns)
    behind = [entry for _, entry in case.entries if entry.revision > delivery.lease.revision]
    end = next((entry for entry in behind if entry.op not in _ACK_KEEPS), None)
    if end is None or end.op != "ack" or case.with_token(op.request.token, "run_again"):
        return None
    # The tombstone keeps the token, so a retried ack must succeed until the id is reused, the task
    # is purged, or the tombstone's retention ends.
    is_latest = entries_during(view, case, op)[-1] is end
    if not is_latest or may_be_purged(view, case, end.incarnation, op.end_ns):
        return None
    forgotten_ms = end.at_ms + view.settings(case.topic).retention_ms
    if moment_ns(view, forgotten_ms)[0] < op.end_ns:
        return None
    return "G13", "although an ack with the same token had finished it", delivery.op


def _of_a_retry(view: RunView, case: Case, op: Op) -> Finding:
    """Find a rejected retry of a nack, release, snooze or run_again that the store must recall."""
    is_verdict = op.op in {"nack", "release", "snooze", "run_again"}
    delivery = case.tokens.get(op.request.token) if is_verdict else None
    if delivery is None or op.error not in {*_OF_TOKENS, LEASE_LOST_ON_RETRY}:
        return None
    found = "G13", "although the same request had ended its lease", delivery.op
    if op.op == "run_again":
        same = case.with_token(op.request.token, op.op)
        kept_ms = REMEMBERED_MS - view.bounds.clock_error_ms
        is_kept = op.closed_ns < same[0].begin_ns + kept_ms * MS
        # A marked task's run_again is recalled only by the tombstone, which may be replaced.
        has_run = any(each.ok and not each.reply.cancelled for each in same)
        return found if is_kept and has_run else None
    behind = [entry for _, entry in case.entries if entry.revision > delivery.lease.revision]
    changes = [entry for entry in behind if entry.op not in {"extend", "promote", "reschedule"}]
    if not changes or changes[0].op != op.op:
        return None
    forgotten_ms = changes[0].at_ms + view.settings(case.topic).retention_ms
    if changes[0].after == "cancelled" and moment_ns(view, forgotten_ms)[0] < op.closed_ns:
        return None
    is_latest = len(changes) == 1 or follows(view, changes[1], op.closed_ns)
    is_purged = may_be_purged(view, case, delivery.lease.incarnation, op.closed_ns)
    return found if is_latest and not is_purged else None


def _of_a_succession(view: RunView, case: Case, op: Op) -> Finding:
    """Find a rejected retry of the request that ended a lease and so scheduled a successor."""
    delivery = case.tokens.get(op.request.token) if op.op in ENDS else None
    if delivery is None or op.error not in {*_OF_TOKENS, LEASE_LOST_ON_RETRY}:
        return None
    behind = [entry for _, entry in case.entries if entry.revision > delivery.lease.revision]
    end = next((entry for entry in behind if entry.op not in _KEEPS), None)
    made = next((entry for entry in behind if entry.op == "enqueue"), None)
    if end is None or made is None or end.op != op.op or not 0 < made.follows < end.revision:
        return None
    forgotten_ms = end.at_ms + view.settings(case.topic).retention_ms
    if moment_ns(view, forgotten_ms)[0] < op.closed_ns:
        return None
    return "G13", "although the same request had ended its lease", delivery.op


def _of_a_revision(view: RunView, case: Case, op: Op) -> Finding:
    """Find a REVISION_MISMATCH for a request that expected the right revision, or none at all."""
    if op.error != "REVISION_MISMATCH":
        return None
    expected = op.request.expected_revision
    if expected is None:
        return "G8", "although the request had no expected revision"
    entries = entries_during(view, case, op)
    if len(entries) > 1 or entries[0] is None or entries[0].revision != expected:
        return None
    if any(case.own_revision(each.revision) == expected for _, each in case.side_entries):
        return None
    return "G8", f"although the task had the expected revision {expected} throughout"


def _of_a_state(view: RunView, case: Case, op: Op) -> Finding:
    """Find a request that was rejected for a state that the task never had during the request."""
    true_in = _true_in(op)
    states = states_during(view, case, op) if true_in else set()
    if not states or not states.isdisjoint(true_in):
        return None
    return "G4", f"although the task was {' or '.join(sorted(states))}"


def _true_in(op: Op) -> frozenset[str]:
    """Return the task states that justify a rejection; empty if the error is not about a state."""
    if (
        op.error == "TASK_ID_CONFLICT"
        and getattr(op.request, "on_conflict", "") == "replace_finished"
    ):
        return frozenset({"scheduled"})
    return TRUE_IN.get(op.error, frozenset())


__all__ = ["false_refusals"]
