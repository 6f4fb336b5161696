"""Finds transitions in the journal that no request can have caused.

A request that definitely failed changed nothing, so it cannot explain a transition. Nor can a
request whose caller gave up long before: each request carries a deadline after which the store
rejects it. Leases are checked together with the replies to Retrieves
(chaos/checker/cross_checks/replies/leases.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType

from chaos.checker.facts.cases import Case, is_successor
from chaos.checker.inference.causes import in_time
from chaos.checker.inference.options import lives
from chaos.checker.inference.rejected import rejected_cause
from chaos.checker.inference.resolve import SLACK_NS
from chaos.checker.inference.states import is_past_retention, may_be_purged
from chaos.checker.inference.timing import moment_ns
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.reader import Op

PROMISES: Mapping[str, str] = MappingProxyType(
    {
        "enqueue": "G2",
        "replace": "G2",
        "follow": "G2",
        "unfollow": "G2",
        "cancel": "G4",
        "request_cancel": "G2",
        "run_again": "G8",
        "reschedule": "G5",
        "nack": "G8",
        "extend": "G8",
        "release": "G8",
        "snooze": "G8",
        "ack": "G9",
        "redrive": "G10",
    }
)
"""Transitions that need a client's request, and the promise that is broken if there was none."""

_OF_ONE_ATTEMPT = frozenset({"LEASE_LOST", "TASK_NOT_FOUND"})
"""Errors that the retry of an extend may get although the first attempt took effect."""


def unasked_changes(view: RunView) -> Iterator[Anomaly]:
    """Yield the first transition of each task that no request explains."""
    if not view.clock.known or not view.journal_complete:
        return
    for case in view.cases:
        if not view.journaled(case.topic):
            continue
        # The end of a lease schedules its successor, which replaces the task one revision earlier.
        successors = {entry.revision for _, entry in case.entries if entry.follows}
        for witness in (*case.entries, *case.side_entries):
            entry = witness[1]
            if entry.revision + (entry.op == "replace") in successors:
                continue
            if entry.op not in PROMISES and not _needs_a_deletion(view, case, entry):
                continue
            if not in_time(view, _able(view, case, entry), entry):
                yield _anomaly(view, case, witness)
                break


def _anomaly(view: RunView, case: Case, witness: tuple[int, Entry]) -> Anomaly:
    position, entry = witness
    promise = PROMISES.get(entry.op, "G2")
    change = f"has {entry.op} in the journal at {entry.at_ms} ms"
    rejected = rejected_cause(view, _requests(view, case, entry), entry)
    if rejected is None:
        return view.of_entries(promise, f"{change}, but no client requested it", witness)
    summary = f"{change}: {view.despite_error(rejected)}"
    return view.anomaly(promise, summary, case, rejected, entries=[position])


def _needs_a_deletion(view: RunView, case: Case, entry: Entry) -> bool:
    """Return whether an entry is a purge that needs a request to delete a dead task.

    It needs none if an enqueue replaced the task in the same store call, if the task's retention
    had passed, or if a purge of the topic may have removed it.
    """
    if entry.op != "purge":
        return False
    until_ns = moment_ns(view, entry.at_ms, SLACK_NS)[1]
    replaced = any(
        each.op == "enqueue" and each.lineage == entry.lineage for _, each in case.entries
    )
    return not (
        replaced
        or is_past_retention(view, case, entry)
        or may_be_purged(view, case, entry.incarnation, until_ns)
    )


def _able(view: RunView, case: Case, entry: Entry) -> Iterable[Op]:
    """Return the requests that may have caused a transition, whatever their timing."""
    kind, asked = entry.op, _requests(view, case, entry)
    if kind == "extend":
        return [op for op in asked if op.outcome != "fail" or op.error in _OF_ONE_ATTEMPT]
    if kind == "follow":
        return [op for op in asked if op.outcome == "info" or is_successor(op)]
    if kind == "unfollow":
        return _removers(case, entry)
    if kind == "request_cancel":
        return [op for op in asked if op in case.markers]
    return [op for op in asked if op.outcome != "fail"]


def _requests(view: RunView, case: Case, entry: Entry) -> Iterable[Op]:
    """Return the requests that ask for a transition, whatever their outcome and timing."""
    if entry.op == "purge":
        deletions = (*case.deletes, *view.grouped.dead_deletions_of(case))
        return deletions if entry.before == "dead" else ()
    requests: dict[str, Iterable[Op]] = {
        "extend": case.extends,
        "follow": (op for op in case.enqueues if op.request.on_conflict == "debounce_or_follow"),
        "unfollow": case.cancels,
        "enqueue": case.makers,
        "replace": (op for op in case.enqueues if op.request.replaces),
        "cancel": (*case.cancels, *_by_key(case, entry)),
        "request_cancel": (*case.cancels, *_by_key(case, entry)),
        "run_again": (*case.run_agains, *case.last_runs),
        "reschedule": case.reschedules,
        "nack": case.nacks,
        "release": case.releases,
        "snooze": case.snoozes,
        "ack": (*case.acks, *case.run_agains),
        "redrive": (*case.redrives, *view.grouped.redrives_all.get(case.topic, ())),
    }
    return requests[entry.op]


def _removers(case: Case, unfollow: Entry) -> list[Op]:
    """Return the cancels that may have removed a successor, by its id or by its own key."""
    follows = (each for _, each in case.side_entries if each.op == "follow")
    earlier = [each for each in follows if each.revision < unfollow.revision]
    stored_by = [op for op in case.follows if earlier and op.reply.revision == earlier[-1].revision]
    keys = {op.request.key for op in stored_by or case.enqueues}
    return [
        *case.unfollows,
        *(op for op in case.cancels if op.outcome == "info" or (op.ok and op.request.revoke)),
        *(op for op in case.key_cancels if op.request.key in keys),
    ]


def _by_key(case: Case, entry: Entry) -> list[Op]:
    """Return the cancels by key that may have made an entry."""
    if entry.op not in {"cancel", "request_cancel"} or not case.key_cancels:
        return []
    ends_lease = entry.op == "cancel" and entry.before == "leased"
    return [
        op
        for life in lives(case)
        if any(each.incarnation == entry.incarnation for each in life.entries)
        for op in case.key_cancels
        if life.may_be_reached_by(op) and (op.request.revoke or not ends_lease)
    ]


__all__ = ["unasked_changes"]
