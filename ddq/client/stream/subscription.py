"""One StreamRetrieve of a LeaseStream: its credit, its replies, and its end."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

from ddq import tracing
from ddq.base.entropy import Entropy
from ddq.base.spawning import start_soon
from ddq.client.codec.leases import leases_of_reply
from ddq.client.types import Lease
from ddq.config import LIMITS
from ddq.errors import DdqError
from ddq.v1 import delay_queue_service_pb2 as pb

log = logging.getLogger("ddq.client")

RENEW_S = 60.0
"""A call is replaced after at most this long, so that the client leaves a server that answers
pings but delivers nothing."""
NEXT_S = 5.0
"""The old call is closed when the next call is accepted, or after this long. An overloaded server
accepts new calls late, and the old call delivers tasks meanwhile."""
SILENT_S = 10.0
"""A call that has credit and gets no reply for this long is replaced early. Behind a proxy, nothing
else tells a hung server from an empty topic."""
PROMPT_S = 1.0
"""A silent call is replaced only if the next call is accepted this quickly. Otherwise the servers
may be overloaded, or a large reply may be filling a slow link."""
END_S = 5.0
"""A call that the client has half-closed is cancelled after this long."""


class StreamCall(Protocol):
    """A raw StreamRetrieve call, as returned by ``Client.open_stream``."""

    async def has_begun(self) -> bool:
        """Wait until the server accepts or ends the call; return whether it accepted."""

    async def write(self, message: pb.StreamRetrieveRequest) -> None:
        """Send a request. If the call has failed, ``read`` raises the error, not this method."""

    async def read(self) -> pb.StreamRetrieveResponse | None:
        """Read the next reply; return None after a graceful close.

        Raises:
            DdqError: the call has failed; replies may have been lost.
        """

    async def close_requests(self) -> None:
        """Ask the server to stop leasing, send what it has leased, and close the call."""

    def cancel(self) -> None:
        """Cancel the call immediately. ``read`` then raises."""


class Subscription:
    """Sends credit and reads leases on one StreamRetrieve call.

    Args:
        call: a new call, without any request yet.
        open_next: opens the replacement call; raises DdqError.
        max_bytes: the maximum size of the payloads and headers in flight.
        entropy: randomizes the time of the replacement.

    Attributes:
        open_credit: the tasks that the server may still lease.
        ends: the client has begun to close the call gracefully.
        has_hung: the server did not close the call in time after that.
        is_prefetch: the credit exceeds the reader's free slots.
        is_refused: the server leases no more, because the next task must not be prefetched.
    """

    def __init__(
        self,
        call: StreamCall,
        open_next: Callable[[], Awaitable[StreamCall]],
        max_bytes: int,
        entropy: Entropy,
    ) -> None:
        self._call = call
        self._open_next = open_next
        self._max_bytes = max_bytes
        self._entropy = entropy
        self._loop = asyncio.get_running_loop()
        self._credit = 0
        self._unread_bytes = 0
        self._owed_bytes = 0
        self._is_pinged = False
        self._sending: asyncio.Task[None] | None = None
        self._ending: asyncio.Task[None] | None = None
        self._renewing: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._active_s = self._renew_s = self._loop.time()
        self.open_credit = 0
        self.ends = self.has_hung = self.is_prefetch = self.is_refused = False
        self._next: StreamCall | None = None

    async def begin(self, subscription: pb.Subscription, credit: int) -> None:
        """Send the subscription, with the first credit."""
        self._credit = credit
        self.open_credit = min(credit, LIMITS.stream_credit_max_tasks)
        await self._call.write(
            pb.StreamRetrieveRequest(
                subscribe=subscription,
                add_credit_tasks=self.open_credit,
                add_credit_bytes=self._max_bytes,
                prefetch=self.is_prefetch,
            )
        )
        self._renew_later()

    async def read(self) -> list[Lease] | None:
        """Read the next reply; return None after a graceful close.

        Raises:
            DdqError: the call has failed; replies may have been lost.
        """
        reply = await self._call.read()
        if reply is None:
            return None
        self._active_s = self._loop.time()
        if reply.ping:
            self._is_pinged = True
            self._send_soon()
        if not reply.tasks:
            self.is_refused |= reply.prefetch_refused
            return []
        self.open_credit -= len(reply.tasks)
        leases, content_bytes = leases_of_reply(reply)
        self._unread_bytes += content_bytes
        if tracing.current is not None:
            tracing.current.receive(reply.tasks)
        return leases

    # Credit

    def want(self, credit: int) -> None:
        """Set the reader's total credit, and send it if that is worth a message."""
        self._credit = credit
        self._send_soon()

    def has_read(self) -> None:
        """Give back the byte credit for everything that has arrived."""
        self._owed_bytes, self._unread_bytes = self._owed_bytes + self._unread_bytes, 0
        self._send_soon()

    @property
    def _more_tasks(self) -> int:
        """Return the additional credit to send now."""
        more = min(self._credit, LIMITS.stream_credit_max_tasks) - self.open_credit
        # Small amounts would come back as small replies, each with a script of its own.
        return more if more > 0 and more >= self.open_credit else 0

    @property
    def _owes_message(self) -> bool:
        return self._is_pinged or self._owed_bytes >= max(1, self._max_bytes // 2)

    def _send_soon(self) -> None:
        if not self.ends and self._sending is None and (self._more_tasks or self._owes_message):
            self._sending = start_soon(self._send(), self._loop, name="ddq stream credit")

    async def _send(self) -> None:
        # Whatever is added in this turn of the loop is in the message.
        try:
            while not self.ends and ((more := self._more_tasks) or self._owes_message):
                self.open_credit += more
                self._is_pinged = False
                owed_bytes, self._owed_bytes = self._owed_bytes, 0
                await self._call.write(
                    pb.StreamRetrieveRequest(
                        add_credit_tasks=more,
                        add_credit_bytes=owed_bytes,
                        prefetch=self.is_prefetch,
                    )
                )
        finally:
            self._sending = None

    # Replacing and closing the call

    def take_next(self) -> StreamCall | None:
        """Hand over the replacement call, if the server has accepted it."""
        following, self._next = self._next, None
        return following

    def _renew_later(self) -> None:
        # Randomized, or the calls of many clients would be replaced together.
        share, now_s = 0.5 + self._entropy.random() / 2, self._loop.time()
        self._renew_s = now_s + RENEW_S * share
        self._check_at(now_s + SILENT_S * (0.5 + share))

    def _check_at(self, at_s: float) -> None:
        if not self.ends:
            is_early = at_s < self._renew_s
            self._timer = self._loop.call_at(min(at_s, self._renew_s), self._check, is_early)

    def _check(self, is_early: bool) -> None:
        """Renew the call if it is old or silent."""
        now_s = self._loop.time()
        silent_at_s = (self._active_s if self.open_credit > 0 else now_s) + SILENT_S
        if is_early and now_s < silent_at_s:
            self._check_at(max(silent_at_s, now_s + PROMPT_S))
        else:
            renewal = self._renew(is_early=is_early)
            self._renewing = start_soon(renewal, self._loop, name="ddq next stream")

    async def _renew(self, *, is_early: bool) -> None:
        """Open the next call, and end this call unless the next is rejected."""
        following: StreamCall | None = None
        try:
            async with asyncio.timeout(PROMPT_S if is_early else NEXT_S):
                following = await self._open_next()
                if not await following.has_begun():
                    self._renew_later()
                    return
            self._next, following = following, None
        except (DdqError, TimeoutError):
            # A silent call is kept and checked again. A call that has reached RENEW_S is closed.
            if is_early:
                self._check_at(self._loop.time() + SILENT_S / 4)
                return
        finally:
            if following is not None:
                following.cancel()
        self.end()

    def end(self) -> None:
        """Close gracefully within END_S; tasks already leased still arrive."""
        if self.ends:
            return
        self.ends = True
        self._ending = start_soon(self._close_requests(self._sending), self._loop)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(END_S, self._give_up)

    def _give_up(self) -> None:
        log.warning("the server does not respond on the stream of tasks; cancelling the stream")
        self.has_hung = True
        self._call.cancel()

    async def _close_requests(self, sending: asyncio.Task[None] | None) -> None:
        # gRPC allows only one write at a time.
        if sending is not None:
            await asyncio.wait({sending})
        await self._call.close_requests()

    def cancel(self) -> None:
        """Cancel this call, and the replacement call unless it was taken."""
        if self._timer is not None:
            self._timer.cancel()
        for task in (self._sending, self._ending, self._renewing):
            if task is not None:
                task.cancel()
        self._call.cancel()
        if self._next is not None:
            self._next.cancel()
