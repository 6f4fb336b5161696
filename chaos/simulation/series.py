"""An App whose tasks run again and again. chaos/checker/end_to_end/series.py judges them."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from chaos.application.driver.handlers import SERIES_RULE, run_occurrence
from chaos.checker.end_to_end import ROUNDING_MS, series
from chaos.checker.end_to_end.log import Log
from chaos.history import application as lines
from chaos.simulation import rpc
from chaos.simulation.outcome import Finding
from chaos.simulation.world import EPOCH_S, World
from ddq import client as ddq
from ddq.app import App, current_job
from ddq.errors import DdqError, TaskFinished, TaskLeased, TaskNotFound

TOPIC = RULE = "series"
PLANNER = "planner"
DRAIN_S = 45.0
"""See DRAIN_S of application.py."""


class Series:
    """One series that lasts and is often saved again, and short ones that follow each other."""

    def __init__(self, world: World) -> None:
        self._world, self._loop = world, world.loop
        self._rng = random.Random(f"{world.seed} series")
        self._events: list[lines.Event] = []
        self._stopped, self._has_run = asyncio.Event(), asyncio.Event()
        self._findings: list[Finding] = []
        self._lanes: list[asyncio.Task[None]] = []
        self._app = App(TOPIC)

        async def repeated() -> None:
            await run_occurrence(current_job(), self._report)

        policy = ddq.RetryPolicy(2, timedelta(seconds=0.1))
        self._function = self._app.task(repeated, name="repeated", retry_policy=policy)

    @property
    def _now_ms(self) -> float:
        return 1_000 * (EPOCH_S + self._loop.now_s)

    def _report(self, fields: dict[str, Any]) -> None:
        self._events.append(lines.Occurrence(at_ms=self._now_ms, **fields))
        if fields["task"] == "lasting" and self._stopped.is_set():
            self._world.processes[PLANNER].soon(self._has_run.set)

    async def create_topic(self, client: ddq.Client) -> None:
        """Create the topic."""
        await client.create_topic(TOPIC, shards=1)

    async def work(self, servers: Sequence[str]) -> None:
        """Run the App's Worker in the running process."""
        times = {"lease": timedelta(seconds=1), "poll": timedelta(seconds=2)}
        async with ddq.Client(rpc.address(servers)) as client:
            await self._app.worker(client, handle_signals=False, name=TOPIC, **times).run()

    def start(self, connect: Callable[[], ddq.Client]) -> None:
        """Start and cancel series in a process of its own."""

        async def main() -> None:
            client, start = connect(), self._loop.current.start
            self._lanes += start(self._lasting(client)), start(self._short(client))

        self._world.start(PLANNER, main)

    async def _lasting(self, client: ddq.Client) -> None:
        await self._begin(client, "lasting", None)
        while not self._stopped.is_set():
            await self._save_again(client, "lasting")
            await self._pause()
        self._has_run.clear()
        await self._has_run.wait()
        await self._call("cancel", "lasting", lambda: client.cancel(TOPIC, "lasting"))

    async def _short(self, client: ddq.Client) -> None:
        for name in (f"short{number}" for number in itertools.count()):
            await self._begin(client, name, self._rng.choice((None, timedelta(seconds=0.5))))
            await self._pause()
            await self._call("cancel", name, lambda name=name: client.cancel(TOPIC, name))
            if self._stopped.is_set():
                return

    async def _pause(self) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), self._rng.uniform(1, 6))

    def _task(self, name: str, **options: Any) -> ddq.NewTask:
        task = self._function.options(task_id=name, **options, **SERIES_RULE).prepare().request.task
        assert task is not None
        return task

    async def _save_again(self, client: ddq.Client, name: str) -> None:
        task = self._task(name, on_conflict=ddq.OnConflict.DEBOUNCE_OR_FOLLOW)
        with suppress(DdqError):
            if (await client.enqueue_batch(TOPIC, [task]))[0].unwrap().created:
                what = f"{name} had ended, or an equal series has replaced it"
                self._findings.append(Finding(self._loop.now_s, RULE, what))

    async def _begin(self, client: ddq.Client, name: str, expire_after: timedelta | None) -> None:
        task = self._task(name, expire_after=expire_after)

        async def send() -> None:
            (await client.enqueue_batch(TOPIC, [task]))[0].unwrap()

        await self._call("start_series", name, send)

    async def _call(self, op: lines.Op, name: str, send: Callable[..., Awaitable[object]]) -> None:
        """Send a request until the store answers it."""
        while True:
            self._events.append(lines.Call(name, op, TOPIC, name, at_ms=self._now_ms))
            self._events.append(result := lines.Result("call", name, "ok"))
            try:
                await send()
            except DdqError as error:
                result.outcome = "failed" if error.definite else "unknown"
                result.error = type(error).__name__
                if not isinstance(error, TaskFinished | TaskLeased | TaskNotFound):
                    await asyncio.sleep(0.2)
                    continue
            finally:
                result.at_ms = self._now_ms
            return

    def stop(self) -> None:
        """Cancel the short series now, and the lasting one once it has run again."""
        self._world.processes[PLANNER].soon(self._stopped.set)

    async def finish(self, client: ddq.Client, *, clocks_agree: bool) -> list[Finding]:
        """Wait for the end of all series after ``stop``, and return the findings."""
        findings, end_s = self._findings, self._loop.now_s + DRAIN_S
        while not await self._is_drained(client):
            if self._loop.now_s > end_s:
                what = (
                    "went on after its cancel" if self._has_run.is_set() else "has stopped running"
                )
                findings.append(Finding(self._loop.now_s, RULE, f"a series {what}"))
                break
        early_ms = ROUNDING_MS if clocks_agree else math.inf
        return findings + [
            Finding(each.at_ms / 1_000 - EPOCH_S, RULE, f"{each.task} {each.detail}")
            for each in series.violations(Log(self._events, None), early_ms)
        ]

    async def _is_drained(self, client: ddq.Client) -> bool:
        await asyncio.sleep(0.2)
        if all(lane.done() for lane in self._lanes):
            with suppress(DdqError):
                counts = (await client.stats(TOPIC)).counts
                return not (counts.scheduled or counts.ready or counts.leased)
        return False
