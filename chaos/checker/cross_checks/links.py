"""Finds journal entries that do not follow from the previous entry of their task or shard.

The checkers of the promises find illegal transitions (chaos/checker/rules/chain.py). This module
finds other signs that a task's record changed, or was rolled back, between two transitions:

- a state, run or shard that no transition gave the task;
- a revision that was used twice, as after a loss of the latest writes;
- a clock that ran backwards;
- a due time that changed without a cause, which could hide lateness.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType

from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry

LEADS_TO: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        "enqueue": frozenset({"scheduled"}),
        "promote": frozenset({"ready"}),
        "lease": frozenset({"leased"}),
        "extend": frozenset({"leased"}),
        "follow": frozenset({"leased"}),
        "unfollow": frozenset({"leased"}),
        "request_cancel": frozenset({"leased"}),
        "ack": frozenset({"succeeded"}),
        "run_again": frozenset({"cancelled"}),
        "nack": frozenset({"scheduled", "dead", "cancelled"}),
        "expire": frozenset({"scheduled", "dead", "cancelled"}),
        "expire_task": frozenset({"dead"}),
        "refund": frozenset({"scheduled", "cancelled"}),
        "release": frozenset({"ready", "cancelled"}),
        "snooze": frozenset({"scheduled", "cancelled"}),
        "cancel": frozenset({"cancelled"}),
        "replace": frozenset({"cancelled"}),
        "reschedule": frozenset({"scheduled"}),
        "redrive": frozenset({"scheduled"}),
        "purge": frozenset({"purged"}),
    }
)
"""The states that each transition may give a task."""

SPENDS: Mapping[str, int] = MappingProxyType(
    {"lease": 1, "release": -1, "snooze": -1, "refund": -1}
)
"""The change of the attempt count per transition. Others keep it; enqueue and redrive reset it."""

DEFERS = frozenset({"reschedule", "nack", "expire", "snooze", "redrive", "refund"})
"""Transitions that may change the due time of a task."""


def inconsistent_entries(view: RunView) -> Iterator[Anomaly]:
    """Yield an anomaly for each entry that contradicts the previous one of its task or shard."""
    of_shard: dict[tuple[str, int], tuple[int, Entry]] = {}
    of_task: dict[tuple[str, str], Entry] = {}
    journaled = {topic: view.journaled(topic) for topic in {case.topic for case in view.cases}}
    for witness in enumerate(view.journal.entries if view.journal else ()):
        entry = witness[1]
        if not journaled[entry.topic]:
            continue
        shard, task = (entry.topic, entry.shard), (entry.topic, entry.id)
        latest = of_shard.get(shard)
        if latest is not None and entry.revision <= latest[1].revision:
            summary = (
                f"has revision {entry.revision} in the journal, after {latest[1].id} had "
                f"{latest[1].revision} in the same shard"
            )
            yield view.of_entries("G2", summary, latest, witness)

        of_shard[shard] = witness
        before = of_task.get(task) if entry.op != "enqueue" else None
        broken = _broken(before, entry)
        if broken is not None:
            summary = f"has {entry.op} in the journal at {entry.at_ms} ms, {broken[1]}"
            yield view.of_entries(broken[0], summary, witness)
        of_task[task] = entry


def _broken(before: Entry | None, entry: Entry) -> tuple[str, str] | None:
    """Return the promise that an entry breaks and a description, or None if it is consistent."""
    if entry.op == "set_aside":
        return "G2", "because its record was unreadable, although no fault corrupts records"
    if entry.after not in LEADS_TO.get(entry.op, {entry.after}):
        return "G8", f"which made it {entry.after}"
    if before is None:
        begins = (entry.attempt, entry.promotion, entry.run) == (0, 0, 1)
        return (
            None
            if begins or entry.op != "enqueue"
            else (
                "G10",
                "but its attempt, promotion and run counters are not at their initial values",
            )
        )
    if entry.at_ms < before.at_ms:
        return "G5", f"earlier than the preceding {before.op} at {before.at_ms} ms"
    if entry.before != before.after:
        return "G8", f"from state {entry.before}, but the previous entry left it {before.after}"
    if entry.shard != before.shard:
        return "G2", f"in shard {entry.shard}, but the previous entry has shard {before.shard}"
    if entry.run != before.run + (entry.op == "redrive"):
        return "G10", f"in run {entry.run}, but the previous entry has run {before.run}"
    spent = 0 if entry.op == "redrive" else before.attempt + SPENDS.get(entry.op, 0)
    if entry.attempt != spent:
        return "G10", f"with {entry.attempt} attempts used instead of {spent}"
    if entry.promotion != before.promotion + (entry.op == "promote"):
        return "G3", f"as promotion {entry.promotion}, after promotion {before.promotion}"
    if entry.due_ms != before.due_ms and entry.op not in DEFERS:
        promise = "G6" if entry.due_ms > before.due_ms else "G5"
        return promise, f"due at {entry.due_ms} ms, but it had been due at {before.due_ms} ms"
    return None


__all__ = ["inconsistent_entries"]
