"""The only uses of private grpcio APIs: taking calls straight from gRPC's queues (ADR 062).

If the installed version differs from the tested one, ordinary handlers reject the calls instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Iterable
from importlib import import_module
from operator import attrgetter
from typing import Any

import grpc
import grpc.aio

log = logging.getLogger(__name__)

TESTED_PARAMETERS = {
    "AioServer._request_registered_call": "self method",
    "_handle_rpc": "method_name method_resolver interceptors rpc_state loop concurrency_exceeded",
    "_schedule_rpc_coro": "rpc_coro rpc_state loop method_name",
    "execute_batch": "grpc_call_wrapper operations loop",
}
"""The functions of ``cygrpc`` that are used, with their parameters in grpcio 1.86."""
_NO_FLAGS = 0


class GrpcQueues:
    """gRPC's per-method queues of calls that have no handler yet.

    Args:
        server: not started yet.
        handler: the generic handler of the service, as it is registered with the server.

    Raises:
        AttributeError, TypeError, ValueError: this version of grpcio has other functions.
    """

    def __init__(self, server: grpc.aio.Server, handler: object) -> None:
        self._cygrpc = cygrpc = import_module("grpc._cython.cygrpc")
        for name, parameters in TESTED_PARAMETERS.items():
            if [*inspect.signature(attrgetter(name)(cygrpc)).parameters] != parameters.split():
                raise TypeError(f"grpcio's {name} has an unexpected signature")
        untyped: Any = server
        self._server = untyped._server
        self._resolver = self._cygrpc._MethodResolver([handler], {})
        self._stopped_error = self._cygrpc._RequestCallError
        self._loop = asyncio.get_running_loop()

    async def take(self, path: str) -> object | None:
        """Wait for the next call of a method; return None when the server stops."""
        # A server that has stopped is freed, and a request to it would end in SIGSEGV.
        if self._server.is_running():
            with contextlib.suppress(self._stopped_error):
                call: object = await self._server._request_registered_call(path.encode())
                return call
        return None

    async def reject(self, call: object, status: grpc.Status) -> None:
        """End a call with a status, without reading its request."""
        operations = (
            self._cygrpc.SendInitialMetadataOperation(None, _NO_FLAGS),
            self._cygrpc.SendStatusFromServerOperation(
                status.trailing_metadata, status.code.value[0], status.details, _NO_FLAGS
            ),
            # With this one the batch succeeds also if the client is gone. grpc.aio does not free a
            # batch that fails (grpc/grpc#43360).
            self._cygrpc.ReceiveCloseOnServerOperation(_NO_FLAGS),
        )
        await self._cygrpc.execute_batch(call, operations, self._loop)

    async def serve(self, call: object, path: str) -> None:
        """Run the handler of a call, as grpc.aio does with the calls that it takes."""
        handling = self._cygrpc._handle_rpc(
            path, self._resolver, (), call, self._loop, concurrency_exceeded=False
        )
        await self._cygrpc._schedule_rpc_coro(handling, call, self._loop, path)


def open_queues(
    server: grpc.aio.Server, handler: object, service: str, methods: Iterable[str]
) -> GrpcQueues | None:
    """Return the queues of these methods, or warn and return None if grpcio has changed."""
    try:
        queues = GrpcQueues(server, handler)
        # A registered method has its own queue. Its handler is still looked up for each call.
        untyped: Any = server
        untyped.add_registered_method_handlers(service, dict.fromkeys(methods))
    except (AttributeError, ImportError, TypeError, ValueError) as error:
        log.warning(
            "fast load shedding does not work with grpcio %(version)s (%(error)s), so an "
            "overloaded server handles fewer calls; install grpcio 1.86, which was tested",
            {"version": grpc.__version__, "error": error},
        )
        return None
    return queues
