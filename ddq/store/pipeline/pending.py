"""Requests that wait for the store, and replies that wait for their confirmation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ddq.entropy import Clock
from ddq.errors import DdqError, WriteOutcomeUnknown
from ddq.store.connection import Reply
from ddq.store.schema.errors import NotHereError
from ddq.store.schema.scripts import Script

NUMBER_BYTES = 8


class AtSend:
    """An argument whose value is computed when its script is sent.

    A request may wait in the queue, and a clock reading from before that wait would look like clock
    skew to the script.
    """

    def value(self) -> int | str:
        """Return the argument for this send."""
        raise NotImplementedError


Argument = str | bytes | int | AtSend


@dataclass(slots=True)
class Committed:
    """A script's reply, and the number of replicas that had confirmed it."""

    reply: Reply
    replicas_acked: int


@dataclass(eq=False, slots=True)
class PendingRequest:
    """A script call that has not completed yet, and the future that its caller awaits.

    Attributes:
        deadline_s: the deadline in event loop time.
        size_bytes: the size of the arguments, plus the size of the reply while that is unconfirmed.
        sent: whether the store may have run the script.
        held_from_s: the event loop time at which the reply arrived unconfirmed; otherwise None.
    """

    script: Script
    keys: Sequence[str]
    args: Sequence[Argument]
    deadline_s: float
    future: asyncio.Future[Committed]
    size_bytes: int
    sent: bool = False
    held_from_s: float | None = None

    def answer(self, committed: Committed) -> None:
        """Give the caller its reply, if it still waits."""
        if not self.future.done():
            self.future.set_result(committed)

    def fail(self, error: DdqError | NotHereError) -> None:
        """Give the caller an error, if it still waits."""
        if not self.future.done():
            self.future.set_exception(error)


class UnconfirmedReplies(list[tuple[PendingRequest, Reply]]):
    """Holds script replies until a barrier (WAIT and ROLE) confirms that their writes replicated.

    Args:
        on_held: called when a reply that had to wait is released, with the seconds that it waited.
    """

    def __init__(self, on_held: Callable[[float], None] = lambda _: None) -> None:
        self._on_held = on_held

    def drop_abandoned(self) -> None:
        """Drop the replies whose callers have stopped waiting."""
        self[:] = [each for each in self if not each[0].future.done()]

    def release(self, replicas_acked: int, now_s: float) -> None:
        """Deliver all held replies: a barrier covers every earlier write of its connection."""
        for request, reply in self:
            if request.held_from_s is not None:
                self._on_held(now_s - request.held_from_s)
            request.answer(Committed(reply, replicas_acked))
        self.clear()

    def fail(self, reason: str) -> None:
        """Fail all requests with an unknown outcome."""
        for request, _ in self:
            request.fail(WriteOutcomeUnknown(f"the write was not confirmed: {reason}"))
        self.clear()


def sent_arguments(args: Sequence[Argument]) -> list[str | bytes | int]:
    """Return the arguments with each AtSend replaced by its current value."""
    return [arg.value() if isinstance(arg, AtSend) else arg for arg in args]


def size_bytes(value: object) -> int:
    """Estimate the memory that arguments or a reply take."""
    if isinstance(value, bytes | str):
        return len(value)
    return sum(map(size_bytes, value)) if isinstance(value, list | tuple) else NUMBER_BYTES


@dataclass(slots=True)
class SendTime(AtSend):
    """This process's time at the send, in Unix ms, for the script's check of the clocks."""

    clock: Clock
    sent_ms: int = 0

    def value(self) -> int:
        """Return the current time, and remember it for ``explains``."""
        self.sent_ms = self.clock.now_ms()
        return self.sent_ms

    def explains(self, store_ms: int, skew_ms: int) -> bool:
        """Return whether a delay, rather than clock skew, explains why the store's time was ahead.

        The script ran between the send and now. A store time in that interval, give or take the
        allowed skew, does not prove that the store's clock is wrong.

        Args:
            store_ms: the store's time when the script rejected the call.
            skew_ms: the allowed difference between the two clocks.
        """
        return self.sent_ms + skew_ms < store_ms <= self.clock.now_ms() + skew_ms


@dataclass(slots=True)
class NotAfter(AtSend):
    """The time after which the script rejects the request, in Unix ms; 0 means no limit.

    The time was checked against this process's clock when the request arrived. If the clock is set
    back before the send, the request could stay valid for longer than the store remembers requests,
    and a late retry would take effect twice. So the limit is applied again at the send.

    Attributes:
        not_after_ms: the time given in the request, or derived from its deadline; 0 for no limit.
        ahead_max_ms: how far that time may be ahead of this process's clock.
    """

    clock: Clock
    not_after_ms: int
    ahead_max_ms: int

    def value(self) -> int:
        """Return ``not_after_ms``, capped at ``ahead_max_ms`` from now."""
        if self.not_after_ms == 0:
            return 0
        return min(self.not_after_ms, self.clock.now_ms() + self.ahead_max_ms)
