"""A history: each operation with its client, its times and its outcome; one JSON line per event.

    {"index":7,"time_ns":1204,"process":"3","type":"invoke","op":"ack","request":{...}}
    {"index":9,"time_ns":1391,"process":"3","type":"ok","op":"ack","reply":{...}}

``time_ns`` is the controller's monotonic clock, 0 at the start of the run. A process does one thing
at a time, so a completion belongs to the last invocation of its process:

- ``ok``: it happened, and this is the answer.
- ``fail``: it certainly did not happen, and never will. The one exception is SUCCESSOR_REMOVED.
- ``info``: the outcome is not known. The operation may take effect at any later moment, so it spans
  to the end of time, and the process continues under a new number. So does an operation that was
  never completed.

Faults, roles and the like are events of type ``info`` without an invocation.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal, TypeVar

import msgspec

from chaos.history.notes import NOTES, RunNote
from chaos.history.operations import (
    BATCHES,
    CUT_OFF,
    MARKING,
    OPERATIONS,
    Failed,
    Stamp,
    Value,
)

T = TypeVar("T")

FOREVER_NS = 1 << 62
"""The end of an operation whose end is not known."""

Type = Literal["invoke", "ok", "fail", "info"]
Outcome = Literal["ok", "fail", "info"]
Fate = Literal["", "applied", "absent"]

_NOTHING = msgspec.Raw()


class BadHistoryError(Exception):
    """A file that is not a history; the message names file and line."""


class HistoryEvent(msgspec.Struct, gc=False):
    """One line. What request and reply mean depends on the operation."""

    index: int
    time_ns: int
    process: str
    type: Type
    op: str
    request: msgspec.Raw = _NOTHING
    reply: msgspec.Raw = _NOTHING
    timeout_ms: int = 0


class Op(msgspec.Struct, gc=False):
    """An operation from its invocation to its end; each item of a batch is one.

    Attributes:
        index: of the invocation's event.
        end: of the completion's event; -1 if there is none.
        end_ns: FOREVER_NS for ``info``.
        closed_ns: when the caller stopped waiting, also for ``info``.
        reply: of an ``ok``.
        error, message: the reason of a ``fail`` or ``info``, and the start of the error's text.
        fate: of an ``info``, where something later proved it (chaos/checker/inference/resolve.py).
        timeout_ms: the request's timeout, for an ``info``; 0 if it was not recorded.
    """

    index: int
    end: int
    process: str
    op: str
    outcome: Outcome
    begin_ns: int
    end_ns: int
    closed_ns: int
    request: Any
    reply: Any = None
    error: str = ""
    fate: Fate = ""
    timeout_ms: int = 0
    message: str = ""

    @property
    def ok(self) -> bool:
        """It happened."""
        return self.outcome == "ok"

    @property
    def may_have_happened(self) -> bool:
        """It happened, or its outcome is unknown and nothing proved that it did not."""
        return self.outcome != "fail" and self.fate != "absent"


class Note(msgspec.Struct, gc=False):
    """An event that is not an operation."""

    index: int
    time_ns: int
    process: str
    op: str
    value: Any


class History(msgspec.Struct):
    """What was read.

    Attributes:
        problems: what makes it less than a whole history, in words; a verdict on it is UNKNOWN
            at best.
    """

    ops: list[Op]
    notes: list[Note]
    problems: list[str]
    events: int = 0
    end_ns: int = 0

    @property
    def run(self) -> RunNote:
        """What the run said of itself."""
        return next((note.value for note in self.notes if note.op == "run"), RunNote())


class _Item(Value):
    """One result of a batch."""

    type: Outcome
    reply: msgspec.Raw = _NOTHING
    error: str = ""
    message: str = ""


class _BatchRequest(Value):
    items: list[msgspec.Raw]


class _BatchReply(Value):
    items: list[_Item]


_EVENT = msgspec.json.Decoder(HistoryEvent)
_FAILED = msgspec.json.Decoder(Failed)
_BATCH_REQUEST = msgspec.json.Decoder(_BatchRequest)
_BATCH_REPLY = msgspec.json.Decoder(_BatchReply)
_REQUEST = {name: msgspec.json.Decoder(pair[0]) for name, pair in OPERATIONS.items()}
_REPLY = {name: msgspec.json.Decoder(pair[1]) for name, pair in OPERATIONS.items()}
_NOTE = {name: msgspec.json.Decoder(kind) for name, kind in NOTES.items()}
_OF_A_TASK = {name for name, pair in OPERATIONS.items() if "id" in pair[0].__struct_fields__}
_WITH_TOKEN = {name for name, pair in OPERATIONS.items() if "token" in pair[0].__struct_fields__}


def decoded_lines(
    path: Path, decoder: msgspec.json.Decoder[T], problems: list[str]
) -> Iterator[tuple[int, T]]:
    """Number and value of each line that is not blank.

    Args:
        problems: gets one more where the last line was cut off.

    Raises:
        BadHistoryError: the file cannot be read, or a line that is whole is not such a value.
    """
    decode = decoder.decode
    try:
        with path.open("rb") as file:
            for number, line in enumerate(file, 1):
                try:
                    value = decode(line)
                except msgspec.DecodeError as error:
                    if not line.strip():
                        continue
                    if not line.endswith(b"\n"):
                        problems.append(
                            f"{path.name} line {number}: the last line is cut off; what followed "
                            f"is unknown"
                        )
                        return
                    raise BadHistoryError(f"{path.name} line {number}: {error}") from None
                yield number, value
    except OSError as error:
        raise BadHistoryError(f"{path}: {error.strerror}") from None


def read_history(path: Path) -> History:
    """Reads a history line by line and pairs invocations with completions.

    Raises:
        BadHistoryError: a line that is not an event, or does not follow from those before it.
    """
    history = History([], [], [])
    open_ops: dict[str, Op | list[Op]] = {}
    for number, event in decoded_lines(path, _EVENT, history.problems):
        history.events += 1
        history.end_ns = max(history.end_ns, event.time_ns)
        try:
            if event.type == "invoke":
                _begin(history, open_ops, event)
            elif event.op in _NOTE:
                history.notes.append(_note(event))
            else:
                _complete(open_ops, event)
        except (msgspec.DecodeError, BadHistoryError) as error:
            raise BadHistoryError(f"{path.name} line {number}: {error}") from None
    # What was never completed stays as it began: info, to the end of time.
    if not history.ops:
        history.problems.append(f"{path.name}: no operation is in it")
    for op in history.ops if history.run.old_release else ():
        _allow_for_old_release(op)
    return history


def _allow_for_old_release(op: Op) -> None:
    """Weaken a reply to what it means if scripts of 0.10.0 may run before or after it."""
    if (op.op == "cancel" and op.error in MARKING) or getattr(op.reply, "running", False):
        # The task may be cancelled at any later time, or never.
        op.outcome, op.error, op.reply, op.end_ns = "info", CUT_OFF, None, FOREVER_NS
    elif op.op == "enqueue" and op.ok and not (op.request.replaces or op.reply.created):
        op.reply.store_ms = 0  # as if the library had made this success of a conflict


def _note(event: HistoryEvent) -> Note:
    value = _NOTE[event.op].decode(event.reply)
    return Note(event.index, event.time_ns, event.process, event.op, value)


def _complete(open_ops: dict[str, Op | list[Op]], event: HistoryEvent) -> None:
    """The end of what a process had begun."""
    begun = open_ops.pop(event.process, None)
    if isinstance(begun, Op) and begun.op == event.op:
        if event.type == "ok":
            _end(begun, event, "ok", _REPLY[begun.op].decode(event.reply), "")
        else:
            failed = _FAILED.decode(event.reply)
            _end(begun, event, event.type, None, failed.error)
            begun.message = failed.message
        return
    if isinstance(begun, list) and (not begun or begun[0].op + "_batch" == event.op):
        _end_batch(begun, event)
        return
    raise BadHistoryError(f"process {event.process} ends {event.op}, which it did not begin")


def _begin(history: History, open_ops: dict[str, Op | list[Op]], event: HistoryEvent) -> None:
    """The operation, or each one of a batch, that a process begins."""
    process = sys.intern(event.process)
    if process in open_ops:
        raise BadHistoryError(f"process {process} begins {event.op} before it ended the last")
    name = event.op
    if name in _REQUEST:
        op = _open(event, process, sys.intern(name), _REQUEST[name].decode(event.request))
        open_ops[process] = op
        history.ops.append(op)
        return
    single = sys.intern(name.removesuffix("_batch"))
    if single == name or single not in BATCHES:
        raise BadHistoryError(f"there is no operation {name!r}")
    decode = _REQUEST[single].decode
    ops = [
        _open(event, process, single, decode(item))
        for item in _BATCH_REQUEST.decode(event.request).items
    ]
    open_ops[process] = ops
    history.ops += ops


def _open(event: HistoryEvent, process: str, name: str, request: Any) -> Op:
    # A task is named by each operation on it: one copy of the name is enough.
    if name == "retrieve":
        request.topics = [sys.intern(topic) for topic in request.topics]
    else:
        request.topic = sys.intern(request.topic)
        if name in _OF_A_TASK:
            request.id = sys.intern(request.id)
            if name in _WITH_TOKEN:
                request.token = sys.intern(request.token)
    return Op(
        event.index, -1, process, name, "info", event.time_ns, FOREVER_NS, FOREVER_NS, request
    )


def _end(op: Op, event: HistoryEvent, outcome: Type, reply: Any, error: str) -> None:
    if event.time_ns < op.begin_ns:
        raise BadHistoryError(f"process {op.process} ends {op.op} before it began")
    assert outcome != "invoke"
    op.outcome = outcome
    op.end = event.index
    op.closed_ns = event.time_ns
    op.reply = reply
    if error:
        op.error = sys.intern(error)
    if outcome != "info":
        op.end_ns = event.time_ns
    else:
        op.timeout_ms = event.timeout_ms
    if isinstance(reply, Stamp):
        reply.lineage = sys.intern(reply.lineage)
    elif op.op == "retrieve" and reply is not None:
        for lease in reply.leases:
            lease.lineage = sys.intern(lease.lineage)
            lease.topic = sys.intern(lease.topic)
            lease.id = sys.intern(lease.id)
            lease.token = sys.intern(lease.token)


def _end_batch(ops: list[Op], event: HistoryEvent) -> None:
    if event.type != "ok":
        failed = _FAILED.decode(event.reply)
        for op in ops:
            _end(op, event, event.type, None, failed.error)
            op.message = failed.message
        return
    results = _BATCH_REPLY.decode(event.reply).items
    if len(results) != len(ops):
        raise BadHistoryError(f"{len(results)} results for a batch of {len(ops)}")
    for op, result in zip(ops, results, strict=True):
        reply = _REPLY[op.op].decode(result.reply) if result.type == "ok" else None
        _end(op, event, result.type, reply, result.error)
        op.message = result.message


__all__ = [
    "FOREVER_NS",
    "BadHistoryError",
    "History",
    "HistoryEvent",
    "Note",
    "Op",
    "decoded_lines",
    "read_history",
]
