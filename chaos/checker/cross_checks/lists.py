"""Checks the replies that list tasks by state or by key.

A list by state may miss or repeat a task that changes its state during the call. A list by key is
ordered by id, so a task that was stored with that key throughout the call must appear exactly once.

A ready task moves forward in the list by state when it gets a slot of its key, and may be missed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.inference.options import lives
from chaos.checker.inference.slots import slots_of
from chaos.checker.inference.states import are_known, entries_during, may_be_purged
from chaos.checker.inference.timing import follows, precedes
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.operations import HELD
from chaos.history.reader import Op

_TIMES = {0: "not", 2: "twice"}


def false_lists(view: RunView) -> Iterator[Anomaly]:
    """Yield an anomaly for each task that a list omits, repeats, or should not contain."""
    for op in view.history.ops:
        if op.op == "list" and op.ok:
            yield from _not_asked_for(view, op)
            if are_known(view, op.request.topic):
                yield from (_miscounted_by_key if op.request.key else _miscounted)(view, op)


def _not_asked_for(view: RunView, op: Op) -> Iterator[Anomaly]:
    state, key = op.request.state, op.request.key
    for task in op.reply.tasks:
        if task.state not in ((state,) if state else HELD):
            summary = f"is {task.state} on a list of {state or 'held'} tasks at {view.at(op)}"
        elif key and task.key != key:
            summary = f"has key {task.key!r} on a list of key {key!r} at {view.at(op)}"
        else:
            continue
        yield view.anomaly("G2", summary, view.grouped.case(op.request.topic, task.id), op)


def _miscounted_by_key(view: RunView, op: Op) -> Iterator[Anomaly]:
    """Yield tasks that matched the filter throughout the call, but are not listed exactly once."""
    request = op.request
    states = (request.state,) if request.state else HELD
    counts = Counter(task.id for task in op.reply.tasks)
    for case in view.grouped.keyed.get((request.topic, request.key), ()):
        if counts[case.id] == 1:
            continue
        during = entries_during(view, case, op)
        for life in lives(case):
            listed = [entry for entry in life.entries if entry.after in states]
            if life.keys != {request.key} or any(entry not in listed for entry in during):
                continue
            if not may_be_purged(view, case, life.entries[0].incarnation, op.end_ns):
                times = _TIMES.get(counts[case.id], "often")
                summary = f"had key {request.key!r}, and is {times} on its list at {view.at(op)}"
                yield view.anomaly("G2", summary, case, op)


def _miscounted(view: RunView, op: Op) -> Iterator[Anomaly]:
    """Yield tasks that had the state throughout the call, but are not listed exactly once."""
    topic, state = op.request.topic, op.request.state
    counts = Counter(task.id for task in op.reply.tasks)
    for case in view.cases:
        if case.topic != topic or counts[case.id] == 1:
            continue
        if all(entry.after != state for _, entry in case.entries):
            continue
        entry, *moved = entries_during(view, case, op)
        if entry is None or moved or entry.after != state:
            continue
        if not counts[case.id] and _may_get_slot(view, case, entry, op):
            continue
        if not may_be_purged(view, case, entry.incarnation, op.end_ns):
            times = _TIMES.get(counts[case.id], "often")
            summary = f"was {state} all the time, and is {times} on the list at {view.at(op)}"
            yield view.anomaly("G2", summary, case, op)


def _may_get_slot(view: RunView, case: Case, entry: Entry, op: Op) -> bool:
    """Return whether the task's key was full, and a slot may have been freed during the call."""
    position = next(position for position, each in case.entries if each is entry)
    return any(
        not precedes(view, each, op.begin_ns) and not follows(view, each, op.end_ns)
        for each in slots_of(view).handovers.get(position, ())
    )


__all__ = ["false_lists"]
