"""Load shedding: rejects calls before their requests are read.

grpc.aio takes one call at a time from its queue and starts three tasks for it, so at three times
its capacity a server would do nothing but reject. While the backlog is too long, ``Shedding`` takes
several calls at a time from the queue itself and rejects each with one operation (ADR 062).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import lru_cache
from typing import Any

import grpc
import grpc.aio
from grpc_status import rpc_status

from ddq.errors import Overloaded
from ddq.server.overload.admission import DELIVERING, FINISHING, Admission
from ddq.server.overload.grpc_internals import GrpcQueues, open_queues
from ddq.server.status import leave_if_late, to_status
from ddq.v1 import delay_queue_service_pb2 as pb

SERVICE = pb.DESCRIPTOR.services_by_name["DelayQueueService"]
NEW_WORK = frozenset(SERVICE.methods_by_name) - FINISHING - DELIVERING
"""RPCs whose calls wait in a queue of their own, so that no ack or health check is behind them."""
REFUSALS_MAX_COUNT = 16
"""Calls of one RPC that are being rejected at a time."""


class AdmissionHandler(grpc.GenericRpcHandler):
    """Looks up the methods of one service, subject to admission control.

    Args:
        handlers: by the method's path, such as ``/ddq.v1.DelayQueueService/Enqueue``.
    """

    def __init__(
        self, handlers: dict[str, grpc.RpcMethodHandler[Any, Any]], admission: Admission
    ) -> None:
        self._handlers = handlers
        self._admission = admission

    def service(
        self, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return the handler of a call, or one that rejects it without reading its request."""
        path: Any = handler_call_details.method
        handler = self._handlers.get(path)
        if handler is None:
            return None
        error = self._admission.admit(path.rpartition("/")[2])
        return handler if error is None else rejecting_handler(error)


class UnknownMethods(grpc.GenericRpcHandler):
    """Handles the methods that no service has.

    It has none either, and counts their calls as handed over. Each would otherwise pass for one
    that waits, and anyone could have the calls of others rejected.
    """

    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    def service(self, _: grpc.HandlerCallDetails) -> None:
        """Return no handler, so that gRPC replies UNIMPLEMENTED."""
        self._admission.handed_over()


@lru_cache(maxsize=1)
def status_of(error: Overloaded) -> grpc.Status:
    """Return the status of a refusal; the admission gives the same error to many calls in a row."""
    return rpc_status.to_status(to_status(error))


def rejecting_handler(error: Overloaded) -> grpc.RpcMethodHandler[Any, Any]:
    """Return a handler that answers any call with the error, whatever its request is.

    It has the form of a stream, since gRPC reads the request of every other form first.
    """
    status = status_of(error)

    async def reject(_: Any, context: Any) -> None:
        leave_if_late(context)
        context.set_trailing_metadata(status.trailing_metadata)
        context.set_code(status.code)
        context.set_details(status.details)

    make: Callable[..., grpc.RpcMethodHandler[Any, Any]] = grpc.stream_stream_rpc_method_handler
    return make(reject)


class Shedding:
    """Rejects calls of NEW_WORK for as long as the admission says that too many wait.

    Its tasks end with the server at the latest.
    """

    def __init__(self, queues: GrpcQueues, admission: Admission) -> None:
        self._queues = queues
        self._admission = admission
        self._shedding_counts: Counter[str] = Counter()
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, name: str) -> None:
        """Begin to reject the waiting calls of an RPC; do nothing if it is not of NEW_WORK."""
        while name in NEW_WORK and self._shedding_counts[name] < REFUSALS_MAX_COUNT:
            self._shedding_counts[name] += 1
            self._start(self._shed(name))

    async def _shed(self, name: str) -> None:
        path = f"/{SERVICE.full_name}/{name}"
        try:
            while (call := await self._queues.take(path)) is not None:
                error = self._admission.shed(name)
                if error is None:
                    # A request for a call cannot be withdrawn: this one may have come hours later.
                    self._start(self._queues.serve(call, path))
                    return
                await self._queues.reject(call, status_of(error))
        finally:
            self._shedding_counts[name] -= 1

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="ddq load shedding")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def enable_shedding(
    server: grpc.aio.Server, handler: grpc.GenericRpcHandler, admission: Admission
) -> None:
    """Let a server that has not started shed load; log a warning if grpcio does not allow it."""
    if queues := open_queues(server, handler, SERVICE.full_name, NEW_WORK):
        admission.on_too_many_waiting = Shedding(queues, admission).begin
