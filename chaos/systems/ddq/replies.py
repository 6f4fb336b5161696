"""Runs ddq so that it can lose replies: ``KIND ARGUMENTS`` of ddq, or ``KIND -m MODULE ...``.

While the file ``KIND.lose`` exists, a seeded share of the replies of scripts and RPCs is dropped
after they took effect. Each type of request loses at most one reply in ``GAP_S``, so that a rare
request is hit as often as a frequent one. A server's connection to the store also breaks now and
then, while replies on it wait for their confirmation by the replicas, and the server gets requests
that have expired or are duplicates (late_requests.py).

The file's ``reset_share`` is independent of those losses: that share of all replies of the store
breaks its connection, without a gap.

The process appends each lost reply, and each lease that it sends, to ``replies.jsonl``; see
chaos/history/replies.py. Both files are in its working directory.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import runpy
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from ddq.base.first_process import exit_on_sigterm

if __name__ == "__main__":
    # As the ddq command does, before the slow imports.
    exit_on_sigterm()

from unittest import mock

import grpc
from google.protobuf.message import Message

from chaos.systems.ddq import late_requests
from ddq.cli import main
from ddq.errors import WriteOutcomeUnknown
from ddq.server.status import HandlerFailedError
from ddq.server.transport.handler import RpcHandler
from ddq.store.connection import Command, RedisConnection, Reply, ReplyLostError
from ddq.store.pipeline.group_commit import size_bytes
from ddq.store.pipeline.sending import Committed, PendingRequest

GAP_S = 3.0
UNCONFIRMED_S = 0.2
"""How long WAIT reports no replica before a connection breaks, so that several replies pile up."""
_READ_PERIOD_S = 0.1
_ALL_REPLICAS_COUNT = 2

Write = Callable[[Any], Awaitable[None]]
_answer = PendingRequest.answer
_run = RpcHandler.handle
_send = RedisConnection.send


class _FinalError(HandlerFailedError):
    """An unknown outcome that clients do not retry; see "Errors" in docs/API.md."""

    code = grpc.StatusCode.RESOURCE_EXHAUSTED


class Losses:
    """Decides which replies are lost, and writes the log.

    Args:
        control: a JSON file with ``share`` and ``seed``; no reply is lost while it is missing.
    """

    def __init__(self, control: Path, log: Path) -> None:
        self._control = control
        self._log = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        self._read_s = float("-inf")
        self._share = 0.0
        self._reset_share = 0.0
        self._rng = random.Random()
        self._lost_s: dict[object, float] = {}

    @property
    def is_on(self) -> bool:
        """Return whether replies of scripts and RPCs are being lost."""
        self._read_control()
        return self._share > 0

    def _read_control(self) -> None:
        if (now_s := time.monotonic()) >= self._read_s + _READ_PERIOD_S:
            self._read_s = now_s
            try:
                settings = json.loads(self._control.read_bytes())
            except FileNotFoundError:
                settings = {"share": 0.0}
            if "seed" in settings and not (self._share or self._reset_share):
                self._rng.seed(settings["seed"])
            self._share = settings["share"]
            self._reset_share = settings.get("reset_share", 0.0)

    def resets(self) -> bool:
        """Return whether a reply of the store breaks its connection, and log the reset if so."""
        self._read_control()
        if not self._reset_share or self._rng.random() >= self._reset_share:
            return False
        self._write(type="lost", at_ms=time.time_ns() // 1_000_000, name="reset")
        return True

    def strikes(self, key: object) -> bool:
        """Return whether the fault hits now; for each key, at most once in ``GAP_S``."""
        is_recent = time.monotonic() < self._lost_s.get(key, float("-inf")) + GAP_S
        if is_recent or not self.is_on or self._rng.random() >= self._share:
            return False
        self._lost_s[key] = time.monotonic()
        return True

    def loses(self, name: str, request: Any = None, shape: int = 0) -> bool:
        """Return whether to drop the reply of a script or an RPC, and log it if so.

        Args:
            shape: distinguishes replies of one script, such as those with and without tasks.
        """
        if not self.is_on:
            return False
        fields = list(_fields(request)) if request is not None else []
        # Requests with different options take different paths, so each counts as its own type.
        if not self.strikes((name, shape, frozenset(field for field, _ in fields))):
            return False
        ids = [value for field, value in fields if field == "id"]
        self._write(type="lost", at_ms=time.time_ns() // 1_000_000, name=name, ids=ids)
        return True

    def note_leases(self, reply: Any) -> None:
        """Log the leases of a reply that is about to be sent."""
        for lease in reply.tasks:
            task = lease.task
            self._write(type="sent", topic=task.topic, id=task.id, revision=task.revision)

    def _write(self, **line: object) -> None:
        # One unbuffered write, which neither SIGKILL nor another process can split.
        os.write(self._log, json.dumps(line).encode() + b"\n")


def _fields(message: Any) -> Iterator[tuple[str, object]]:
    """Yield the fields that are set, at any depth. The name of an enum field includes its value."""
    for field, value in message.ListFields():
        yield (f"{field.name}={value}" if field.enum_type else field.name), value
        for part in value if field.is_repeated else [value]:
            if isinstance(part, Message):
                yield from _fields(part)


@contextmanager
def breaking_connections(losses: Losses) -> Iterator[None]:
    """Hide the confirmation of some replicated writes, and then break their connection.

    A real break rarely finds a reply that waits for its confirmation and whose write survives.
    A reply that ``losses.resets`` selects breaks its connection at once.
    """
    breaks_s: dict[RedisConnection, float] = {}

    async def send(
        connection: RedisConnection, commands: Sequence[Command], timeout_s: float
    ) -> list[Reply]:
        replies = await _send(connection, commands, timeout_s)
        if losses.resets():
            await connection.close()
            raise ReplyLostError("the harness reset the connection")
        # A pipeline with a barrier ends with WAIT and ROLE.
        if [command[0] for command in commands[-2:]] != ["WAIT", "ROLE"]:
            return replies
        if connection not in breaks_s:
            # Break only while the store is healthy: with a host down, a break stops QUORUM for
            # longer than this fault excuses.
            if replies[-2] != _ALL_REPLICAS_COUNT or not losses.loses("WAIT"):
                return replies
            breaks_s[connection] = time.monotonic() + UNCONFIRMED_S
        if time.monotonic() < breaks_s[connection]:
            return [*replies[:-2], 0, replies[-1]]
        del breaks_s[connection]
        await connection.close()
        raise ReplyLostError("the harness broke the connection")

    with mock.patch.object(RedisConnection, "send", send):
        yield


@contextmanager
def losing(losses: Losses) -> Iterator[None]:
    """Pass the replies of all scripts and RPCs of this process through ``losses``."""
    late = late_requests.LateRequests()

    def answer(request: PendingRequest, committed: Committed) -> None:
        shape = size_bytes(committed.reply).bit_length() if losses.is_on else 0
        if not request.future.done() and losses.loses(request.script.name, shape=shape):
            request.fail(WriteOutcomeUnknown("the harness dropped the store's reply"))
        else:
            _answer(request, committed)

    async def run(
        handler: RpcHandler,
        request: Any,
        remaining_s: float | None,
        metadata: Callable[[], Any] | None = None,
        write: Write | None = None,
    ) -> Any:
        name = handler._name  # noqa: SLF001 - ddq's own class
        serve = partial(_run, handler, request, remaining_s, metadata)
        if write is not None:
            return await _stream(losses, serve, write)
        late.observe(name, request)
        if name in late_requests.EXPIRED_RPCS and losses.strikes(("late", name)):
            expired = _run(handler, late.expired_copy(name, request), remaining_s)
            serve = partial(_serve_with, serve, expired)
        try:
            reply = await serve()
        except WriteOutcomeUnknown:
            # A retry would fetch the leases. Without one, the server has to withdraw them.
            if name == "Retrieve" and "/" not in request.request_id and losses.loses("retry"):
                raise _FinalError from None
            raise
        if name in late_requests.DUPLICATED_RPCS and request.request_id and losses.is_on:
            late.duplicate(partial(_run, handler, request, remaining_s))
        if name == "Retrieve":
            if not reply.tasks:
                return reply
            losses.note_leases(reply)
        if losses.loses(name, request):
            # INTERNAL without details, which tells a client as little as a broken connection.
            raise HandlerFailedError
        return reply

    with (
        mock.patch.object(PendingRequest, "answer", answer),
        mock.patch.object(RpcHandler, "handle", run),
        breaking_connections(losses),
    ):
        yield


async def _serve_with(serve: Callable[[], Awaitable[Any]], other: Awaitable[Any]) -> Any:
    """Serve a request together with another one, whose outcome nobody learns."""
    outcome: Any = (await asyncio.gather(serve(), other, return_exceptions=True))[0]
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


async def _stream(losses: Losses, serve: Callable[[Write], Awaitable[Any]], write: Write) -> Any:
    """Serve a StreamRetrieve. A lost reply ends the stream, as a broken connection would."""
    is_lost = False

    async def write_or_lose(reply: Any) -> None:
        nonlocal is_lost
        losses.note_leases(reply)
        if reply.tasks and losses.loses("StreamRetrieve"):
            is_lost = True
            # After any other exception the server would know that the reply was not sent.
            raise asyncio.CancelledError
        await write(reply)

    try:
        return await serve(write_or_lose)
    except asyncio.CancelledError:
        if is_lost:
            raise HandlerFailedError from None
        raise


if __name__ == "__main__":
    with losing(Losses(Path(f"{sys.argv[1]}.lose"), Path("replies.jsonl"))):
        if sys.argv[2:3] != ["-m"]:
            sys.exit(main(sys.argv[2:]))
        del sys.argv[:3]
        runpy.run_module(sys.argv[0], run_name="__main__")
