"""The client's clocks, and its estimate of the store's time."""

from __future__ import annotations

import asyncio
import logging
import time
from datetime import timedelta
from typing import Any, Protocol

from ddq.base.durations import span_text
from ddq.config import Settings
from ddq.errors import DdqError, InvalidArgument, RequestExpired

log = logging.getLogger("ddq.client")

TOLERANCE_MS = Settings().max_clock_skew_ms
"""The client does not correct a clock that is off by no more than this."""

STORE_TIME = "store_time_ms"
SERVER_TIME = "server_time_ms"
"""The keys under which an error about ``not_after`` reports the time."""


class Timing(Protocol):
    """The client's source of time; tests substitute their own."""

    def wall_ms(self) -> int:
        """Return milliseconds since 1970."""

    def monotonic_s(self) -> float:
        """Return the time of a monotonic clock, in seconds."""

    async def sleep(self, delay_s: float) -> None:
        """Sleep for ``delay_s`` seconds."""


class SystemTiming:
    """The default Timing, which uses the operating system's clocks."""

    def wall_ms(self) -> int:
        """Return milliseconds since 1970."""
        return time.time_ns() // 1_000_000

    # freezegun does not replace the attributes of a class.
    _monotonic = staticmethod(time.monotonic)

    @staticmethod
    def monotonic_s(self: object = None) -> float:  # noqa: ARG004, PLW0211
        """Return seconds since some start. A subclass may pass itself, as to any method."""
        return SystemTiming._monotonic()

    async def sleep(self, delay_s: float) -> None:
        """Sleep for ``delay_s`` seconds."""
        await asyncio.sleep(delay_s)


class StoreTime:
    """Estimates the store's time as the local clock plus an offset.

    A request carries the time after which it must have no effect (``not_after``), and the store
    compares that with its own clock. A reply's store time lies between the sending of the request
    and the arrival of the reply. If this machine's clock disagrees, it is wrong.
    """

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self.offset_ms = 0

    def now_ms(self) -> int:
        """Return the store's estimated time in milliseconds since 1970."""
        return self._timing.wall_ms() + self.offset_ms

    def observe(self, store_ms: int, sent_s: float) -> bool:
        """Correct the offset from a reply that just arrived; return whether it changed.

        Args:
            sent_s: when the request was sent, in monotonic time.
        """
        read_ms = self._timing.wall_ms()
        # By the monotonic clock, because the wall clock may have been set in between.
        sent_ms = read_ms - round((self._timing.monotonic_s() - sent_s) * 1_000)
        least_ms, most_ms = store_ms - read_ms, store_ms - sent_ms
        if least_ms - TOLERANCE_MS <= self.offset_ms <= most_ms + TOLERANCE_MS:
            return False
        right = least_ms - TOLERANCE_MS <= 0 <= most_ms + TOLERANCE_MS
        self.offset_ms = 0 if right else min(max(self.offset_ms, least_ms), most_ms)
        off = timedelta(milliseconds=abs(self.offset_ms))
        if right:
            log.warning(
                "this machine's clock agrees with the store's again; the client no longer "
                "corrects its request deadlines"
            )
        else:
            log.warning(
                "this machine's clock is %(offset)s %(direction)s the store's. The client "
                "corrects its request deadlines, but due times that you compute from this clock "
                "are off by that much; synchronize the clock",
                {
                    "offset": span_text(off),
                    "direction": "behind" if self.offset_ms > 0 else "ahead of",
                },
            )
        return True

    def learn_from(self, error: DdqError, sent_s: float) -> bool:
        """Observe the time in an error that rejects ``not_after``; return whether it is one."""
        if isinstance(error, RequestExpired):
            store_ms = error.metadata.get(STORE_TIME, "")
        elif isinstance(error, InvalidArgument):
            store_ms = error.metadata.get(SERVER_TIME, "")
        else:
            return False
        if store_ms.isdecimal():
            self.observe(int(store_ms), sent_s)
        return store_ms.isdecimal()

    def learn_from_reply(self, reply: Any, sent_s: float) -> None:
        """Observe the time in a reply's receipt, or in that of its first item that has one."""
        fields = reply.DESCRIPTOR.fields_by_name
        if "receipt" in fields:
            items = [reply]
        else:
            items = reply.results if "results" in fields else getattr(reply, "tasks", [])
        for item in items:
            receipt = getattr(item, "receipt", None)
            if receipt is not None and receipt.HasField("store_time"):
                stamp = receipt.store_time
                self.observe(stamp.seconds * 1_000 + stamp.nanos // 1_000_000, sent_s)
                return
