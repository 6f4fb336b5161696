"""Counts the cancels, reschedules and successors that raced with a change of a task's state.

A request raced with a change if the store executed the request within ``NEAR_NS`` of the change.
The journal shows the changes that came first. If the request came first, the change may never have
happened, so the time for which the change was planned counts.

A "successor" is an enqueue with DEBOUNCE_OR_FOLLOW, which replaces a task that is not leased. A
request with an unknown outcome, or whose write was lost, does not count.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

from chaos.checker.facts.cases import Case
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry
from chaos.history.operations import SUCCESSOR_REMOVED
from chaos.history.reader import Op

NEAR_NS = 75 * MS
ACTIONS = ("cancels", "reschedules", "successors")
CHANGES = DUE, LEASE, EXPIRY, BACKOFF, DEADLINE = (
    "the due time",
    "the start of a lease",
    "the expiry of a lease",
    "the end of a backoff",
    "the deadline",
)
CANCEL_RACES = "cancel races"
"""Cancels by id or by key that raced with any change. Each request counts once."""
AFTER_EXPIRY = {
    "cancel": "cancels after an expired lease",
    "reschedule": "reschedules after an expired lease",
}
"""The gates for transitions of a task that waits for its next attempt after an expired lease."""
TOO_LATE = frozenset({"TASK_LEASED", "TASK_FINISHED", SUCCESSOR_REMOVED})
"""The errors of a request that lost its race."""

STORM_GATES: Mapping[str, float] = {
    **{f"{action} at {change}": 3 for action in ACTIONS for change in CHANGES},
    # Most requests at a deadline are rejected, and a slow rejection does not count.
    **{f"{action} at {DEADLINE}": 1 for action in ACTIONS},
    AFTER_EXPIRY["cancel"]: 3,
    AFTER_EXPIRY["reschedule"]: 1,
    CANCEL_RACES: 40,
}
"""Every count of this module, with the minimum for two minutes of the workload ``storm``."""


def count_races(view: RunView) -> Counter[str]:
    """Return the value of each gate in ``STORM_GATES``."""
    requests: defaultdict[str, set[int]] = defaultdict(set)
    counts: Counter[str] = Counter()
    retrieves_ns = {
        topic: sorted(op.begin_ns for op in view.grouped.retrieves_of(topic) if op.ok)
        for topic in {case.topic for case in view.cases}
    }
    for case in view.cases:
        entries = [entry for _, entry in case.entries]
        for action, op in _requests(case):
            if (at_ns := _executed_ns(view, case, op)) is None:
                continue
            past = [entry for entry in entries if view.store_ns(entry.at_ms) < at_ns]
            changes = {
                change
                for change, at_ms in (*_happened(past), *_planned(case, past))
                if abs(view.store_ns(at_ms) - at_ns) <= NEAR_NS
            }
            if past and past[-1].after == "ready" and _has_near(retrieves_ns[case.topic], at_ns):
                changes.add(LEASE)
            for change in changes:
                requests[f"{action} at {change}"].add(op.index)
            if changes and action == "cancels":
                requests[CANCEL_RACES].add(op.index)
        counts.update(
            AFTER_EXPIRY[entry.op]
            for previous, entry in pairwise(each for each in entries if each.op != "promote")
            if previous.op == "expire" and entry.op in AFTER_EXPIRY
        )
    counts.update({name: len(indexes) for name, indexes in requests.items()})
    return counts


def _requests(case: Case) -> Iterator[tuple[str, Op]]:
    follows = {op.index: op for op in (*case.enqueues, *case.follows)}
    yield from (("cancels", op) for op in (*case.cancels, *case.key_cancels))
    yield from (("reschedules", op) for op in case.reschedules)
    for op in follows.values():
        if op.request.on_conflict == "debounce_or_follow":
            yield "successors", op


def _executed_ns(view: RunView, case: Case, op: Op) -> int | None:
    """Return when the store executed a request, or None if that is unknown."""
    if op.ok and not view.lost(op, case):
        stamps = op.reply.receipts if op.op == "cancel_by_key" else [op.reply]
        return min((view.store_ns(stamp.store_ms) for stamp in stamps), default=None)
    # A rejection has no store time, so only a prompt rejection can be placed.
    if op.outcome == "fail" and op.error in TOO_LATE and op.end_ns - op.begin_ns <= 2 * NEAR_NS:
        return (op.begin_ns + op.end_ns) // 2
    return None


def _happened(past: Sequence[Entry]) -> Iterator[tuple[str, int]]:
    """Yield the changes in a task's journal entries, each with its store time."""
    for previous, entry in pairwise(past):
        if entry.op == "promote":
            yield _end_of_wait(previous), entry.at_ms
        elif entry.op == "lease":
            yield LEASE, entry.at_ms
        elif entry.reaps:
            yield EXPIRY, entry.at_ms
        elif entry.op == "expire_task":
            yield DEADLINE, entry.at_ms


def _planned(case: Case, past: Sequence[Entry]) -> Iterator[tuple[str, int]]:
    """Yield the changes that a task awaits after its journal entries, each with its store time."""
    if not past or (last := past[-1]).after not in {"scheduled", "ready", "leased"}:
        return
    if last.deadline_ms:
        yield DEADLINE, last.deadline_ms
    if last.after == "scheduled":
        yield _end_of_wait(last), last.due_ms
    leases = [each.lease for each in case.deliveries] + [op.reply for op in case.extends if op.ok]
    yield from ((EXPIRY, each.expire_ms) for each in leases if each.revision == last.revision)


def _end_of_wait(scheduling: Entry) -> str:
    return BACKOFF if scheduling.op in {"nack", "expire"} else DUE


def _has_near(times_ns: Sequence[int], at_ns: int) -> bool:
    return bisect_left(times_ns, at_ns - NEAR_NS) < bisect_left(times_ns, at_ns + NEAR_NS)


__all__ = ["CANCEL_RACES", "STORM_GATES", "count_races"]
