"""Runs an application on any queue through the queue's drivers, and logs the drivers' events."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Iterable, Sequence
from pathlib import Path

import msgspec

from chaos.application.driver_process import DriverCommand, DriverProcess
from chaos.application.traffic import SLOW_HANDLER_MS, PlannedTask, Story, Stream
from chaos.clusters import ClusterError
from chaos.eventually import eventually
from chaos.history.application import (
    Call,
    Cancel,
    Declaration,
    Enqueue,
    Event,
    Inspect,
    Inventory,
    Output,
    Result,
    Signalled,
    Start,
)

START_TIMEOUT_S = 120.0
REPLY_TIMEOUT_S = 60.0
BUSY_TIMEOUT_S = 10.0
IN_FLIGHT_MAX_COUNT = 100
INSPECT_PERIOD_S = 0.1
INSIST_S = 120.0
"""How long a step that must succeed is retried; longer than any fault."""
INSIST_PERIOD_S = 0.5
REQUESTS_END_TIMEOUT_S = 2 * (INSIST_S + REPLY_TIMEOUT_S)
"""How long the drain waits for the last stories, which may still have two steps to insist on."""
EMPTY_INVENTORIES = 3
"""Consecutive empty inventories that end the drain. One listing can miss a task that moves."""
_FINAL_ERRORS = frozenset({"TopicNotFound", "TaskNotFound", "TaskFinished", "TaskLeased"})
_NO_RESULT = Result("call", "", "unknown")


class Application:
    """One producer and its workers.

    Args:
        log: the file for the events; the drivers' stderr goes to files in the same folder.
        traffic: bursts of tasks, which are enqueued at ``rate`` tasks per second.
        declarations: the first lines of the log.
        streams: further traffic, for a driver that understands ``call`` lines.
        sigterms: the seconds before each SIGTERM, which the workers get in turn.
        calms_down: whether the streams and the SIGTERMs end when the faults are healed.
    """

    def __init__(
        self,
        log: Path,
        producer: DriverCommand,
        workers: Sequence[DriverCommand],
        traffic: Iterable[Sequence[PlannedTask]],
        rate: float,
        *,
        declarations: Sequence[Declaration] = (),
        streams: Sequence[Stream] = (),
        sigterms: Iterable[float] = (),
        calms_down: bool = False,
    ) -> None:
        self._declarations = declarations
        self._streams = streams
        self._sigterms = sigterms
        self._calms_down, self._is_calm = calms_down, False
        self._path = log
        self._traffic = traffic
        self._rate = rate
        self._slowdown = 1.0
        self._producer = DriverProcess(producer, log.parent, self._receive)
        self.workers = [DriverProcess(each, log.parent, self._receive) for each in workers]
        self._drivers = [self._producer, *self.workers]
        self._victims = itertools.cycle(self.workers)
        self._replies: dict[str, asyncio.Future[Result]] = {}
        self._unstarted: set[str] = set()
        self._inventories: list[Inventory] = []
        self._draining = asyncio.Event()

    @property
    def problems(self) -> list[str]:
        """Return the failures of drivers, which say nothing about the queue."""
        return [driver.problem for driver in self._drivers if driver.problem]

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the drivers and the traffic, and stop both when the block ends.

        Raises:
            ClusterError: a driver did not start.
        """
        async with contextlib.AsyncExitStack() as stack:
            self._log = stack.enter_context(self._path.open("wb", buffering=0))
            for declaration in self._declarations:
                self._record(declaration)
            for driver in self._drivers:
                stack.push_async_callback(driver.kill)
                await driver.restart()
            await eventually(
                lambda: self.problems or all(driver.ready for driver in self._drivers),
                START_TIMEOUT_S,
                f"not every driver wrote `ready` (see the logs in {self._path.parent})",
                error=ClusterError,
            )
            if self.problems:
                raise ClusterError("; ".join(self.problems))
            self._producing = asyncio.create_task(self._produce(), name="chaos application")
            stack.push_async_callback(asyncio.wait, [self._producing])
            stack.callback(self._producing.cancel)
            yield

    async def busy_worker(self) -> DriverProcess:
        """Return the next worker in turn, if possible in the middle of a slow handler."""
        worker = next(self._victims)
        await self._until_busy(worker)
        return worker

    async def busiest_worker(self, timeout_s: float) -> DriverProcess:
        """Return the worker with the most slow handlers, as soon as any worker runs one."""

        def slow_count(worker: DriverProcess) -> int:
            latest_ms = time.time() * 1_000 - 0.1 * SLOW_HANDLER_MS
            return sum(at_ms < latest_ms for at_ms in worker.running.values())

        with contextlib.suppress(TimeoutError):
            await eventually(lambda: any(map(slow_count, self.workers)), timeout_s)
        return max(self.workers, key=slow_count)

    async def _until_busy(self, worker: DriverProcess) -> None:
        def is_busy() -> bool:
            ages_ms = (time.time() * 1_000 - at_ms for at_ms in worker.running.values())
            return any(0.1 < age_ms / SLOW_HANDLER_MS < 0.7 for age_ms in ages_ms)

        with contextlib.suppress(TimeoutError):
            await eventually(lambda: is_busy() or self._draining.is_set(), BUSY_TIMEOUT_S)

    async def terminate_a_worker(self) -> None:
        """Send SIGTERM to the worker with the most running handlers, unless one is restarting."""
        if all(each.ready for each in self.workers):
            max(self.workers, key=lambda worker: len(worker.running)).terminate()

    async def tell(self, stories: Iterable[Story]) -> None:
        """Play stories at the same time, beside the usual traffic."""
        await asyncio.gather(*map(self._tell, stories))

    def slow_down(self, factor: float) -> None:
        """Multiply the gaps between bursts and between stories by ``factor`` from now on."""
        self._slowdown = factor

    def heal(self) -> None:
        """Note that the faults are over."""
        self._is_calm = self._calms_down

    def stop_producing(self) -> None:
        """Enqueue no further tasks."""
        self._draining.set()

    async def drain(self, timeout_s: float) -> None:
        """Wait until the queue is empty or the timeout expires, and log the remaining tasks.

        Raises:
            ClusterError: the requests that were in progress did not end.
        """
        self.stop_producing()
        await eventually(
            lambda: self._producing.done() or self.problems,
            REQUESTS_END_TIMEOUT_S,
            "the application's requests did not end",
            error=ClusterError,
        )
        until_s, empty = time.monotonic() + timeout_s, 0
        while not self.problems:
            self._producing.result()
            inventory = await self._inspect()
            empty = 0 if inventory.pending or inventory.error else empty + 1
            is_over = empty >= EMPTY_INVENTORIES if empty else time.monotonic() > until_s
            if is_over and not self.problems:
                self._record(inventory)
                return
            await asyncio.sleep(INSPECT_PERIOD_S)

    async def _inspect(self) -> Inventory:
        self._producer.send(Inspect())
        with contextlib.suppress(TimeoutError):
            await eventually(lambda: self._inventories or self.problems, REPLY_TIMEOUT_S)
        return self._inventories.pop() if self._inventories else Inventory(error="no reply")

    async def _produce(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._terminate_workers())
            for stream in self._streams:
                group.create_task(self._play(stream))
            for burst in self._traffic:
                if self._draining.is_set():
                    return
                if len(self._replies) < IN_FLIGHT_MAX_COUNT:
                    for task in burst:
                        group.create_task(self._submit(task))
                await self._pause(self._slowdown * len(burst) / self._rate)

    async def _pause(self, seconds: float) -> None:
        """Sleep, but not beyond the beginning of the drain."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._draining.wait()

    async def _terminate_workers(self) -> None:
        for wait_s, worker in zip(self._sigterms, itertools.cycle(self.workers)):
            await self._pause(wait_s)
            await self._until_busy(worker)
            if self._draining.is_set() or self._is_calm:
                return
            if all(each.ready for each in self.workers):
                worker.terminate()

    async def _play(self, stream: Stream) -> None:
        slots = asyncio.Semaphore(stream.at_once)
        async with asyncio.TaskGroup() as group:
            for story, gap_s in stream.stories:
                await slots.acquire()
                if self._draining.is_set() or self._is_calm:
                    return
                told = self._tell_and_wait(story) if stream.awaits_handlers else self._tell(story)
                group.create_task(told).add_done_callback(lambda _: slots.release())
                await self._pause(self._slowdown * gap_s)

    async def _tell_and_wait(self, story: Story) -> None:
        ids = {request.id for step in story for request in step.requests}
        self._unstarted |= ids
        await self._tell(story)
        with contextlib.suppress(TimeoutError):
            await eventually(
                lambda: ids.isdisjoint(self._unstarted) or self._draining.is_set(),
                BUSY_TIMEOUT_S,
                poll_s=INSPECT_PERIOD_S,
            )

    async def _tell(self, story: Story) -> None:
        skips = False
        for requests, after_s, need in story:
            if need != "always" and (skips or self._draining.is_set()):
                continue
            await self._pause(after_s)
            if need == "always":
                await asyncio.gather(*map(self._insist, requests))
                continue
            results = await asyncio.gather(*map(self._request, requests))
            skips = need == "required" and any(each.outcome != "ok" for each in results)

    async def _insist(self, request: Enqueue | Call) -> None:
        until_s = time.monotonic() + INSIST_S
        for number in itertools.count(1):
            again = msgspec.structs.replace(request, id=f"{request.id}/{number}")
            result = await self._request(again)
            is_done = result.outcome == "ok" or result.error in _FINAL_ERRORS
            if is_done or self.problems or time.monotonic() > until_s:
                return
            await asyncio.sleep(INSIST_PERIOD_S)

    async def _submit(self, task: PlannedTask) -> None:
        result = await self._request(task.request)
        if task.cancel_after_s is not None and result is not _NO_RESULT:
            await asyncio.sleep(task.request.at_ms / 1_000 + task.cancel_after_s - time.time())
            await self._request(Cancel(task.request.id))

    async def _request(self, request: Enqueue | Cancel | Call) -> Result:
        request.at_ms = time.time() * 1_000
        self._record(request)
        reply = self._replies[request.id] = asyncio.get_running_loop().create_future()
        self._producer.send(request)
        try:
            # A request without a result in the log has an unknown outcome.
            await asyncio.wait([reply], timeout=REPLY_TIMEOUT_S)
        finally:
            del self._replies[request.id]
        return reply.result() if reply.done() else _NO_RESULT

    def _receive(self, event: Output | Signalled) -> None:
        if isinstance(event, Inventory):
            self._inventories.append(event)
            return
        self._record(event)
        if isinstance(event, Start) or (isinstance(event, Result) and event.outcome != "ok"):
            self._unstarted.discard(event.id)
        if isinstance(event, Result):
            reply = self._replies.get(event.id)
            if reply is not None and not reply.done():
                reply.set_result(event)

    def _record(self, event: Event) -> None:
        if isinstance(event, Enqueue):
            event = msgspec.structs.replace(event, payload="")
        self._log.write(msgspec.json.encode(event) + b"\n")
