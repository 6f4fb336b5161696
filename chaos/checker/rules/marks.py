"""Checks the cancels that found their task leased, and so have *marked* it (G4).

The attempt of a marked task is its last. chaos/checker/rules/keys.py checks that a cancel by key
marks, and chaos/checker/cross_checks/unasked.py that no task is marked without a request.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.inference.states import are_known, entries_during
from chaos.checker.inference.timing import follows
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.operations import ENDED


def broken_marks(view: RunView) -> Iterator[Anomaly]:
    """Yield the first broken rule of each task."""
    for case in view.cases:
        rules = (_delivered_afterwards, _wrong_ends, _unmarked)
        if anomaly := next((each for rule in rules for each in rule(view, case)), None):
            yield anomaly


def _delivered_afterwards(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield new leases of a task that was confirmed before the cancel, or of its next runs."""
    for cancel in case.marks:
        covered = {
            op.reply.incarnation for op in case.enqueues if op.ok and op.end_ns < cancel.begin_ns
        }
        for delivery in case.deliveries:
            if delivery.lease.incarnation not in covered:
                continue
            again = case.with_token(delivery.lease.token, "run_again")
            covered |= {op.reply.incarnation for op in again if op.ok}
            if delivery.begin_ns > cancel.end_ns:
                summary = (
                    f"was cancelled during an attempt at {view.at(cancel)}, and delivered again at "
                    f"{view.at(delivery.op)}"
                )
                yield view.anomaly("G4", summary, case, cancel, delivery.op)


def _wrong_ends(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield the ends of leases that ignore a mark, or that cancel a task without one."""
    marks = {each.incarnation: each for _, each in case.side_entries if each.op == "request_cancel"}
    next_runs = case.next_runs() if marks else set()
    for witness in case.entries:
        entry = witness[1]
        mark = marks.get(entry.incarnation)
        is_marked = mark is not None and mark.revision < entry.revision
        goes_on = entry.after not in {"leased", *ENDED} or entry.revision + 1 in next_runs
        ended = f"{entry.after} by {entry.op} at {entry.at_ms} ms"
        if is_marked and goes_on and not view.run.old_release:
            how = "with a next run" if entry.op == "ack" else "instead of cancelled"
            yield view.of_entries(
                "G4", f"was cancelled during an attempt, and {ended} {how}", witness
            )
        is_unasked = entry.after == "cancelled" and entry.op not in {"ack", "cancel", "replace"}
        if is_unasked and not is_marked and view.journal_complete:
            yield view.of_entries("G4", f"was {ended}, although no cancel had marked it", witness)


def _unmarked(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield the cancels that were told that the task is leased, but left no mark."""
    for cancel in case.marks if are_known(view, case.topic) else ():
        during = entries_during(view, case, cancel)
        leased = {entry.incarnation for entry in during if entry and entry.after == "leased"}
        if leased and not any(
            entry.op == "request_cancel"
            and entry.incarnation in leased
            and not follows(view, entry, cancel.end_ns)
            for _, entry in case.side_entries
        ):
            summary = f"was leased when it was cancelled at {view.at(cancel)}, but got no mark"
            yield view.anomaly("G4", summary, case, cancel)
