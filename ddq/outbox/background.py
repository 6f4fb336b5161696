"""Run the relays of an outbox beside a worker, in threads that its handlers cannot block."""

import asyncio
import contextlib
import functools
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from ddq.client import Client
from ddq.client.rpc.call import latest_deadline_s
from ddq.deferred.guard import IsForeign
from ddq.deferred.outcomes import Outcome
from ddq.deferred.requests import Request
from ddq.deferred.step import send_step
from ddq.outbox.base import Outbox
from ddq.outbox.relay import SEND_S, Relay, Send, log, withheld
from ddq.outbox.table import RelayTable
from ddq.worker.bridge import call_in, run_in_thread
from ddq.worker.hooks import HookThreads
from ddq.worker.worker import CALLS_END_S

POLL_S = 0.25
RETRY_S = 1.0
"""The pause after an error of the database."""
STOP_S = 2.0
"""How long a stopping worker waits for a step in flight. Another relay can replay that step."""
CATCH_UP_S = 5.0
"""The longest time for which a starting worker only relays, since a row may cancel a due task."""
SILENT_S = 20.0
"""How long a relay may wait for its database, before a relay with a new connection replaces it."""
THREADS_MAX_COUNT = 3
"""Limits the connections that wait for a locked table."""


@contextlib.asynccontextmanager
async def relaying(
    lifespan: Callable[[], AbstractAsyncContextManager[object]],
    outbox: Outbox,
    topic: str,
    client: Client,
    is_foreign: IsForeign | None = None,
) -> AsyncIterator[None]:
    """Relay rows inside a worker's lifespan, whose start hooks may create the table."""
    async with lifespan():
        stop, ended, loop = threading.Event(), asyncio.Event(), asyncio.get_running_loop()
        paused = [asyncio.Event() for _ in outbox.tables(topic)]
        sources = [
            _Source(
                outbox, topic, position, functools.partial(call_in, loop, event.set), is_foreign
            )
            for position, event in enumerate(paused)
        ]

        def on_end(error: BaseException | None) -> None:
            if error is not None:
                log.error("the relay of %(topic)s has failed", {"topic": topic}, exc_info=error)
            call_in(loop, ended.set)

        run_in_thread(functools.partial(_run_relays, sources, client, stop), on_end)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CATCH_UP_S):
                    for event in paused:
                        await event.wait()
            yield
        finally:
            stop.set()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(ended.wait(), STOP_S)


async def send_by(client: Client, requests: Sequence[Request], deadline_s: float) -> list[Outcome]:
    """Send a relay's step. Run this in an asyncio task of its own, which keeps the deadline."""
    latest_deadline_s.set(deadline_s)
    known = await withheld(client, requests, SEND_S)
    others = [request for at, request in enumerate(requests) if at not in known]
    sent = iter(await send_step(client, others, SEND_S, follows=True))
    return [known[at] if at in known else next(sent) for at in range(len(requests))]


@dataclass(frozen=True, slots=True)
class _Source:
    """The rows of a topic in one of an outbox's databases.

    Attributes:
        on_pause: called whenever the relay has sent all rows that it can send now.
    """

    outbox: Outbox
    topic: str
    position: int
    on_pause: Callable[[], object]
    is_foreign: IsForeign | None = None

    def open_table(self) -> RelayTable:
        return RelayTable(self.outbox.tables(self.topic)[self.position].database, self.topic)


async def _run_relays(sources: Sequence[_Source], original: Client, stop: threading.Event) -> None:
    loop = asyncio.get_running_loop()
    async with original.duplicate() as client:

        def send(requests: Sequence[Request], deadline_s: float) -> list[Outcome]:
            sending = send_by(client, requests, deadline_s)
            return asyncio.run_coroutine_threadsafe(sending, loop).result()

        await asyncio.gather(*(_supervise(each, send, stop) for each in sources))
    # gRPC finishes its calls a moment after the close, and logs errors if this loop is gone.
    if others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others, timeout=CALLS_END_S)


async def _supervise(source: _Source, send: Send, stop: threading.Event) -> None:
    """Replace a relay whose connection is silent. Drivers have no common timeout for that.

    The old relay cannot be interrupted. If it continues, it is as harmless as any paused relay.
    """
    threads = [_RelayThread(source, send, stop)]
    while not (current := threads[-1]).ended.done():
        if time.monotonic() - current.active_s > SILENT_S:
            if stop.is_set():
                return
            current.report(
                f"no reply for {SILENT_S:.0f} s; check the network and the table's locks"
            )
            threads = [each for each in threads if not each.ended.done()]
            if len(threads) < THREADS_MAX_COUNT:
                current.is_replaced = True
                threads.append(_RelayThread(source, send, stop))
        await asyncio.wait([threads[-1].ended], timeout=RETRY_S)
    current.ended.result()


class _RelayThread:
    """Runs a relay's rounds until the worker stops, or another relay replaces this relay.

    Attributes:
        active_s: the monotonic time at which the latest round or step began.
    """

    def __init__(self, source: _Source, send: Send, stop: threading.Event) -> None:
        self.active_s = time.monotonic()
        self.is_replaced = False
        self._table, self._on_pause = source.open_table(), source.on_pause
        self._relay = Relay(self._table, send, is_foreign=source.is_foreign)
        self._stop = stop
        thread = HookThreads()
        self.ended = asyncio.get_running_loop().run_in_executor(thread, self._poll)
        self.ended.add_done_callback(lambda _: thread.shutdown())

    def report(self, error: str) -> None:
        """Log an error of the database."""
        self._relay.warn(
            "cannot relay from the database %(database)s, retrying: %(error)s",
            database=self._table.database.name,
            error=error,
        )

    def _should_stop(self) -> bool:
        self.active_s = time.monotonic()
        return self.is_replaced or self._stop.is_set()

    def _pause(self, seconds: float) -> None:
        self._on_pause()
        self._stop.wait(seconds)

    def _poll(self) -> None:
        with self._table.database.dedicated(), contextlib.closing(self._table.database):
            while not self._should_stop():
                try:
                    if not self._relay.run_round(self._should_stop):
                        self._pause(POLL_S)
                except Exception as error:  # noqa: BLE001 - each driver has its own errors
                    self.report(self._table.explain(error))
                    self._pause(RETRY_S)
