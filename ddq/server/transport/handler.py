"""Runs a handler with its deadline, and records metrics, logs and traces of the call."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import grpc
import grpc.aio
from prometheus_client import Counter, Histogram

from ddq import tracing
from ddq.base.durations import exact_span_text, moment_text
from ddq.base.entropy import Clock
from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import DdqError, InvalidArgument
from ddq.server import validation as check
from ddq.server.status import HandlerFailedError, abort
from ddq.server.throttled_log import ThrottledLog
from ddq.server.validation import Problems
from ddq.store.pipeline.runner import Call
from ddq.telemetry import logs
from ddq.telemetry.metrics import Metrics, null_metrics

log = logging.getLogger(__name__)
throttled = ThrottledLog(log)

REPLY_MARGIN_S = 0.1
"""The store must reply this long before a call's deadline, so that the caller gets the result."""
REPLY_MARGIN_SHARE = 0.1
"""The margin of a short deadline, as a share of it."""

STREAM_CALLS = "StreamCalls"
"""The RPC that dispatch.Multiplexer serves; it has no handler."""

on_unsent: ContextVar[Callable[[], None] | None] = ContextVar("on_unsent", default=None)
"""Set by a handler that must know if its call is cancelled while its reply is held back."""
idle_s: ContextVar[float] = ContextVar("idle_s", default=0.0)
"""The time for which a GetTask has waited at its caller's request. Its latency leaves that out."""


def _answer_within_s(remaining_s: float) -> float:
    """Return the caller's timeout, less a margin for sending the reply."""
    return remaining_s - min(REPLY_MARGIN_S, REPLY_MARGIN_SHARE * remaining_s)


