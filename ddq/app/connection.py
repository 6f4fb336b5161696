"""Share one client among all threads and event loops of a producer."""

import asyncio
import contextlib
import contextvars
import os
import threading
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, ClassVar, TypeVar

from ddq.client import Access, Client, SyncClient
from ddq.client.rpc.batch import note_call
from ddq.config import DEFAULT_ADDRESS
from ddq.worker.bridge import call_in

R = TypeVar("R")


class _Unsent(threading.local):
    """Keeps a thread's blocking calls behind the requests that its commit has collected."""

    flush: Callable[[], None] | None = None

    def send(self) -> None:
        """Send the collected requests."""
        flush, self.flush = self.flush, None
        if flush is not None:
            flush()


unsent = _Unsent()


def from_environment(address: str | None, access: Access | None) -> tuple[str, Access]:
    """Return the address and access of an App that was created with these arguments."""
    address = address or os.environ.get("DDQ_ADDRESS") or DEFAULT_ADDRESS
    return address, access or Access.from_environment()


class Connection:
    """A SyncClient that coroutines of any event loop can use too."""

    override: ClassVar["Connection | None"] = None
    """Set by ddq.testing, so that not even an App with a fixed address reaches a real queue."""
    resolve: ClassVar[Callable[[str | None, Access | None], tuple[str, Access]]] = from_environment
    """Completes an App's arguments. ``ddq work`` replaces it, for every App of its process."""

    def __init__(self, address: str | None, access: Access | None) -> None:
        address, access = Connection.resolve(address, access)
        self.address = address
        self.pid = os.getpid()
        self.client = SyncClient(address, access=access)
        self._async_client = self.client.client
        self._thread = threading.local()

    def call(self, request: Callable[[Client], Coroutine[Any, Any, R]]) -> R:
        """Run a request and block until it returns."""
        if unsent.flush is not None:
            unsent.send()
        if (bridge := getattr(self._thread, "bridge", None)) is not None:
            bridge.hand_over()
        return self.client.run(request(self._async_client))

    async def call_async(self, request: Callable[[Client], Coroutine[Any, Any, R]]) -> R:
        """Run a request without blocking the caller's event loop."""
        loop = asyncio.get_running_loop()
        bridge: _Bridge | None = getattr(self._thread, "bridge", None)
        if bridge is None or bridge.loop is not loop:
            bridge = self._thread.bridge = _Bridge(loop, self.client)
        result: asyncio.Future[R] = loop.create_future()
        call = _Call(request, contextvars.copy_context(), result)
        # The client sees only a copy of the caller's context.
        note_call(time.monotonic())
        bridge.add(call)
        try:
            return await result
        except asyncio.CancelledError:
            bridge.cancel(call)
            raise


class ConnectionOwner:
    """The base class of App, which opens a Connection at its first use in each process."""

    def __init__(self, address: str | None, access: Access | None) -> None:
        self.address = address
        self.access = access
        self._connection: Connection | None = None
        self._lock = threading.Lock()

    def close(self) -> None:
        """Close the app's connection. The next enqueue or cancel opens a new one."""
        with self._lock:
            connection, self._connection = self._connection, None
        if connection is not None:
            connection.client.close()

    def _connect(self) -> Connection:
        if Connection.override is not None:
            return Connection.override
        with self._lock:
            if self._connection is None or self._connection.pid != os.getpid():
                self._connection = Connection(self.address, self.access)
            return self._connection


@dataclass(slots=True)
class _Call:
    request: Callable[[Client], Coroutine[Any, Any, Any]]
    context: contextvars.Context
    result: asyncio.Future[Any]
    task: asyncio.Task[None] | None = None
    value: Any = None
    error: BaseException | None = None


class _Bridge:
    """Carries calls from one event loop to the client's loop, and their results back.

    Waking another thread costs more than an enqueue does, so all calls of one turn of a loop cross
    together, and so do their results.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, client: SyncClient) -> None:
        self.loop = loop
        self._client = client
        self._submit = client._submit  # noqa: SLF001 - fails instead of hanging after a close
        self._new: list[_Call] = []
        self._finished: list[_Call] = []

    # In the caller's loop

    def add(self, call: _Call) -> None:
        """Start a call at the next turn of the caller's loop."""
        self._new.append(call)
        if len(self._new) == 1:
            self.loop.call_soon(self.hand_over)

    def hand_over(self) -> None:
        """Start the new calls now."""
        calls, self._new = [call for call in self._new if not call.result.done()], []
        try:
            if calls:
                self._submit(lambda: self._start(calls))
        except RuntimeError as error:
            for call in calls:
                call.result.set_exception(error)

    def cancel(self, call: _Call) -> None:
        """Keep a cancelled call from retrying in the background."""
        with contextlib.suppress(RuntimeError):
            self._submit(lambda: call.task and call.task.cancel())

    def _deliver(self, calls: list[_Call]) -> None:
        for call in calls:
            if call.result.done() or isinstance(call.error, asyncio.CancelledError):
                call.result.cancel()
            elif call.error is not None:
                call.result.set_exception(call.error)
            else:
                call.result.set_result(call.value)

    # In the client's loop

    def _start(self, calls: list[_Call]) -> None:
        loop, client = asyncio.get_running_loop(), self._client.client
        for call in calls:
            # An eager task cannot be cancelled before _run has begun, so each call gets a result.
            work = self._run(call, client)
            call.task = asyncio.Task(work, loop=loop, context=call.context, eager_start=True)

    async def _run(self, call: _Call, client: Client) -> None:
        try:
            call.value = await call.request(client)
        except GeneratorExit:
            raise  # The loop is gone, as in a fork.
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            call.error = error
        self._finished.append(call)
        if len(self._finished) == 1:
            asyncio.get_running_loop().call_soon(self._hand_back)

    def _hand_back(self) -> None:
        calls, self._finished = self._finished, []
        call_in(self.loop, self._deliver, calls)
