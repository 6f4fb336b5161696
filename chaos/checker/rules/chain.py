"""Checks that each transition in a task's journal is legal in the state that preceded it.

Which promise an illegal transition breaks depends on the transition and on that state. For example,
a lease after a cancel breaks G4, and a lease after an ack breaks G9.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry

LEGAL: dict[str, frozenset[str]] = {
    "promote": frozenset({"scheduled"}),
    "lease": frozenset({"ready"}),
    "extend": frozenset({"leased"}),
    "ack": frozenset({"scheduled", "ready", "leased"}),
    "run_again": frozenset({"scheduled", "ready", "leased"}),
    "nack": frozenset({"leased"}),
    "release": frozenset({"leased"}),
    "snooze": frozenset({"leased"}),
    "expire": frozenset({"leased"}),
    "expire_task": frozenset({"scheduled", "ready"}),
    "refund": frozenset({"leased", "scheduled", "ready", "dead"}),
    "cancel": frozenset({"scheduled", "ready", "leased"}),
    "reschedule": frozenset({"scheduled", "ready"}),
    "replace": frozenset({"scheduled", "ready"}),
    "redrive": frozenset({"dead"}),
    "purge": frozenset({"scheduled", "ready", "leased", "dead"}),
    "set_aside": frozenset({"scheduled", "ready", "leased", "dead"}),
}
"""The states that each transition may start from."""

ENDS = frozenset({"ack", "nack", "release", "snooze"})
"""Operations that end a lease. Only one of them may take effect for each lease."""

PAST = {
    "promote": "promoted",
    "ack": "acked",
    "run_again": "acked and run again",
    "nack": "nacked",
    "release": "released",
    "snooze": "snoozed",
    "lease": "leased",
    "extend": "extended",
    "expire": "expired",
    "expire_task": "expired at its deadline",
    "refund": "refunded",
    "cancel": "cancelled",
    "replace": "replaced",
    "reschedule": "rescheduled",
    "purge": "purged",
}


def illegal_transitions(view: RunView, promise: str) -> list[Anomaly]:
    """Return the illegal transitions that break this promise."""
    if view.chain_breaks is None:
        view.chain_breaks = {}
        for case in view.cases:
            for broken, summary, witnesses in _links(case):
                anomaly = view.of_entries(broken, summary, *witnesses)
                view.chain_breaks.setdefault(broken, []).append(anomaly)
    return view.chain_breaks.get(promise, [])


Witnesses = tuple[tuple[int, Entry], ...]


def _links(case: Case) -> Iterator[tuple[str, str, Witnesses]]:
    before: tuple[int, Entry] | None = None
    for witness in case.entries:
        entry = witness[1]
        # G3's own rule checks promotions from a wrong state.
        if before is not None and entry.op not in {"enqueue", "promote"}:
            last = before[1]
            done = f"was {PAST.get(entry.op, entry.op)} at {entry.at_ms} ms"
            if entry.incarnation != last.incarnation:
                summary = f"{done} as incarnation {entry.incarnation}, after its replacement by "
                yield "G8", f"{summary}incarnation {last.incarnation}", (before, witness)
            elif last.after not in LEGAL.get(entry.op, frozenset({last.after})):
                summary = f"{done}, though it was {last.after} since {last.at_ms} ms"
                yield _promise(last, entry), summary, (before, witness)
        before = witness


def _promise(last: Entry, entry: Entry) -> str:
    if entry.op in ENDS and entry.op == last.op:
        return "G13"
    if last.after == "succeeded":
        return "G9"
    if last.after == "cancelled":
        return "G4"
    if entry.op == "expire_task":
        return "G15"
    return "G7" if entry.op == "lease" else "G8"
