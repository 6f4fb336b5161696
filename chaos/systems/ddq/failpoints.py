"""``ddq`` with points at which it can be made to die: the file of them, and the arguments of ddq.

Around each send of a script to the store there are four points. A process that is killed from
outside is hit in one of them by chance only. When the file names a point, the next send that gets
there ends the process at once, as SIGKILL does, and the file is removed.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from enum import StrEnum
from pathlib import Path
from typing import NoReturn
from unittest import mock

from ddq.cli import main
from ddq.store.connection import Command, Exchange, RedisConnection, Reply


class Failpoint(StrEnum):
    """A moment of a send."""

    BEFORE_SEND = "before-send"
    AFTER_SEND = "after-send"
    AFTER_FIRST_REPLY = "after-first-reply"
    AFTER_REPLIES = "after-replies"


_SCRIPTS = frozenset({"EVALSHA", "EVAL"})
_send = RedisConnection.send
_exchange = Exchange.send
_take = Exchange.take


def die(failpoint: Failpoint) -> NoReturn:
    """Ends this process, and says so in its log only."""
    print(f"FAILPOINT {failpoint}", file=sys.stderr, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
    # The first process of a container cannot be killed from inside of it.
    os._exit(128 + signal.SIGKILL)


def failing(file: Path) -> AbstractContextManager[object]:
    """Connections that look at the file before each send of a script."""

    async def send(
        self: RedisConnection, commands: Sequence[Command], timeout_s: float
    ) -> list[Reply]:
        failpoint = _named(file) if any(command[0] in _SCRIPTS for command in commands) else None
        if failpoint is None:
            return await _send(self, commands, timeout_s)
        if failpoint is Failpoint.BEFORE_SEND:
            die(failpoint)
        with _dying(failpoint):
            await _send(self, commands, timeout_s)
        die(failpoint)

    return mock.patch.object(RedisConnection, "send", send)


def _dying(failpoint: Failpoint) -> AbstractContextManager[object]:
    """Exchanges of which the next one ends at a point that is inside of it."""
    if failpoint is Failpoint.AFTER_SEND:
        return mock.patch.object(Exchange, "send", _die_after_send)
    if failpoint is Failpoint.AFTER_FIRST_REPLY:
        return mock.patch.object(Exchange, "take", _die_after_first_reply)
    return nullcontext()


async def _die_after_send(
    self: Exchange, commands: Sequence[Command], timeout_s: float
) -> list[Reply]:
    # Its first step writes the commands.
    sending = asyncio.create_task(_exchange(self, commands, timeout_s))
    await asyncio.sleep(0)
    sending.cancel()
    die(Failpoint.AFTER_SEND)


def _die_after_first_reply(self: Exchange, reply: Reply) -> None:
    _take(self, reply)
    die(Failpoint.AFTER_FIRST_REPLY)


def _named(file: Path) -> Failpoint | None:
    try:
        text = file.read_text()
        file.unlink()
    except FileNotFoundError:
        return None
    return Failpoint(text)


if __name__ == "__main__":
    with failing(Path(sys.argv[1])):
        sys.exit(main(sys.argv[2:]))
