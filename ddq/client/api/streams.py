"""The method that streams leases, and one StreamRetrieve over gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

import grpc
import grpc.aio

from ddq.client.api.leases import LeaseCalls
from ddq.client.api.tasks import TaskCalls
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import check_spans
from ddq.client.rpc.status import (
    AttemptFailedError,
    Route,
    failure_of_rpc_error,
    transport_failure,
    unreadable_reply,
)
from ddq.client.stream.lease_stream import POLL_S, STREAM_MAX_BYTES, LeaseStream
from ddq.client.stream.subscription import StreamCall
from ddq.config import LIMITS
from ddq.errors import DdqError
from ddq.v1 import delay_queue_service_pb2 as pb


class StreamCalls(TaskCalls, LeaseCalls):
    """Leases that arrive as tasks become ready."""

    def stream_retrieve(
        self,
        topics: str | Sequence[str],
        *,
        lease: timedelta | None = None,
        max_bytes: int = STREAM_MAX_BYTES,
        poll: timedelta = timedelta(seconds=POLL_S),
        on_change: Callable[[], None] | None = None,
    ) -> LeaseStream:
        """Return a LeaseStream, which receives leased tasks as they become due.

        No task is leased until you call the stream's ``add_credit``.

        Args:
            topics: one topic, or up to 16.
            lease: the lease duration. Defaults to the topic's ``default_lease_duration``.
            max_bytes: the maximum size of the payloads and headers in flight, up to 64 MiB.
            poll: how long each Retrieve call waits if a proxy does not route StreamRetrieve, up to
                60 s.
            on_change: called in the client's event loop when leases arrive or the stream closes.

        Raises:
            InvalidArgument: ``max_bytes`` is out of range. Errors from the server are raised when
                you read the stream.
        """
        check_spans({"poll": poll})
        if not 0 < max_bytes <= LIMITS.stream_credit_max_bytes:
            most = LIMITS.stream_credit_max_bytes
            raise convert.refused("max_bytes", f"is {max_bytes}; give 1 to {most}")
        return LeaseStream(
            self,
            convert.topic_names(topics),
            self._new_id,
            lease=lease,
            max_bytes=max_bytes,
            poll=poll,
            on_change=on_change or (lambda: None),
            worker_id=self.worker_id,
            recover=partial(TaskCalls.retrieve, self, is_retry=True),
        )

    async def open_stream(self) -> StreamCall:
        """Open a raw StreamRetrieve call. Most programs should use ``stream_retrieve`` instead.

        Raises:
            NotConnected: the client cannot connect to the server.
            RuntimeError: the client is closed.
        """
        timeout_s = self._span_s(None)
        try:
            await self._connection.ready(timeout_s)
        except AttemptFailedError as attempt:
            raise attempt.failure.error from None
        connection, metadata = self._connection, self._metadata()
        call = connection.open_stream("StreamRetrieve", metadata)
        renew = partial(connection.renew, connection.credentials, metadata)
        note = partial(connection.note_errors, connection.moves_count)
        return RpcStreamCall(call, renew, self._route, note)


class RpcStreamCall:
    """One StreamRetrieve over gRPC; see StreamCall.

    Args:
        renew: returns whether new credentials may fix an error.
        route: the route of the client that made the call.
        on_error: gets the error that ends the call.
    """

    def __init__(
        self,
        call: Any,
        renew: Callable[[DdqError], bool],
        route: Route,
        on_error: Callable[[DdqError], None],
    ) -> None:
        self._on_error = on_error
        self._route = route
        self._renew = renew
        self._call = call

    async def has_begun(self) -> bool:
        """Wait until the server accepts or ends the call; return whether it accepted."""
        try:
            await self._call.initial_metadata()
        except asyncio.CancelledError:
            _pass_on_own_cancellation()
        return not self._call.done()

    async def write(self, message: pb.StreamRetrieveRequest) -> None:
        """Send a message."""
        try:
            await self._call.write(message)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            # The call has ended, and read() reports why.
            pass
        except asyncio.CancelledError:
            _pass_on_own_cancellation()

    async def read(self) -> pb.StreamRetrieveResponse | None:
        """Return the next reply, or None at the end."""
        try:
            reply = await self._call.read()
        except grpc.aio.AioRpcError as error:
            failure = failure_of_rpc_error(error)
            self._on_error(failure.error)
            if failure.from_proxy or self._renew(failure.error):
                why = f"the stream has to be reopened: {failure.error.message}"
                failure = transport_failure(grpc.StatusCode.UNAVAILABLE, why)
            raise self._route.classify(failure).error from error
        except asyncio.CancelledError:
            _pass_on_own_cancellation()
            failure = transport_failure(grpc.StatusCode.CANCELLED, "the call was cancelled")
            raise failure.error from None
        if reply is None:
            # gRPC could not parse it. As a normal end, this would leave its leases unrecovered.
            raise unreadable_reply().error
        self._route.has_worked = True
        return reply if isinstance(reply, pb.StreamRetrieveResponse) else None

    async def close_requests(self) -> None:
        """Close the call gracefully."""
        try:
            await self._call.done_writing()
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            pass
        except asyncio.CancelledError:
            _pass_on_own_cancellation()

    def cancel(self) -> None:
        """End the call at once."""
        self._call.cancel()


def _pass_on_own_cancellation() -> None:
    """Re-raise if this task was cancelled; a cancelled gRPC call looks the same."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError
