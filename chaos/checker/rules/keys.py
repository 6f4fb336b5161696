"""Compares each confirmed cancel by key with the deliveries after it and with the journal (G4).

The call looks at each task of its key once, at some moment between request and reply. A task whose
enqueue was confirmed before the call is then cancelled, marked as running, or has finished.
The opposite error, cancelling a task that has another key or was enqueued after the call, is found
by chaos/checker/cross_checks/unasked.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from chaos.checker.facts.cases import Case
from chaos.checker.facts.store_clock import ERROR_MARGIN_MS
from chaos.checker.inference.options import Life, lives
from chaos.checker.inference.states import are_known, may_be_purged
from chaos.checker.inference.timing import follows, moment_ns, precedes
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.reader import Op

_WAITING = frozenset({"scheduled", "ready"})
_PENDING = _WAITING | {"leased"}


def broken_key_cancels(view: RunView) -> Iterator[Anomaly]:
    """Yield the tasks that a cancel by key missed, and totals that the journal contradicts."""
    grouped = view.grouped
    calls = [op for op in grouped.key_cancels if op.ok and grouped.answered_before(op) is None]
    for op in calls:
        call = _Call(view, op)
        delivered = {anomaly.task: anomaly for anomaly in call.delivered_afterwards()}
        yield from delivered.values()
        if are_known(view, op.request.topic):
            yield from (each for each in call.against_journal() if each.task not in delivered)


@dataclass(slots=True)
class _Range:
    """The lowest and highest value that a total may have."""

    least: int = 0
    most: int = 0

    def add(self, *, certain: bool, possible: bool) -> None:
        self.least += certain
        self.most += certain or possible


class _Call:
    """One confirmed cancel by key. For a retry, the call begins with its first attempt."""

    def __init__(self, view: RunView, op: Op) -> None:
        self._view = view
        self._op = op
        self._begin_ns = view.grouped.first_attempt(op).begin_ns
        self._cases = view.grouped.keyed.get((op.request.topic, op.request.key), [])
        self._name = f"the cancel of key {op.request.key!r} at {view.at(op)}"

    def delivered_afterwards(self) -> Iterator[Anomaly]:
        """Yield tasks that were delivered after the call.

        This rule needs no journal, so it also sees a cancel in a lineage that was lost.
        """
        view, op = self._view, self._op
        for case in self._cases:
            covered = {
                each.reply.incarnation
                for each in case.enqueues
                if each.ok
                and each.reply.created
                and each.request.key == op.request.key
                and each.end_ns < self._begin_ns
            }
            # Dead tasks are not cancelled, and a redrive or a refund brings them back.
            if any(entry.op == "refund" and entry.before == "dead" for _, entry in case.entries):
                continue
            for delivery in case.deliveries:
                lease = delivery.lease
                if (
                    lease.incarnation in covered
                    and lease.run == 1
                    and delivery.begin_ns > op.end_ns
                ):
                    summary = f"was delivered at {view.at(delivery.op)}, after {self._name}"
                    yield view.anomaly("G4", summary, case, op, delivery.op)

    def against_journal(self) -> Iterator[Anomaly]:
        """Yield the tasks that the call missed, then any wrong totals in its reply."""
        view, op = self._view, self._op
        cancelled, running = _Range(), _Range()
        for case in self._cases:
            self._count_successors(case, cancelled)
            for life in lives(case):
                if not life.may_be_reached_by(op):
                    continue
                before, during = self._split(life.entries)
                # Skip the ack of a run_again: it is atomic with the enqueue of the next run, so the
                # call cannot have seen the task as succeeded.
                states = {
                    entry.after
                    for entry in (*before[-1:], *during)
                    if entry.op != "ack" or entry is life.entries[-1]
                }
                has_key = life.keys == {op.request.key}
                outlived = (
                    has_key
                    and life.was_confirmed(self._begin_ns)
                    and states <= _PENDING
                    and not may_be_purged(view, case, life.entries[0].incarnation, op.end_ns)
                )
                may_run = "leased" in states and not op.request.revoke
                if outlived and not (may_run and self._may_be_marked(case, life)):
                    state = " or ".join(sorted(states)) or "a successor"
                    summary = f"was {state} throughout {self._name}"
                    yield view.anomaly("G4", f"{summary}, which did not cancel it", case, op)
                running.add(certain=outlived and may_run, possible=may_run)
                for entry in during:
                    if entry.op == "cancel" and (op.request.revoke or entry.before in _WAITING):
                        certain = has_key and not self._has_rival(case, entry)
                        cancelled.add(certain=certain, possible=True)
        for name, total in (("cancelled", cancelled), ("running", running)):
            if not total.least <= (said := getattr(op.reply, name)) <= total.most:
                summary = (
                    f"topic {op.request.topic} reported {said} tasks as {name} in {self._name}, "
                    f"and the journal has {total.least} to {total.most}"
                )
                yield Anomaly("G4", summary, op.request.topic, events=(op.end,))

    def _may_be_marked(self, case: Case, life: Life) -> bool:
        """Return whether the task may have had a mark when the call ended."""
        incarnations = {entry.incarnation for entry in life.entries}
        return any(
            entry.op == "request_cancel"
            and entry.incarnation in incarnations
            and not follows(self._view, entry, self._op.end_ns)
            for _, entry in case.side_entries
        )

    def _count_successors(self, case: Case, cancelled: _Range) -> None:
        """Add the successors of a task that the call removed, or may have."""
        removals = [entry for _, entry in case.side_entries if entry.op == "unfollow"]
        for entry in self._split(removals)[1] if case.entries else ():
            cancelled.add(certain=not self._has_rival(case, entry), possible=True)

    def _split(self, entries: list[Entry]) -> tuple[list[Entry], list[Entry]]:
        """Return the entries that certainly precede the call, and those that may overlap it."""
        view, op = self._view, self._op
        receipts = op.reply.receipts
        has_receipts = len(receipts) == view.settings(op.request.topic).shards
        before: list[Entry] = []
        during: list[Entry] = []
        for entry in entries:
            # A shard's receipt says when the cancel finished there. Like entry.at_ms, that is a
            # time of the store's clock, so the two can be compared without conversion.
            done_ms = receipts[entry.shard].store_ms if has_receipts else 0
            if not during and precedes(view, entry, self._begin_ns):
                before.append(entry)
            elif 0 < done_ms < entry.at_ms - ERROR_MARGIN_MS or follows(view, entry, op.end_ns):
                break
            else:
                during.append(entry)
        return before, during

    def _has_rival(self, case: Case, entry: Entry) -> bool:
        """Return whether another request may have cancelled the task."""
        first_ns, last_ns = moment_ns(self._view, entry.at_ms)
        return any(
            other is not self._op
            and (other.may_have_happened or (entry.op == "unfollow" and other in case.unfollows))
            and other.begin_ns <= last_ns
            and first_ns <= other.end_ns
            for other in (*case.cancels, *case.key_cancels)
        )
