"""The clients of a run: producers that make tasks, workers that take them, and operators."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Sequence
from typing import cast

from chaos.eventually import eventually
from chaos.history.callers import INSPECTED
from chaos.history.library import BlockingClient, WorkersClient
from chaos.history.notes import WRITE_PROBE
from chaos.history.recorder import Recorder
from chaos.history.streams import RecordedStreams
from chaos.history.writer import HistoryWriter
from chaos.workloads import Actor, Load, Workload, stakes
from chaos.workloads.actor import Crew, Part
from chaos.workloads.write_probe import keep_writing
from ddq.client import Access, Backoff, Client
from ddq.errors import DdqError, RollbackDetected

DRAIN_PERIOD_S = 0.5
NO_RETRY = Backoff(initial_s=3_600.0, max_s=3_600.0)
"""A client gives up at once if its next retry would come after the deadline."""
NO_RETRY_EVERY = 3
"""One of this many producers does not retry, since a retry hides a false error of a server."""
WORKERS_MAX_TASKS = 64
"""More than a Worker of any workload asks for at the same time."""


class ClientPool:
    """All producers and workers of a run.

    Args:
        clients: one for each order of the APIs, so that their first choices differ.
        seed: with an actor's name, the source of its random numbers.
        access: of ``clients``, for the further ones that the pool creates.
        all_retry: if False, some producers send each request only once.

    Attributes:
        stakes: the writes for a stranded leader; None unless the workload has inspectors.
    """

    def __init__(
        self,
        workload: Workload,
        writer: HistoryWriter,
        clients: Sequence[Client],
        *,
        seed: str,
        rate: float,
        access: Access | None = None,
        all_retry: bool = True,
    ) -> None:
        topics = [f"{workload.name}{n + 1}" for n in range(workload.topics)]
        self.load = load = Load(topics, rate)
        if any(not crew.has_key_limits for crew in workload.crews):
            load.crew_topic = f"{workload.name}0"
        if any(crew.has_key_limits for crew in workload.crews):
            load.key_topic = f"{workload.name}-keys"
        if any(crew.inspects for crew in workload.crews):
            load.inspected_topic = workload.name + INSPECTED
        unsharded = (load.key_topic, load.inspected_topic)
        self.topics = [name for name in (load.crew_topic, *unsharded, *topics) if name]
        self.shards = {name: 1 if name in unsharded else workload.shards for name in self.topics}
        self._workload = workload
        self._numbers = itertools.count(1)
        self._blocking = [BlockingClient(each, access) for each in clients if workload.blocking]
        asking = cast("Sequence[Client]", self._blocking or clients)
        self._impatient = (
            [] if all_retry else [Client(clients[-1].address, access=access, backoff=NO_RETRY)]
        )
        by_turn = [*[asking] * (NO_RETRY_EVERY - 1), self._impatient or asking]
        self._producers = [
            self._actor(f"p{n}", n, writer, by_turn[n % NO_RETRY_EVERY], seed)
            for n in range(workload.producers)
        ]
        self._workers = [
            self._actor(f"w{n}", n, writer, clients, seed) for n in range(workload.workers)
        ]
        self._operators = [
            self._actor(f"o{n}", n, writer, clients, seed)
            for n in range(workload.topics if workload.operate else 0)
        ]
        self._probes = [
            self._actor(f"{WRITE_PROBE}{n}", n, writer, clients, seed)
            for n in range(workload.topics if workload.pauses else 0)
        ]
        # A client stays with the server to which it has switched, which can leave a server idle.
        pins = any(crew.pinned for crew in workload.crews)
        self._pinned = [
            Client(each.address.partition(",")[0], access=access) for each in clients if pins
        ]
        self._inspecting = [
            Client(each.address.partition(",")[0], access=access, backoff=NO_RETRY)
            for each in clients
            if load.inspected_topic
        ]
        holders_count = len(stakes.KINDS) * len(self._inspecting)
        self._holders = [
            self._actor(f"stake{n}", n, writer, clients, seed) for n in range(holders_count)
        ]
        self.stakes = (
            stakes.StakeHolders(load.inspected_topic, self._holders) if self._holders else None
        )
        self._crews = [
            (crew, self._actor(f"{crew.name}{n}", n, writer, clients, seed, crew=crew))
            for crew in workload.crews
            for n in range(crew.count * len(clients))
        ]
        self._clients = clients
        self._observers = [
            self._actor(f"observer{n}", n, writer, clients, seed) for n in range(len(clients))
        ]
        self._producing: list[asyncio.Task[None]] = []

    def _actor(
        self,
        name: str,
        number: int,
        writer: HistoryWriter,
        clients: Sequence[Client],
        seed: str,
        *,
        crew: Crew | None = None,
    ) -> Actor:
        own = self._pinned if crew and crew.pinned else clients
        client = (self._inspecting if crew and crew.inspects else own)[number % len(clients)]
        if crew is None:
            taken = sum(each.share for each in self._workload.crews if not each.has_key_limits)
            share = (1 - taken) / self._workload.producers
        else:
            share = crew.share / (crew.count * len(clients))

        def workers_client() -> Client:
            """Stands in for one; each has processes of other names."""
            named = f"{name}x{next(self._numbers)}"
            return cast("Client", WorkersClient(writer, client, named, WORKERS_MAX_TASKS))

        return Actor(
            self.load,
            Recorder(writer, client, name),
            RecordedStreams(writer, client, name),
            workers_client,
            random.Random(f"{seed}/{name}"),
            number,
            share,
            server_recorders=[
                Recorder(writer, each, f"{name}api{n}") for n, each in enumerate(clients, 1)
            ],
        )

    def dead_retention_ms(self, topic: str) -> int:
        """Return the retention of dead tasks that a topic is to be created with."""
        return self._workload.dead_retention_ms if topic == self.topics[-1] else 0

    @property
    def unknowns(self) -> int:
        """Operations whose outcome is unknown."""
        return sum(
            actor.recorder.unknowns
            + actor.streams.unknowns
            + sum(each.unknowns for each in actor.server_recorders)
            for actor in (
                *self._producers,
                *self._workers,
                *self._operators,
                *self._probes,
                *self._observers,
                *self._holders,
                *(actor for _, actor in self._crews),
            )
        )

    @property
    def has_operated(self) -> bool:
        """Whether each operator has had all of its turns; True where there are none."""
        return all(actor.turns_left <= 0 for actor in self._operators)

    @contextlib.asynccontextmanager
    async def at_work(self) -> AsyncIterator[None]:
        """All are at work while the block runs; workers stay until its end."""
        async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as group:
            for client in self._blocking:
                stack.push_async_callback(client.close)
            for own in (*self._impatient, *self._pinned, *self._inspecting):
                stack.push_async_callback(own.close)
            workers = [
                group.create_task(
                    self._work(actor, self._workload.work), name=f"chaos {actor.name}"
                )
                for actor in self._workers
            ]
            self._producing = [
                group.create_task(
                    self._produce(actor, self._workload.produce), name=f"chaos {actor.name}"
                )
                for actor in self._producers
            ]
            if self._workload.operate is not None:
                self._producing += [
                    group.create_task(
                        self._produce(actor, self._workload.operate), name=f"chaos {actor.name}"
                    )
                    for actor in self._operators
                ]
            self._producing += [
                group.create_task(keep_writing(actor, topic), name=f"chaos {actor.name}")
                for actor, topic in zip(self._probes, self.load.topics, strict=False)
            ]
            for crew, actor in self._crews:
                rounds = (self._work if crew.drains else self._produce)(actor, crew.part)
                running = workers if crew.drains else self._producing
                running.append(group.create_task(rounds, name=f"chaos {actor.name}"))
            try:
                yield
            finally:
                self.load.producing = False
                self.load.stopped.set()
                for task in (*workers, *self._producing):
                    task.cancel()

    async def _produce(self, actor: Actor, part: Part) -> None:
        while self.load.producing:
            await part(actor)

    async def _work(self, actor: Actor, part: Part) -> None:
        while not self.load.stopped.is_set():
            await part(actor)

    def slow_down(self, factor: float, stretch: float = 1.0) -> None:
        """Divide the producers' rate by ``factor``, but not to below the workload's minimum.

        If the calm phase lasts ``stretch`` times as long as usual, divide the result by that too.
        """
        rate = self.load.rate
        self.load.rate = min(rate, max(rate / factor, self._workload.calm_rate_min)) / stretch

    async def stop_producing(self) -> None:
        """Returns when the last producer has finished what it was at."""
        self.load.producing = False
        await asyncio.gather(*self._producing)

    async def drain(self, timeout_s: float) -> bool:
        """Workers end whatever they get; True when there is nothing left to get."""
        self.load.draining = True
        try:
            await eventually(self._is_empty, timeout_s, poll_s=DRAIN_PERIOD_S)
        except TimeoutError:
            return False
        self.load.stopped.set()
        return True

    @property
    def served_client(self) -> Client:
        """A client whose API has served the last question."""
        return self._clients[self._observers[0].number]

    async def _is_empty(self) -> bool:
        """Whether no task is left; asked through the next API where one does not serve."""
        count = 0
        for topic in self.topics:
            try:
                stats = await self._observers[0].recorder.stats(topic, timeout_s=5.0)
                if stats.counts.dead and self.dead_retention_ms(topic):
                    # The retention would purge them while the journal and the counts are read.
                    await self._observers[0].recorder.delete_dead_tasks(topic, timeout_s=5.0)
                    count += stats.counts.dead
            except RollbackDetected:
                raise
            except DdqError:
                self._observers.append(self._observers.pop(0))
                return False
            count += stats.counts.scheduled + stats.counts.ready + stats.counts.leased
        return count == 0


__all__ = ["ClientPool"]
