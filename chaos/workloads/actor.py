"""One producer or worker: a recorded client with its own random numbers and pace."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TypeVar

from chaos.history.recorder import Recorder
from chaos.history.streams import RecordedStreams
from ddq.client import Client, Lease
from ddq.errors import DdqError

Choice = TypeVar("Choice")

TIMEOUTS_S = (1.5, 4.0, 10.0)
"""How long callers wait: the short ones see unknown outcomes, the long ones repeat through it."""
PACE_STEP_S = 0.5
"""How often a waiting producer checks whether the drain has begun."""


@dataclass(eq=False, slots=True)
class Load:
    """What all actors of a run share.

    Attributes:
        topics: where their tasks go.
        rate: operations a second that the producers of the run start together.
        producing: False once no new task is to come.
        healed: the faults are over; what is due long after would only be waited for.
        draining: a worker that gets a task ends it, at once and for good.
        stopped: set when workers have nothing left to do.
        recent: topic and id of tasks that were acknowledged last, by any producer: who asks for
            them does so through another API than who enqueued them.
        crew_topic: a further topic that only the workload's crews use; empty without crews.
        awaited: task id in ``crew_topic`` → the future in which an actor awaits the task's lease.
        round_trip_s: how long the latest confirmed enqueue of an aimed task took.
        key_topic: the topic of the crews with key limits, which has one shard; empty without them.
        polled: the ids in ``key_topic`` that were leased last.
        stale: task id in ``key_topic`` → an earlier lease, whose holder has yet to ack.
        inspected_topic: the topic of the crew that inspects, which has one shard; empty without it.
        is_calm: returns whether a storm's round is past its deadline.
    """

    topics: Sequence[str]
    rate: float
    producing: bool = True
    healed: bool = False
    draining: bool = False
    stopped: asyncio.Event = field(default_factory=asyncio.Event)
    recent: deque[tuple[str, str]] = field(default_factory=lambda: deque(maxlen=50))
    crew_topic: str = ""
    awaited: dict[str, asyncio.Future[Lease]] = field(default_factory=dict)
    round_trip_s: float = 0.0
    key_topic: str = ""
    polled: deque[str] = field(default_factory=lambda: deque(maxlen=100))
    stale: dict[str, Lease] = field(default_factory=dict)
    inspected_topic: str = ""
    is_calm: Callable[[], bool] = bool


@dataclass(eq=False, slots=True)
class Actor:
    """One logical process.

    Attributes:
        streams: what it can lease by, beside its recorder.
        workers_client: makes what a Worker of the library takes for its client.
        number: of its kind, from 0.
        share: of the load's rate.
        turns_left: until ``next_of`` has given each choice, and the first one again: at the start
            of a run that one has nothing to work on.
        server_recorders: one recorder per API server, whose client prefers that server.
    """

    load: Load
    recorder: Recorder
    streams: RecordedStreams
    workers_client: Callable[[], Client]
    rng: random.Random
    number: int
    share: float
    _count: int = 0
    _turns: int = 0
    turns_left: float = math.inf
    _next_s: float = 0.0
    server_recorders: Sequence[Recorder] = ()

    @property
    def name(self) -> str:
        """The name of the process, in each of its lives."""
        return self.recorder.process.partition(".")[0]

    def topic(self) -> str:
        """One of them."""
        return self.rng.choice(self.load.topics)

    def new_id(self) -> str:
        """An id that no other actor gives."""
        self._count += 1
        return f"{self.name}-{self._count}"

    def next_of(self, choices: Sequence[Choice]) -> Choice:
        """One after the other, so that a short run has them all; actors begin at different ones."""
        self._turns += 1
        self.turns_left = len(choices) + 1 - self._turns
        return choices[(self.number + self._turns) % len(choices)]

    def timeout_s(self) -> float:
        """How long this request may take."""
        return self.rng.choice(TIMEOUTS_S)

    async def pace(self, operations: int = 1) -> None:
        """Waits for its turn: so many operations at the share of the rate that is its own."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        # What was missed while a request hung is not caught up: the load would come in one lump.
        self._next_s = max(self._next_s, now_s - 1.0)
        self._next_s += operations / (self.load.rate * self.share) * self.rng.uniform(0.5, 1.5)
        if self._next_s > now_s:
            await self.rest(self._next_s - now_s)

    async def rest(self, duration_s: float) -> None:
        """Sleep, but return early once the drain has begun, which waits for every producer."""
        sleeping = asyncio.create_task(asyncio.sleep(duration_s), name="chaos rest")
        try:
            while True:
                await asyncio.wait([sleeping], timeout=PACE_STEP_S)
                if sleeping.done() or not self.load.producing:
                    return
        finally:
            sleeping.cancel()


@contextlib.contextmanager
def refused() -> Iterator[None]:
    """Errors are expected, and the recorder records them."""
    with contextlib.suppress(DdqError):
        yield


def ms(value: float) -> timedelta:
    """A span."""
    return timedelta(milliseconds=value)


Part = Callable[[Actor], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Crew:
    """Further actors of a workload, on a topic that its workers and operators leave alone.

    Attributes:
        name: the prefix of the actors' names.
        part: one round of an actor.
        count: the number of actors for each server.
        share: the fraction of the load's rate that the crew takes from the producers.
        drains: the actors stay until the drain is over, like workers.
        pinned: an actor's ``recorder`` never switches to another server.
        has_key_limits: the actors use the load's ``key_topic`` instead of its ``crew_topic``.
            Their share comes on top of the load's rate.
        inspects: the actors use the load's ``inspected_topic``. An actor's ``recorder`` is pinned,
            and never retries.
    """

    name: str
    part: Part
    count: int
    share: float = 0.0
    drains: bool = False
    pinned: bool = False
    has_key_limits: bool = False
    inspects: bool = False


@dataclass(frozen=True, slots=True)
class Workload:
    """What the clients of a run do.

    Attributes:
        produce: one round of a producer; it paces itself.
        work: one round of a worker: retrieve and what follows.
        operate: one round of an operator; there is one for each topic. None: there is none.
        blocking: producers use the blocking client.
        shards: of each topic.
        pauses: producers write in bursts, so that a probe has to write between them.
        dead_retention_ms: of its last topic; the others keep their dead tasks.
        calm_rate_min: the lowest rate to which the calm phase slows the producers. It must leave
            enough tasks for the gate "waits judged in the calm".
        crews: further actors, on topics of their own.
    """

    name: str
    doc: str
    produce: Part
    work: Part
    producers: int = 12
    workers: int = 8
    topics: int = 2
    shards: int = 2
    operate: Part | None = None
    blocking: bool = False
    pauses: bool = False
    dead_retention_ms: int = 0
    calm_rate_min: float = 15.0
    crews: Sequence[Crew] = ()


__all__ = ["Actor", "Crew", "Load", "Workload", "ms", "refused"]
