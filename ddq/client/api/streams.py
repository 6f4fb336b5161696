"""The methods that stream leases."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial

from ddq.client.api.leases import LeaseCalls
from ddq.client.api.tasks import TaskCalls
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import check_spans
from ddq.client.rpc.status import (
    AttemptFailedError,
)
from ddq.client.stream.lease_stream import POLL_S, STREAM_MAX_BYTES, LeaseStream
from ddq.client.stream.subscription import StreamCall
from ddq.config import LIMITS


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
        return self._connection.open_retrieve(self._route, self._metadata())
