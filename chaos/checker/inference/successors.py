"""Reads from the journal which successors a task had, and when each one stopped waiting."""

from __future__ import annotations

from dataclasses import dataclass
from operator import itemgetter

from chaos.checker.facts.cases import Case
from chaos.history.journal import Entry

Witness = tuple[int, Entry]
"""The position of an entry in the journal, and the entry."""


@dataclass(slots=True)
class Successor:
    """An enqueue that waited for the end of a lease.

    Attributes:
        follow: the entry that stored the successor.
        since_ms: the time of the first follow among those that replaced each other.
        end: the next follow or unfollow, or else the end of the lease; None if it still waits.
    """

    follow: Witness
    since_ms: int
    end: Witness | None = None

    @property
    def is_owed(self) -> bool:
        """Return whether the lease ended in a way that must schedule the successor."""
        return self.end is not None and self.end[1].op not in {"follow", "unfollow", "purge"}

    def waits_at(self, revision: int) -> bool:
        """Return whether the task had this successor at a revision."""
        has_ended = self.end is not None and self.end[1].revision <= revision
        return self.follow[1].revision <= revision and not has_ended


def successors(case: Case) -> dict[int, Successor]:
    """Return the successors of a task, by the revision of their follow."""
    if not case.side_entries:
        return {}
    found: dict[int, Successor] = {}
    waiting: Successor | None = None
    for witness in sorted((*case.entries, *case.side_entries), key=itemgetter(0)):
        entry = witness[1]
        if entry.op in {"extend", "request_cancel"}:
            continue
        since_ms = entry.at_ms
        if waiting is not None:
            waiting.end, since_ms = witness, waiting.since_ms
            waiting = None
        if entry.op == "follow":
            waiting = found[entry.revision] = Successor(witness, since_ms)
    return found
