"""The same client for programs without an event loop."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import contextlib
import functools
import math
import os
import queue
import sys
import threading
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

import grpc

from ddq.client.access import Access
from ddq.client.aio import Client
from ddq.client.fork_guard import claim_process, wrong_process
from ddq.client.rpc.batch import urgent_until_s
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S

END_S = 1.0
"""When a client closes, the tasks of its event loop get this long before they are cancelled."""
IDLE_LOOPS_MAX_COUNT = 32
"""Each idle loop keeps three file descriptors."""

_idle_loops: deque[asyncio.AbstractEventLoop] = deque()
"""The loops of closed clients. While any asyncio channel is open, gRPC keeps every loop that has
ever had one, so a new loop for each short-lived client would never be freed."""

P = ParamSpec("P")
R = TypeVar("R")


def _blocking(
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[SyncClient, P], R]:
    @functools.wraps(method)
    def call(self: SyncClient, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.run(method(self._client, *args, **kwargs))

    return call


def _iterating(
    method: Callable[Concatenate[Client, P], AsyncGenerator[R, None]],
) -> Callable[Concatenate[SyncClient, P], Iterator[R]]:
    @functools.wraps(method)
    def call(self: SyncClient, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
        pages = method(self._client, *args, **kwargs)

        async def following() -> tuple[R, ...]:
            async for value in pages:
                return (value,)
            return ()

        # If the caller stops early, the event loop finalizes the pages. A `finally` here could run
        # in the client's own thread, by garbage collection, and would wait for itself.
        while value := self.run(following()):
            yield value[0]

    return call


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    loop.run_forever()
    if len(_idle_loops) < IDLE_LOOPS_MAX_COUNT:
        _idle_loops.append(loop)
    else:
        loop.close()


@atexit.register
def _close_idle_loops(process: int = os.getpid()) -> None:
    # A fork shares the selectors with its parent, which still needs them.
    while _idle_loops and process == os.getpid():
        _idle_loops.pop().close()


async def _end(client: Client, loop: asyncio.AbstractEventLoop) -> None:
    """Finish all calls, because threads wait for them, and then stop the loop."""
    try:
        await client.close()
        calls = asyncio.all_tasks() - {asyncio.current_task()}
        if calls:
            _, left = await asyncio.wait(calls, timeout=END_S)
            for call in left:
                call.cancel()
            await asyncio.gather(*left, return_exceptions=True)
    finally:
        # In the next turn: results of this one have yet to reach the threads that wait.
        loop.call_soon(loop.stop)


def _stop(client: Client, loop: asyncio.AbstractEventLoop, process: int) -> None:
    """Start closing, without waiting: the garbage collector calls this in any thread."""
    if process == os.getpid():
        asyncio.run_coroutine_threadsafe(_end(client, loop), loop)


class SyncClient:
    """A blocking client. Its methods have the same arguments, results and errors as Client's.

    Threads can share a client, and their calls run concurrently on an event loop in a background
    thread::

        with SyncClient("127.0.0.1:50051") as client:
            client.enqueue("mail", b"hello", delay=timedelta(seconds=90))

    The client closes when it is garbage-collected. The streaming methods, ``ack_all`` and
    ``duplicate`` exist only on Client.

    Args:
        address: ``host:port`` of a ddq server, or any gRPC target.
        timeout_s: the default timeout of a request, including its retries.
        access: TLS and token settings. The default is plaintext with no token.
        credentials: gRPC channel credentials to use instead of the TLS settings of ``access``.

    Raises:
        AccessError: the settings in ``access`` are invalid, or their files cannot be read.
    """

    def __init__(
        self,
        address: str,
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        access: Access | None = None,
        credentials: grpc.ChannelCredentials | None = None,
    ) -> None:
        # Checked before the thread starts: in a fork of a process that used gRPC, nothing works.
        self._process = claim_process()
        # Work for a stopped loop would never finish, so this lock orders new work and close(). It
        # is reentrant, because a signal handler may use the client in the middle of a call.
        self._lock = threading.RLock()
        self._is_closed = False
        try:
            self._loop = _idle_loops.pop()
        except IndexError:
            self._loop = asyncio.new_event_loop()
        # A daemon, so that a program which forgets to close still exits.
        self._thread = threading.Thread(
            target=_run_loop, args=(self._loop,), name="ddq client", daemon=True
        )
        self._thread.start()
        try:
            self._client = self.run(self._open(address, timeout_s, access, credentials))
        except BaseException:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            raise
        self._finalizer = weakref.finalize(self, _stop, self._client, self._loop, self._process)
        self._finalizer.atexit = False

    @staticmethod
    async def _open(
        address: str,
        timeout_s: float,
        access: Access | None,
        credentials: grpc.ChannelCredentials | None,
    ) -> Client:
        return Client(address, timeout_s=timeout_s, access=access, credentials=credentials)

    @property
    def client(self) -> Client:
        """Return the underlying client, for use in its own event loop only.

        Raises:
            RuntimeError: the client is closed, and that loop may serve another client.
        """
        if self._is_closed and not self._thread.is_alive():
            raise RuntimeError("the client is closed")
        return self._client

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine in the client's event loop and return its result.

        Raises:
            WrongProcessError: the client was created before this process was forked.
            RuntimeError: the client is closed, the interpreter is exiting, or this is called in the
                client's own thread, for example by a callback.
        """
        # run_coroutine_threadsafe would cost two futures and two more turns of the event loop.
        finished: queue.SimpleQueue[tuple[Any, BaseException | None]] = queue.SimpleQueue()
        task: asyncio.Task[None] | None = None

        async def report() -> None:
            urgent_until_s.set(math.inf)
            try:
                finished.put((await work, None))
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                finished.put((None, error))

        def start() -> None:
            nonlocal task
            # An eager task cannot be cancelled before it has begun, so it always reports.
            task = asyncio.Task(report(), loop=self._loop, eager_start=True)

        try:
            self._submit(start)
        except BaseException:
            work.close()
            raise
        try:
            result, error = finished.get()
        except BaseException:
            # Ctrl-C in the caller's thread: the request must not continue in the background.
            with contextlib.suppress(RuntimeError):
                self._submit(lambda: task and task.cancel())
            raise
        if isinstance(error, asyncio.CancelledError):
            raise concurrent.futures.CancelledError
        if error is not None:
            raise error
        return cast("R", result)

    def close(self) -> None:
        """Close the connection and stop the background thread. Do nothing in a forked process.

        Calls in flight in other threads fail; see Client.close.
        """
        would_hang = threading.current_thread() is self._thread or sys.is_finalizing()
        if would_hang or self._process != os.getpid():
            return
        with self._lock:
            if not self._is_closed:
                self._is_closed = True
                # Not through the finalizer, which does nothing in an atexit handler.
                self._finalizer.detach()
                _stop(self._client, self._loop, self._process)
        self._thread.join()

    def _submit(self, callback: Callable[[], object]) -> None:
        if self._process != os.getpid():
            raise wrong_process(self._process)
        if threading.current_thread() is self._thread or sys.is_finalizing():
            raise RuntimeError(
                "a SyncClient cannot be called from its own thread, such as in a callback, or "
                "while the interpreter is exiting"
            )
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the client is closed")
            self._loop.call_soon_threadsafe(callback)

    def __enter__(self) -> SyncClient:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    connect = _blocking(Client.connect)

    enqueue = _blocking(Client.enqueue)
    enqueue_batch = _blocking(Client.enqueue_batch)
    retrieve = _blocking(Client.retrieve)
    ack = _blocking(Client.ack)
    ack_batch = _blocking(Client.ack_batch)
    run_again = _blocking(Client.run_again)
    nack = _blocking(Client.nack)
    nack_batch = _blocking(Client.nack_batch)
    extend = _blocking(Client.extend)
    extend_batch = _blocking(Client.extend_batch)
    release = _blocking(Client.release)
    release_batch = _blocking(Client.release_batch)
    snooze = _blocking(Client.snooze)
    snooze_batch = _blocking(Client.snooze_batch)
    cancel = _blocking(Client.cancel)
    cancel_batch = _blocking(Client.cancel_batch)
    cancel_by_key = _blocking(Client.cancel_by_key)
    reschedule = _blocking(Client.reschedule)
    get_task = _blocking(Client.get_task)
    get_tasks = _blocking(Client.get_tasks)
    wait = _blocking(Client.wait)
    list_tasks = _iterating(Client.list_tasks)
    tasks_page = _blocking(Client.tasks_page)

    create_topic = _blocking(Client.create_topic)
    get_topic = _blocking(Client.get_topic)
    list_topics = _iterating(Client.list_topics)
    topics_page = _blocking(Client.topics_page)
    update_topic = _blocking(Client.update_topic)
    delete_topic = _blocking(Client.delete_topic)
    pause_topic = _blocking(Client.pause_topic)
    resume_topic = _blocking(Client.resume_topic)
    purge_topic = _blocking(Client.purge_topic)
    list_dead = _iterating(Client.list_dead)
    redrive = _blocking(Client.redrive)
    delete_dead = _blocking(Client.delete_dead)
    delete_dead_batch = _blocking(Client.delete_dead_batch)
    delete_dead_tasks = _blocking(Client.delete_dead_tasks)
    stats = _blocking(Client.stats)
    describe_topics = _blocking(Client.describe_topics)
    transitions_page = _blocking(Client.transitions_page)
    report_worker = _blocking(Client.report_worker)
    list_workers = _blocking(Client.list_workers)
    awaited_topics = _blocking(Client.awaited_topics)
    store_status = _blocking(Client.store_status)
    check_health = _blocking(Client.check_health)
