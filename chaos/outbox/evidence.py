"""The facts that an outbox run collects for its checker. Times are milliseconds since 1970."""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

import msgspec

EVIDENCE_FILE = "outbox.json"
EVENTS_FILE = "events.jsonl"
TOPIC = "shop"
REQUEST_HEADER = "request"
LEASE_MS = 3_000
FAR_MS = 3_600_000
"""A delay beyond the end of the run, so that no cancel or debounce of the task can be too late."""

Kind = Literal["enqueue", "debounce", "cancel", "cancel by key"]


class Fault(StrEnum):
    """The faults of a run. Each must happen."""

    KILL_BEFORE_COMMIT = "producer killed before its commit"
    KILL_AFTER_COMMIT = "producer killed after its commit"
    KILL_AFTER_CLAIM = "relay killed after claiming rows"
    KILL_AFTER_SEND = "relay killed after sending rows"
    PAUSE_AFTER_CLAIM = "relay paused after claiming rows"
    PAUSE_AFTER_SEND = "relay paused after sending rows"
    KILL_MASTER = "master killed and replaced"


class Request(msgspec.Struct, frozen=True, tag=True):
    """A call of an ``*_on_commit`` method, which is logged before the call is made."""

    name: str
    transaction: str
    kind: Kind
    task_id: str = ""
    key: str = ""
    at_ms: int = 0
    delay_ms: int = 0


class HandlerRun(msgspec.Struct, frozen=True, tag=True):
    """The start of a handler.

    Attributes:
        is_visible: whether the handler found its request's row.
        expire_ms: the expiry with which its lease was granted; 0 if that was not recorded.
    """

    request: str
    incarnation: int
    attempt: int
    at_ms: int
    is_visible: bool
    expire_ms: int = 0


class Sample(msgspec.Struct, frozen=True):
    """A read of the database, followed by a list of the scheduled tasks.

    Attributes:
        committed: the requests that were committed since the previous sample.
        waiting: the ids and keys that had a row in the outbox.
        begin_ms, end_ms: when the list was requested and received.
        scheduled: the incarnation of each listed task, by the name of its request.
    """

    committed: list[str]
    waiting: list[str]
    begin_ms: int
    end_ms: int
    scheduled: dict[str, int]


class Evidence(msgspec.Struct):
    """Everything that the checker sees.

    Attributes:
        committed: the names of the requests in the database, in the order of their rows. A row lock
            orders the transactions that share an id or a key.
        held: the incarnation of each task that is still scheduled, by the name of its request.
            None if the drain did not finish.
        outbox: a description of each row that is left in the outbox.
        problems: the failures of the run itself.
        samples: in order; None if the run did not sample.
        crashes: a description of each exit and traceback; see chaos/checker/crashes.py.
    """

    requests: list[Request] = msgspec.field(default_factory=list)
    runs: list[HandlerRun] = msgspec.field(default_factory=list)
    committed: list[str] = msgspec.field(default_factory=list)
    held: dict[str, int] | None = None
    outbox: list[str] = msgspec.field(default_factory=list)
    faults: list[Fault] = msgspec.field(default_factory=list)
    problems: list[str] = msgspec.field(default_factory=list)
    samples: list[Sample] | None = None
    crashes: list[str] = msgspec.field(default_factory=list)
