"""Defines what an application sees of a queue: the lines of its drivers, and their log.

A driver is a program that uses a queue's own library, as a producer or as a worker. It reads one
JSON object per line on stdin and writes one per line on stdout; ``type`` is the name of a class
below in lower case. It writes ``ready`` first, and exits when stdin closes.

    producer   reads  enqueue, cancel, inspect   writes  result, inventory
    worker     reads  nothing                    writes  start, end, acked (optional)

Requests overlap, and results may come in any order. A payload is a JSON object that tells the
handler what to do: sleep for ``sleep_ms``, then fail if this is one of the first ``failures``
attempts. Nothing of this is specific to ddq.

Only ddq's own driver gets ``call`` lines, and writes ``settled`` lines and the optional fields. The
harness itself adds ``topic``, ``series`` and ``signalled`` lines to the log.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from chaos.history.reader import BadHistoryError


class Line(msgspec.Struct, tag=str.lower, kw_only=True, omit_defaults=True):
    """One line.

    Attributes:
        at_ms: milliseconds since 1970; if a driver omits it, when the harness read the line.
        process: the driver that wrote it; set by the harness.
    """

    at_ms: float = 0.0
    process: str = ""


class Topic(Line):
    """Declares the limits of a topic; 0: none."""

    name: str
    shards: int = 1
    max_leased: int = 0
    max_leases_per_second: int = 0
    max_run_ms: int = 0
    dead_retention_ms: int = 0


class Series(Line):
    """Declares a recurring task. The id of an occurrence is ``NAME@DUE_MS``."""

    name: str
    topic: str
    every_ms: int
    skips_stale: bool = False


class Signalled(Line):
    """Notes that the harness is about to send a signal to a driver."""

    signal: Literal["SIGTERM", "SIGKILL"]


class Enqueue(Line):
    """Asks for a task that runs after the delay. The log keeps only the payload's CRC-32.

    Attributes:
        id: names this one request and its task in the log.
        task: the id in the queue, which other requests may use too; "": ``id``.
        topic: "": the driver chooses.
        client: which client sends it, from 1; 0: any.
        on_conflict: the name of an ``OnConflict``; "": the default.
        at_most_once: the task's handler must not start twice.
        options: further options for the driver, on which no verdict depends.
    """

    id: str
    delay_ms: int
    crc: int
    payload: str = ""
    task: str = ""
    topic: str = ""
    client: int = 0
    on_conflict: str = ""
    key: str = ""
    expire_after_ms: int = 0
    at_most_once: bool = False
    options: dict[str, Any] = {}


Op = Literal[
    "cancel",
    "revoke",
    "cancel_key",
    "revoke_key",
    "reschedule",
    "delete_dead",
    "delete_all_dead",
    "redrive",
    "purge",
    "pause",
    "resume",
    "create_topic",
    "update_topic",
    "delete_topic",
    "read",
    "start_series",
]
"""``revoke`` is a cancel that also takes a running task from its worker. ``start_series``
enqueues one task that runs again and again, until it is cancelled; its id begins with "series"."""


class Call(Line):
    """Asks for a change of a task, of the tasks of a key, or of a whole topic; see ``Enqueue``."""

    id: str
    op: Op
    topic: str
    task: str = ""
    client: int = 0
    delay_ms: int = 0
    key: str = ""
    options: dict[str, Any] = {}


class Cancel(Line):
    """Asks to cancel a task."""

    id: str


class Inspect(Line):
    """Asks for an inventory."""


class Ready(Line):
    """Reports that the driver has started. A producer also declares what its queue claims.

    Attributes:
        cancel: whether it can cancel a task.
        due_resolution_ms: how early a task may run because due times are rounded.
        recovery_ms: how long it may take to deliver again after a fault.
        slots: how many handlers a worker runs at once; 0: no limit is known.
        prefetch: how many more tasks it may lease, which then wait for a slot.
        prefetch_wait_ms: if it sizes its prefetch by itself, how long a task may wait for a slot.
    """

    version: str = ""
    cancel: bool = True
    due_resolution_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    recovery_ms: Annotated[int, msgspec.Meta(ge=0)] = 60_000
    slots: int = 0
    prefetch: int = 0
    prefetch_wait_ms: int = 0


class Result(Line):
    """Answers a request; ``failed`` means no effect, except for a cancel's TaskLeased.

    Attributes:
        created: False if an enqueue found a task under its id, and left it.
        revision: of the task after the request; it never decreases for one id. 0: not known.
        running: how many tasks a cancel by key left with their workers; 1 for a successor.
    """

    op: Literal["enqueue", "cancel", "call"]
    id: str
    outcome: Literal["ok", "failed", "unknown"]
    error: str = ""
    topic: str = ""
    created: bool = True
    revision: int = 0
    running: int = 0


class Inventory(Line):
    """Lists the tasks that the queue still holds. The log keeps the one that ends the drain.

    Attributes:
        pending: waiting or running.
        exhausted: kept as dead letters after using all their attempts.
        error: why the queue could not be inspected.
        dead: dead letters that have attempts left.
        upcoming: occurrences of recurring tasks that were not due when the drain began.
        expired: when each task that missed its deadline became a dead letter.
    """

    pending: list[str] = []
    exhausted: list[str] = []
    error: str = ""
    dead: list[str] = []
    upcoming: list[str] = []
    expired: dict[str, float] = {}


class Start(Line):
    """Reports that a handler started, with the CRC-32 of the payload that it received.

    Attributes:
        run: names this delivery in the later lines about it.
        task: the id in the queue.
        due_ms, leased_ms: when this delivery was due and was leased, by the queue's clock.
        lease_ms: the time left on the lease at ``leased_ms``; its whole duration unless the
            delivery came from a retried request.
        isolated: the worker takes no other task meanwhile; this one may have crashed a worker.
    """

    id: str
    crc: int
    run: str = ""
    topic: str = ""
    task: str = ""
    due_ms: float = 0.0
    leased_ms: float = 0.0
    lease_ms: float = 0.0
    isolated: bool = False


class Occurrence(Line):
    """Reports that a task of ``start_series`` began a run. No other line is about that run.

    Attributes:
        time_ms: the time that the run stands for.
        incarnation: changes whenever the queue has accepted the end of a run.
    """

    topic: str
    task: str
    time_ms: float
    incarnation: int
    due_ms: float


class End(Line):
    """Reports that a handler is about to return or raise.

    Attributes:
        outcome: ``stopped``: it was asked to stop, and has not done its work.
        delay_ms: the wait that it asks for, before the task's next delivery or before ``next_id``.
        next_id, next_crc: the task that is to be enqueued together with the ack.
        unleased_ms: how long ago its lease counted as lost; 0 if the lease holds, or if the
            handler ignores stop requests.
    """

    id: str
    outcome: Literal["ok", "failed", "stopped", "snoozed", "dead"]
    run: str = ""
    delay_ms: int | None = None
    next_id: str = ""
    next_crc: int = 0
    unleased_ms: int = 0


class Acked(Line):
    """Reports that the queue confirmed a task as finished."""

    id: str
    run: str = ""


class Settled(Line):
    """Reports how a delivery ended that was not acknowledged: the value of a ``Verdict``."""

    id: str
    run: str
    verdict: str
    leased_ms: float = 0.0


class Count(Line):
    """Reports one use of a code path, for a coverage gate. No verdict on a task depends on it."""

    name: str


Request = Enqueue | Cancel | Call | Inspect
Output = Ready | Result | Inventory | Start | Occurrence | End | Acked | Settled | Count
Declaration = Topic | Series
Event = Request | Output | Declaration | Signalled


def read_events(path: Path) -> list[Event]:
    """Read a log, without a last line that an interrupted run left incomplete.

    Raises:
        BadHistoryError: a line is malformed.
    """
    decoder: msgspec.json.Decoder[Event] = msgspec.json.Decoder(Event)
    events = []
    for number, line in enumerate(path.read_bytes().split(b"\n")[:-1], 1):
        try:
            events.append(decoder.decode(line))
        except msgspec.DecodeError as error:
            raise BadHistoryError(f"{path.name}, line {number}: {error}") from None
    return events
