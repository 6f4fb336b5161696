"""Graceful shutdown, with one call of gRPC's ``stop`` at a time, which is never interrupted.

``grpc.aio.Server.stop`` frees the server at its end. Another ``stop`` that still waits, and whose
time runs out in the same moment, cancels the calls of the freed server, and the process ends in
SIGSEGV. A ``stop`` that is cancelled while it waits for its last calls leaves a server behind that
no later ``stop`` can free. So a drain is not shortened by a second ``stop``: the calls that keep
the first one waiting are ended instead.

``stop`` also cancels the calls that have arrived and have not been handed to a handler yet. gRPC
hands over one at a time, so a busy server always has some. While replies are kept back, clients
that wait for them send nothing new, and the calls that have arrived reach their handlers; then the
server stops, and the replies go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import grpc.aio

from ddq.server.overload.admission import Admission
from ddq.server.transport.dispatch import Multiplexer
from ddq.server.transport.handler import RunningCalls

T = TypeVar("T")

SETTLE_MAX_S = 1.0
"""Longest time for which replies are kept back: a server that lacks CPU time needs it."""

LINGER_S = 0.5
"""Time that a reply has to reach its client after the last handler has returned."""


async def drain(
    server: grpc.aio.Server,
    admission: Admission,
    running: RunningCalls,
    multiplexer: Multiplexer,
    drain_s: float,
    *,
    leave: Callable[[], None] = lambda: None,
) -> None:
    """Stop accepting calls, and give those in flight ``drain_s`` to finish.

    If this is cancelled, all calls are ended at once. It returns when the server has stopped, also
    then.

    Args:
        admission: knows which calls have arrived.
        running: the calls that are waited for.
        multiplexer: asks its clients to close their streams.
        drain_s: in seconds.
        leave: is called first; it leaves a port that other processes share.
    """
    leave()
    running.hold()
    stopping = asyncio.create_task(
        _stop(server, admission, running, multiplexer, drain_s), name="ddq drain"
    )
    try:
        await _idle(running, stopping)
        # Health and reflection streams never finish by themselves.
        running.cancel(streams_only=True)
        await asyncio.wait({stopping})
    except asyncio.CancelledError:
        running.cancel()
        raise
    finally:
        await uninterrupted(stopping)


async def _idle(running: RunningCalls, stopping: asyncio.Task[None]) -> None:
    """Wait until no call has run for LINGER_S, or the server has stopped.

    A stream may bring calls until its client has read that the server stops. The time is also for
    the last replies, and the last status of health, which are on their way.
    """
    begun_count = -1
    while running.begun_count != begun_count and not stopping.done():
        idle = asyncio.create_task(running.end(), name="ddq running calls")
        try:
            await asyncio.wait({stopping, idle}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            idle.cancel()
        begun_count = running.begun_count
        await asyncio.wait({stopping}, timeout=LINGER_S)


async def _stop(
    server: grpc.aio.Server,
    admission: Admission,
    running: RunningCalls,
    multiplexer: Multiplexer,
    drain_s: float,
) -> None:
    loop = asyncio.get_running_loop()
    ends_s = loop.time() + drain_s
    await admission.settle(min(SETTLE_MAX_S, drain_s))
    left_s = max(0.0, ends_s - loop.time())
    stopping = asyncio.create_task(server.stop(left_s), name="ddq drain")
    # It has taken its first step then: what arrives from now on is refused before it is a call, and
    # clients send that elsewhere by themselves.
    await asyncio.sleep(0)
    running.release()
    # Not before: a client that is asked to leave sends its next call as one of its own.
    asking = asyncio.create_task(multiplexer.end(), name="ddq drain of streams")
    await stopping
    asking.cancel()


async def uninterrupted(work: asyncio.Task[T] | Coroutine[Any, Any, T]) -> T:
    """Wait until ``work`` is done, however often the wait is cancelled, and return its result.

    Raises:
        CancelledError: the wait was cancelled; ``work`` was not, and is done.
    """
    task = asyncio.ensure_future(work)
    interruption: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError as error:
            interruption = error
    if interruption is not None:
        raise interruption from task.exception()
    return task.result()