class CallFactory:
    """Makes a Call from a request and its timeout."""

    def __init__(self, settings: Settings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock

    def make(self, request: Any, remaining_s: float | None) -> Call:
        """Return the request's Call. Without a not_after in the request, the deadline sets it.

        Raises:
            InvalidArgument: not_after is further ahead than max_request_age.
        """
        if remaining_s is None:
            within_s = remaining_s = self._settings.default_request_timeout_ms / MS_PER_SECOND
        else:
            within_s = _answer_within_s(remaining_s)
        now_ms = self._clock.now_ms()
        latest_ms = now_ms + self._settings.max_request_age_ms
        not_after_ms = min(now_ms + round(remaining_s * MS_PER_SECOND), latest_ms)
        if hasattr(request, "not_after") and request.HasField("not_after"):
            problems = Problems()
            not_after_ms = check.timestamp_ms(problems, request.not_after, "not_after")
            if not_after_ms > latest_ms + self._settings.max_clock_skew_ms:
                problems.add(
                    "not_after",
                    f"is more than {exact_span_text(self._settings.max_request_age_ms)} ahead of "
                    f"this server's clock, which says {moment_text(now_ms)}; give an earlier "
                    "time, or synchronize the clocks of the client and the server",
                )
            try:
                problems.raise_if_any()
            except InvalidArgument as error:
                # This lets the caller check its own clock.
                error.metadata["server_time_ms"] = str(now_ms)
                raise
        return Call(
            deadline_s=asyncio.get_running_loop().time() + within_s,
            # 0 would mean "no limit", but a not_after of 1970 has passed.
            not_after_ms=max(not_after_ms, 1),
            request_id=getattr(request, "request_id", ""),
        )


class RunningCalls:
    """Tracks the calls of a server, so that shutdown can wait for them or cancel them.

    Attributes:
        tasks: the task of each open gRPC call, and whether it is a stream.
        count: ddq handlers that are running, multiplexed calls included.
        begun_count: all handlers that have ever started.
        idle: set while ``count`` is 0.
        are_held: replies have to pass ``may_reply``.
    """

    def __init__(self) -> None:
        self.tasks: dict[asyncio.Task[Any], bool] = {}
        self.count = self.begun_count = 0
        self.idle = asyncio.Event()
        self.idle.set()
        self.are_held = False
        self._released = asyncio.Event()
        self._streams_cancelled = self._all_cancelled = False

    def register(self, task: asyncio.Task[Any], *, is_stream: bool) -> bool:
        """Add a call to ``tasks``, and return whether it may run."""
        self.tasks[task] = is_stream
        return not (self._streams_cancelled if is_stream else self._all_cancelled)

    def cancel(self, *, streams_only: bool = False) -> None:
        """Cancel the open calls, remove them from ``tasks``, and reject later ones."""
        self._streams_cancelled = True
        self._all_cancelled |= not streams_only
        for task, is_stream in [*self.tasks.items()]:
            if is_stream or not streams_only:
                del self.tasks[task]
                task.cancel()

    async def end(self) -> None:
        """Wait until replies are released and no handler is running."""
        await self.may_reply(None)
        await self.idle.wait()

    def hold(self) -> None:
        """Hold all replies back until ``release``."""
        self.are_held = True

    def release(self) -> None:
        """Send the replies that were held back."""
        self._released.set()

    async def may_reply(self, within_s: float | None) -> None:
        """Wait while replies are held back, for at most ``within_s``."""
        if self.are_held:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await self._released.wait()


def servicer(
    service: object,
    base: type,
    calls: CallFactory,
    metrics: Metrics | None = None,
    running: RunningCalls | None = None,
) -> Any:
    """Return an instance of a generated servicer class: BatchAck calls ``service.batch_ack``, etc.

    Raises:
        AttributeError: the service has no handler for one of the RPCs.
    """
    metrics, running = metrics or null_metrics(), running or RunningCalls()
    made = base()
    for name in vars(base):
        if not name.startswith("_") and name != STREAM_CALLS:
            path = f"ddq.v1.{base.__name__.removesuffix('Servicer')}/{name}"
            function = getattr(service, re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower())
            setattr(made, name, RpcHandler(path, function, calls, metrics, running))
    return made


class RpcHandler:
    """Runs and measures the handler of the method SERVICE/NAME."""

    def __init__(
        self,
        path: str,
        function: Callable[..., Awaitable[Any]],
        factory: CallFactory,
        metrics: Metrics,
        calls: RunningCalls,
    ) -> None:
        self._path = path
        self._name = path.rpartition("/")[2]
        self._function = function
        self._factory = factory
        self._metrics = metrics
        self._calls = calls
        self._running_count = 0
        # Looking up labels costs as much as counting. The series appear with the first call.
        self._seconds: Histogram | None = None
        self._counters: dict[tuple[str, str], Counter] = {}
        # Exported from the start, so that an alert sees the first failure as an increase.
        metrics.rpcs.labels(self._name, "INTERNAL", "")

    async def __call__(self, request: Any, context: Any) -> Any:
        """Serve a call of a gRPC server that has no Registrar."""
        write = context.write if hasattr(request, "__aiter__") else None
        try:
            return await self.handle(request, context.time_remaining(), write=write)
        except (DdqError, HandlerFailedError) as error:
            await abort(context, error)

    async def handle(
        self,
        request: Any,
        remaining_s: float | None,
        metadata: Callable[[], Any] | None = None,
        write: Callable[[Any], Awaitable[None]] | None = None,
    ) -> Any:
        """Return the handler's reply.

        Args:
            remaining_s: the caller's timeout, if it has one.
            metadata: returns the call's metadata; None leaves the call untraced.
            write: sends a reply of a stream; ``request`` is then an iterator.

        Raises:
            DdqError: the handler raised it.
            HandlerFailedError: the handler raised anything else.
        """
        if tracing.current is not None and metadata is not None:
            with tracing.current.serve(self._path, metadata()):
                return await self.handle(request, remaining_s)
        logs.request.set(logs.Request(self._name, None if write else request))
        if self._seconds is None:
            self._seconds = self._metrics.rpc_seconds.labels(self._name)
            self._metrics.rpcs_running.labels(self._name).set_function(lambda: self._running_count)
        calls, began_s = self._calls, time.perf_counter()
        self._running_count += 1
        calls.count += 1
        calls.begun_count += 1
        calls.idle.clear()
        try:
            if write is None:
                reply = await self._function(request, self._factory.make(request, remaining_s))
            else:
                reply = await self._function(request, write, self._factory, remaining_s)
        except asyncio.CancelledError:
            self._count("CANCELLED")
            raise
        except DdqError as error:
            self._count(error.code.name, error.reason)
            await self._may_reply(began_s, remaining_s)
            raise
        except Exception as error:
            self._count("INTERNAL")
            # Throttled, since a client may be able to trigger it at will.
            kind: type = type(error)
            throttled.exception(
                (self._name, kind),
                "%(method)s failed with an unexpected error; the client gets INTERNAL",
                {"method": self._name},
            )
            raise HandlerFailedError from error
        else:
            self._count("OK")
            if calls.are_held:
                await self._may_reply(began_s, remaining_s)
            return reply
        finally:
            self._running_count -= 1
            calls.count -= 1
            if not calls.count:
                calls.idle.set()
            waited_s = idle_s.get()
            if waited_s:
                idle_s.set(0.0)
            self._seconds.observe(max(0.0, time.perf_counter() - began_s - waited_s))

    async def _may_reply(self, began_s: float, remaining_s: float | None) -> None:
        """Wait while replies are held back, but not beyond the caller's deadline."""
        if remaining_s is not None:
            remaining_s = _answer_within_s(remaining_s) - (time.perf_counter() - began_s)
        try:
            await self._calls.may_reply(remaining_s)
        except asyncio.CancelledError:
            if notify := on_unsent.get():
                notify()
            raise

    def _count(self, code: str, reason: str = "") -> None:
        if (code, reason) not in self._counters:
            self._counters[code, reason] = self._metrics.rpcs.labels(self._name, code, reason)
        self._counters[code, reason].inc()
        if tracing.current is not None:
            tracing.current.ended(grpc.StatusCode[code], reason)
