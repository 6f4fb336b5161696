"""The journal of the surviving shards: what the store says it did, the second witness.

One JSON line an entry, in the order of each shard's stream ``ddq:journal:{...}``, with the fields
that the store writes and with topic and shard beside them.
"""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec

from chaos.history.operations import (
    Value,
)
from chaos.history.reader import decoded_lines


class Entry(Value, rename={"before": "from", "after": "to"}):
    """One transition.

    Attributes:
        stream_id: its place in the stream, ``ms-sequence``.
        op: what made it: enqueue, promote, lease, extend, ack, nack, release, snooze, expire,
            expire_task, refund, cancel, reschedule, replace, purge, redrive, set_aside; follow and
            unfollow store and remove the successor of a leased task. request_cancel marks a leased
            task; a run_again has an entry of that name only if it ends a marked task.
        before, after: the task's state; "none" before its enqueue.
        epoch: of the leadership at that moment.
        owner: digest of the nonce of the scheduler that made it; "" if a client did.
        lineage: random tag of the call that made it.
        deadline_ms: of the task after the transition; 0: it has none.
        successor_due_ms: in a follow, the successor's due time.
        follows: in the enqueue that schedules a successor, the revision of its follow.
    """

    topic: str
    id: str
    op: str
    incarnation: int
    revision: int
    before: str
    after: str
    shard: int = 0
    stream_id: str = ""
    promotion: int = 0
    attempt: int = 0
    run: int = 1
    due_ms: int = 0
    at_ms: int = 0
    epoch: int = 0
    owner: str = ""
    lineage: str = ""
    deadline_ms: int = 0
    successor_due_ms: int = 0
    follows: int = 0

    @property
    def reaps(self) -> bool:
        """Whether it ends a lease as expired, with or without counting the attempt."""
        return self.op == "expire" or (self.op == "refund" and self.before == "leased")


class Journal(msgspec.Struct):
    """What was read, in the order of the file; ``problems`` as in a history."""

    entries: list[Entry]
    problems: list[str]


_ENTRY = msgspec.json.Decoder(Entry)


def read_journal(path: Path) -> Journal:
    """Reads a journal.

    Raises:
        BadHistoryError: a line that is not an entry.
    """
    journal = Journal([], [])
    intern = sys.intern
    for _, entry in decoded_lines(path, _ENTRY, journal.problems):
        entry.topic = intern(entry.topic)
        entry.id = intern(entry.id)
        entry.op = intern(entry.op)
        entry.before = intern(entry.before)
        entry.after = intern(entry.after)
        entry.lineage = intern(entry.lineage)
        if entry.owner:
            entry.owner = intern(entry.owner)
        # For a reader of the file; the order of the lines is what counts here.
        entry.stream_id = ""
        journal.entries.append(entry)
    return journal


__all__ = ["Entry", "Journal", "read_journal"]
