"""An application of the library's Worker, on a topic of its own; worker_rules.py judges it."""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from redis.asyncio import Redis

from chaos.history.journal import Entry, read_journal
from chaos.simulation import rpc
from chaos.simulation.outcome import Finding
from chaos.simulation.plan import LEAD_S, Moment
from chaos.simulation.series import Series
from chaos.simulation.worker_handlers import Handlers, Script, draw_script
from chaos.simulation.worker_log import Life, WatchedClient
from chaos.simulation.worker_rules import MAX_ATTEMPTS, RULE, judge
from chaos.simulation.world import World
from chaos.systems.ddq.journal import write_journal
from ddq import client as ddq
from ddq.errors import DdqError
from ddq.worker import Worker

TOPIC = "jobs"
FEEDER = "feeder"
PAUSE_S = 1.5
"""The time between two batches of tasks while no Moment comes."""
STOP_S = 20.0
"""Worker.run returns within this time after the grace period."""
DRAIN_S = 45.0
"""gRPC takes 30 s to leave a silent server, and a suspect may be put off by 10 s."""
IDLE_S = 8.0
"""A healthy Worker takes a ready task within this time, even if its server has a silent link."""


class Application:
    """A producer, and a Worker in each process that calls ``work``."""

    def __init__(self, world: World) -> None:
        self._world, self._loop = world, world.loop
        self._rng = random.Random(f"{world.seed} application")
        self._numbers = itertools.count(1)
        self._handlers = Handlers(self._fail)
        self._workers: dict[str, tuple[Life, Worker]] = {}
        self._confirmed: list[str] = []
        self._findings: list[Finding] = []
        self._stops_share = self._rng.choice((0.0, 0.1, 0.3))
        self._is_producing = self._clocks_agree = True
        self._moment = asyncio.Event()
        self._series = Series(world)

    def _fail(self, summary: str) -> None:
        self._findings.append(Finding(self._loop.now_s, RULE, summary))

    # The producer

    async def create_topic(self, client: ddq.Client) -> None:
        """Create the topics."""
        policy = ddq.RetryPolicy(MAX_ATTEMPTS, timedelta(seconds=0.1), timedelta(seconds=0.1))
        settings = ddq.TopicSettings(default_retry_policy=policy, journal=True)
        await client.create_topic(TOPIC, shards=1, settings=settings)
        await self._series.create_topic(client)

    def start(self, client: Callable[[], ddq.Client]) -> None:
        """Start the producer in a process of its own."""
        self._world.start(FEEDER, lambda: self._produce(client()))
        self._series.start(client)
        self._world.listeners.append(self._aim)

    def _aim(self, moment: Moment) -> None:
        """Let handlers end, Workers stop and tasks arrive around a Moment."""
        self._clocks_agree &= not any(self._world.clock_errors_s.values())
        if not self._is_producing:
            return
        rng = self._rng
        for delivery, waiter in self._handlers.waiters.items():
            if rng.random() < 0.7:
                delivery.life.process.later(rng.uniform(0, 1.5 * LEAD_S), waiter.set)
        if moment in {Moment.FAULT, Moment.HEALING}:
            self._world.processes[FEEDER].soon(self._moment.set)
            self._stop_sometimes()

    def _stop_sometimes(self) -> None:
        for life, worker in self._workers.values():
            if self._rng.random() < self._stops_share:
                delay_s, now = self._rng.choice((0.0, 2 * LEAD_S, 0.3)), self._rng.random() < 0.3
                life.process.later(delay_s, partial(self._stop, life, worker, now=now))

    async def _produce(self, client: ddq.Client) -> None:
        # The first pause is short, so that a lease can be revoked before any fault.
        rng, process, pause_s = self._rng, self._loop.current, 0.1
        while self._is_producing:
            process.start(self._enqueue(client, [self._task() for _ in range(rng.randint(2, 4))]))
            if self._handlers.running and rng.random() < 0.6:
                delivery, task_id = rng.choice([*self._handlers.running.items()])
                # No Moment ends this handler, so that it lives to see its next heartbeat.
                self._handlers.waiters.pop(delivery, None)
                process.start(self._cancel(client, task_id, revokes=rng.random() < 0.7))
            self._moment.clear()
            try:
                await asyncio.wait_for(self._moment.wait(), pause_s)
                await asyncio.sleep(rng.uniform(0, LEAD_S))
            except TimeoutError:
                if self._is_producing:
                    self._stop_sometimes()
            pause_s = rng.uniform(0.5, 1.5) * PAUSE_S

    def _task(self) -> ddq.NewTask:
        rng = self._rng
        return ddq.NewTask(
            msgspec.json.encode(draw_script(rng)),
            f"j{next(self._numbers)}",
            expire_after=timedelta(seconds=1) if rng.random() < 0.15 else None,
        )

    async def _enqueue(self, client: ddq.Client, tasks: Sequence[ddq.NewTask]) -> None:
        with suppress(DdqError):
            results = await client.enqueue_batch(TOPIC, tasks)
            self._confirmed += [each.id for each in results if each.error is None]

    async def _cancel(self, client: ddq.Client, task_id: str, *, revokes: bool) -> None:
        with suppress(DdqError):
            await client.cancel(TOPIC, task_id, revoke_lease=revokes)

    # The workers

    async def work(self, servers: Sequence[str]) -> None:
        """Run one Worker after another in the running process."""
        process = self._loop.current
        process.start(self._series.work(servers))
        while process.is_alive:
            name = f"{process.name}_{next(self._numbers)}"
            life = self._draw_life(random.Random(f"{self._world.seed} {name}"))
            client = WatchedClient(rpc.address(servers))
            client.life, client.deliveries = life, self._handlers.deliveries
            async with client:
                worker = Worker(
                    client,
                    TOPIC,
                    self._handlers.handle,
                    concurrency=life.concurrency,
                    prefetch=life.prefetch,
                    lease=timedelta(seconds=life.lease_s),
                    max_run=timedelta(seconds=life.max_run_s),
                    grace=timedelta(seconds=life.grace_s),
                    poll=timedelta(seconds=2),
                    handle_signals=False,
                    on_settled=self._handlers.settled,
                    name=name,
                )
                self._workers[process.name] = life, worker
                await worker.run()
            if self._loop.now_s < life.stopped_s:
                self._fail(f"{life} has ended without a stop")
            elif not life.pauses and self._loop.now_s > life.overtime_s + STOP_S:
                self._fail(f"{life} took over {STOP_S:g} s to stop after its grace period")

    def _draw_life(self, rng: random.Random) -> Life:
        lease_s = rng.choice((1.0, 1.0, 1.5))
        life = Life(
            self._loop.current,
            concurrency=rng.choice((1, 2, 3, 4)),
            prefetch=rng.choice((None, None, 0, 2)),
            lease_s=lease_s,
            max_run_s=rng.choice((60.0, 60.0, 60.0, 0.5)),
            grace_s=rng.choice((0.2, 0.2, 2.0)),
            polls=rng.random() < 0.25,
            ticked_s=self._loop.now_s,
        )
        life.tick()
        return life

    def _stop(self, life: Life, worker: Worker, *, now: bool) -> None:
        now_s = self._loop.now_s
        self._world.tell(str(life), "is stopped" + " without grace" * now)
        life.stopped_s = min(life.stopped_s, now_s)
        life.overtime_s = min(life.overtime_s, now_s + (0.0 if now else life.grace_s))
        worker.stop(now=now)

    # The end

    def stop(self) -> None:
        """Stop the producer, and let the handlers end soon."""
        self._is_producing, self._handlers.hurries = False, True
        self._series.stop()
        self._clocks_agree &= not any(self._world.clock_errors_s.values())
        for delivery, waiter in self._handlers.waiters.items():
            delivery.life.process.soon(waiter.set)

    async def finish(self, client: ddq.Client) -> list[Finding]:
        """Let the Workers finish after ``stop``, and return the findings."""
        self._findings += await self._series.finish(client, clocks_agree=self._clocks_agree)
        if await self._drain(client):
            await self._call_the_roll(client)
        deliveries, confirmed = {**self._handlers.deliveries}, [*self._confirmed]
        entries = await self._journal()
        stored = {entry.id for entry in entries}
        for task_id in (each for each in confirmed if each not in stored):
            self._fail(f"task {task_id} was confirmed, but the store does not have it")
        return [*self._findings, *judge(entries, deliveries, clocks_agree=self._clocks_agree)]

    async def _counts(self, client: ddq.Client) -> ddq.TaskCounts | None:
        await asyncio.sleep(0.1)
        try:
            return (await client.stats(TOPIC)).counts
        except DdqError:
            return None

    async def _drain(self, client: ddq.Client) -> bool:
        end_s, counts = self._loop.now_s + DRAIN_S, None
        while self._loop.now_s < end_s:
            counts = await self._counts(client)
            if counts and not (counts.scheduled or counts.ready or counts.leased):
                return True
        self._fail(f"the Workers had not finished their tasks after {DRAIN_S:g} s: {counts}")
        return False

    async def _call_the_roll(self, client: ddq.Client) -> None:
        """Require each Worker to fill all its slots. Else one Worker could hide another's stall."""
        policy, payload = ddq.RetryPolicy(1_000), msgspec.json.encode(Script("roll call"))
        began_s = ready_s = self._loop.now_s
        present: set[str] = set()
        while absent := [
            life
            for name, (life, _) in self._workers.items()
            if name not in present and life.process.runs
        ]:
            counts, now_s = await self._counts(client), self._loop.now_s
            if not (counts and counts.ready):
                ready_s = now_s
            if counts and not (counts.ready or counts.scheduled):
                ids = [f"roll{next(self._numbers)}" for _ in range(8)]
                await self._enqueue(
                    client, [ddq.NewTask(payload, each, retry_policy=policy) for each in ids]
                )
            for life in absent:
                is_idle = now_s > ready_s + IDLE_S and life.was_healthy(now_s - IDLE_S, now_s)
                if self._handlers.running_count(life) == life.concurrency:
                    present.add(life.process.name)
                elif now_s > began_s + DRAIN_S or (is_idle and life.stopped_s == math.inf):
                    self._fail(f"{life} leaves a slot free, although tasks are ready")
                    return

    async def _journal(self) -> list[Entry]:
        # The journal's ids come from the real clock.
        self._world.network.is_traced = False
        async with Redis(host=self._world.leader.ip, protocol=2) as store:
            with TemporaryDirectory() as folder:
                await write_journal(Path(folder, TOPIC), store, {TOPIC: 1})
                self._world.network.is_traced = True
                return read_journal(Path(folder, TOPIC)).entries
