"""Infers from the journal which states a task had during a request.

A state is included unless chaos/checker/inference/timing.py proves that it ended before the request
or began after the reply.
"""

from __future__ import annotations

from chaos.checker.facts.cases import Case
from chaos.checker.inference.resolve import SLACK_NS
from chaos.checker.inference.timing import follows, moment_ns, near_ns, precedes
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.operations import ENDED
from chaos.history.reader import Op


def are_known(view: RunView, topic: str) -> bool:
    """Return whether the journal reliably shows the states that a topic's replies were based on.

    In FAST, a replaced master may have had a change that the surviving master lacks.
    """
    if not view.clock.known or not view.journaled(topic) or not view.journal_complete:
        return False
    return view.durability(topic) != "fast" or not view.timeline.failovers_ns


def entries_during(view: RunView, case: Case, op: Op) -> list[Entry | None]:
    """Return each entry that was the task's latest during a request; None means no entry yet."""
    found: list[Entry | None] = []
    latest: Entry | None = None
    for _, entry in case.entries:
        if follows(view, entry, op.end_ns):
            break
        if not precedes(view, entry, op.begin_ns):
            found.append(latest)
        latest = entry
    return [*found, latest]


def states_during(view: RunView, case: Case, op: Op) -> set[str]:
    """Return all states that a task may have had during a request, including "none"."""
    entries = entries_during(view, case, op)
    states = {"none" if entry is None else entry.after for entry in entries}
    latest = entries[-1]
    if latest is not None and latest.after in ENDED:
        forgotten_ms = latest.at_ms + view.settings(case.topic).retention_ms
        if moment_ns(view, forgotten_ms, SLACK_NS)[0] < op.end_ns:
            states.add("none")
    if latest is not None and may_be_purged(view, case, latest.incarnation, op.end_ns):
        states.add("purged")
    return states


def may_be_purged(view: RunView, case: Case, incarnation: int, until_ns: int) -> bool:
    """Return whether a purge may have ended an incarnation before ``until_ns``.

    The journal records the purge of a task only when an operation next touches that task.
    """
    purges = view.grouped.purges.get(case.topic, ())
    if not purges:
        return False
    made_ms = next((each.at_ms for _, each in case.entries if each.incarnation == incarnation), 0)
    since_ns = moment_ns(view, made_ms)[0]
    return any(
        purge.may_have_happened
        and purge.begin_ns < until_ns
        and (purge.end_ns if purge.ok else purge.closed_ns + SLACK_NS) > since_ns
        for purge in purges
    )


def is_past_retention(view: RunView, case: Case, entry: Entry) -> bool:
    """Return whether the task had been dead for at least ``dead_retention`` before this entry."""
    retention_ms = view.settings(case.topic).dead_retention_ms
    if not retention_ms or entry.before != "dead":
        return False
    before_ms = [each.at_ms for _, each in case.entries if each.revision < entry.revision]
    return not before_ms or before_ms[-1] + retention_ms <= entry.at_ms


__all__ = [
    "are_known",
    "entries_during",
    "is_past_retention",
    "may_be_purged",
    "near_ns",
    "states_during",
]
