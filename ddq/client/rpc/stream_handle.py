"""Holds the only reference to a streaming gRPC call, so that a closing channel can free the call.

gRPC keeps a closed channel alive while any of its call objects exists, even a finished call. Such a
channel continues to reconnect, and its connectivity watch stays pending. When the call is finally
freed, gRPC reports to the watch's event loop, and logs "Event loop is closed" if that loop is gone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

import grpc.aio


def drop_frames(error: BaseException) -> None:
    """Remove the frames from an exception that a gRPC call raised; they refer to the call."""
    error.__traceback__ = error.__context__ = None


class StreamHandle:
    """Forwards to a bidirectional call, and acts as the finished call after ``release``."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._error: BaseException | None = None

    async def release(self) -> None:
        """End the call, keep its outcome, and free the call object."""
        self.cancel()
        try:
            # A finished call responds without waiting, so a cancellation here is the call's own.
            await self.read()
        except (grpc.aio.AioRpcError, asyncio.CancelledError) as error:
            self._error = error
        self._call = None

    def done(self) -> bool:
        """Return whether the call has ended."""
        return self._call is None or bool(self._call.done())

    def cancel(self) -> None:
        """End the call at once."""
        if self._call is not None:
            self._call.cancel()

    async def initial_metadata(self) -> None:
        """Wait until the server accepts or ends the call."""
        if self._call is not None:
            await _without_frames(self._call.initial_metadata())

    async def read(self) -> Any:
        """Return the next response or EOF, or raise the error that ended the call."""
        if self._call is not None:
            return await _without_frames(self._call.read())
        if self._error is not None:
            raise self._error
        return grpc.aio.EOF

    async def write(self, request: object) -> None:
        """Send a request. Raises InvalidStateError if the call has ended."""
        if self._call is None:
            raise asyncio.InvalidStateError("the call has ended")
        await _without_frames(self._call.write(request))

    async def done_writing(self) -> None:
        """Tell the server that no more requests follow."""
        if self._call is not None:
            await _without_frames(self._call.done_writing())


async def _without_frames(operation: Awaitable[Any]) -> Any:
    try:
        return await operation
    except (grpc.aio.AioRpcError, asyncio.CancelledError, asyncio.InvalidStateError) as error:
        drop_frames(error)
        raise
