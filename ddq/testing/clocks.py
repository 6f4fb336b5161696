"""Read the test's clock, and keep ddq's timeouts on the real one.

freezegun and time-machine change the time for every thread of the process, but not for the queue.
"""

import asyncio
import sys
import time
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import grpc
import grpc.aio

from ddq.testing.patches import Patcher

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TOLERANCE = timedelta(seconds=1)
_TICK_NS = 5_000
"""A running clock shows another time after this long."""

enqueue_time: ContextVar[datetime | None] = ContextVar("ddq enqueue time", default=None)
"""When the outbox row that is being enqueued was written, by the test's clock."""


class RealTime:
    """Stands in for the ``time`` module. freezegun does not replace the attributes of a class."""

    monotonic = staticmethod(time.monotonic)
    _monotonic_ns = staticmethod(time.monotonic_ns)
    # time-machine changes the wall clock's functions themselves, but not the monotonic clock's.
    _offset_ns = time.time_ns() - time.monotonic_ns()

    def time_ns(self) -> int:
        """Return the nanoseconds since 1970."""
        return self._monotonic_ns() + self._offset_ns

    def time(self) -> float:
        """Return the seconds since 1970."""
        return self.time_ns() / 1e9

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


_REAL = RealTime()


class Now(NamedTuple):
    """One moment on both clocks.

    Attributes:
        test: by the test's clock.
        real: by the queue's clock. It equals ``test`` unless the test has frozen or moved its own.
    """

    test: datetime
    real: datetime
    is_frozen: bool

    @classmethod
    def read(cls) -> "Now":
        """Return the current moment."""
        before, test, after = _real_now(), datetime.now(UTC), _real_now()
        end_ns = _REAL.time_ns() + _TICK_NS
        while _REAL.time_ns() < end_ns:
            pass
        is_frozen = datetime.now(UTC) == test
        is_real = not is_frozen and before - _TOLERANCE <= test <= after + _TOLERANCE
        return cls(test, test if is_real else after, is_frozen)

    @property
    def is_real(self) -> bool:
        """Whether the test uses the real clock."""
        return self.real is self.test


def use_real_time(monkeypatch: Patcher, address: str) -> None:
    """Put clients, workers, asyncio's timers and calls to ``address`` on the real clock."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("ddq.client.", "ddq.worker.")) and vars(module).get("time") is time:
            monkeypatch.setattr(module, "time", _REAL)
    monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda _: _REAL.monotonic())
    open_channel = grpc.aio.insecure_channel

    def insecure_channel(target: str, *args: Any, **kwargs: Any) -> grpc.aio.Channel:
        if target == address and not args:
            kwargs["interceptors"] = [*(kwargs.get("interceptors") or ()), _LoopTimeout()]
        return open_channel(target, *args, **kwargs)

    monkeypatch.setattr(grpc.aio, "insecure_channel", insecure_channel)


class _LoopTimeout(grpc.aio.UnaryUnaryClientInterceptor):
    """Times a call in the event loop: gRPC would add the timeout to the frozen ``time.time()``."""

    async def intercept_unary_unary(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        details = client_call_details
        untimed = grpc.aio.ClientCallDetails(
            details.method, None, details.metadata, details.credentials, details.wait_for_ready
        )
        try:
            async with asyncio.timeout(details.timeout):
                return await (await continuation(untimed, request))
        except TimeoutError:
            empty = grpc.aio.Metadata()
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.DEADLINE_EXCEEDED, empty, empty, "Deadline Exceeded", None
            ) from None


def _real_now() -> datetime:
    return _EPOCH + timedelta(microseconds=_REAL.time_ns() // 1_000)
