"""Runs one drill, and measures how long its loop stays silent after the last error."""

from __future__ import annotations

import asyncio
import math
import traceback
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import redis
from prometheus_client import Gauge

import ddq
from chaos.drills.catalogue import DOWN_AFTER_S, SILENCE_MAX_S
from chaos.drills.servers import DataNode, OwnServer, Sentinel, Server
from chaos.drills.wire import Matcher, Wire
from ddq.config import Settings
from ddq.store.runtime.open import Store, open_store
from ddq.store.schema.scripts import default_scripts
from ddq.store.topology import open_topology
from ddq.store.topology.url import StoreUrl
from ddq.telemetry.metrics import Metrics

_SETTINGS = Settings(
    data_nodes="3",
    durability="fast",
    down_after_ms=round(1_000 * DOWN_AFTER_S),
    store_timeout_ms=1_000,
    # The periodic scan would do the work of a retry that was never scheduled.
    sweep_interval_ms=3_600_000,
)
_TICK_S = 0.5
POLL_S = 0.05
_FUTILE_COMMANDS_COUNT = 1_500
"""A loop whose script does nothing may repeat it without a pause, which costs much real time."""
_DDQ = Path(ddq.__file__).parent


def script(name: str) -> Matcher:
    """Match the calls of one of ddq's scripts, by digest or with its source."""
    found = default_scripts()[name]
    calls = {(b"EVALSHA", found.sha1.encode()), (b"EVAL", found.source.encode())}
    return lambda sent: sent[:2] in calls


async def until(has_effect: Callable[[], object]) -> None:
    """Wait for an effect. ``Stage.play`` limits the wait."""
    while not has_effect():  # noqa: ASYNC110 - the store signals nothing
        await asyncio.sleep(POLL_S)


def gauge_value(gauge: Gauge, label: str) -> float | None:
    """Return a gauge's value for one label, or None if the gauge lacks the label."""
    samples = (sample for family in gauge.collect() for sample in family.samples)
    return next((each.value for each in samples if label in each.labels.values()), None)


class Servers(Protocol):
    """The servers that a drill changes and inspects, bypassing the wire. See ``Network``."""

    data: dict[int, DataNode]
    sentinels: dict[int, Sentinel]
    routes: dict[int, Server]
    own_server: OwnServer

    @property
    def store(self) -> redis.Redis:
        """Return the real store that runs the scripts."""

    def publish(self, server: Server, channel: str, message: str) -> None:
        """Send a message to the subscribers of one server's channel."""


class Outcome(NamedTuple):
    """How a drill ended.

    Attributes:
        errors_count: the number of injected errors; 0 if the loop never sent its request.
        silence_s: the time from the last error to the end of the drill.
        crash: the exception that ended the drill, if any, and where it was raised.
        pause_s, has_retried: see ``Wire``.
    """

    errors_count: int
    resumed: bool
    silence_s: float
    crash: str = ""
    pause_s: float = math.inf
    has_retried: bool = False


@dataclass(slots=True)
class Stage:
    """The store and the connections of one drill, which needs an event loop of its own."""

    url: StoreUrl
    wire: Wire
    servers: Servers
    _stores: list[Store] = field(default_factory=list)
    _tasks: list[asyncio.Task[object]] = field(default_factory=list)

    def open(self, metrics: Metrics | None = None, **settings: Any) -> Store:
        """Return a store of which no loop is running yet."""
        topology = open_topology(self.url)
        self._stores.append(open_store(topology, replace(_SETTINGS, **settings), metrics=metrics))
        return self._stores[-1]

    def start(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Run a loop until the drill ends. An exception in the loop ends the drill."""
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]

    async def play(self, drill: Drill, silence_max_s: float = SILENCE_MAX_S) -> Outcome:
        """Run a drill until its loop has resumed, has crashed, or has been silent for too long."""
        playing = self.start(drill(self))
        errors_count, silence_s, crash = 0, 0.0, ""
        try:
            while not (playing.done() or crash) and silence_s < silence_max_s:
                await asyncio.wait([playing], timeout=_TICK_S)
                # Count ticks instead of reading the clock, so that a stalled process is not blamed.
                silence_s = silence_s + _TICK_S if errors_count == self.wire.injected_count else 0.0
                errors_count = self.wire.injected_count
                crash = next(filter(None, map(_crash, self._tasks)), "")
                if self.wire.passed_count > _FUTILE_COMMANDS_COUNT and self.wire.has_retried:
                    break
            resumed = playing.done() and not crash
            return Outcome(
                errors_count, resumed, silence_s, crash, self.wire.pause_s, self.wire.has_retried
            )
        finally:
            await self._close()

    async def _close(self) -> None:
        # Cancel repeatedly: a cancellation that coincides with a timeout can be swallowed.
        while running := [task for task in self._tasks if task.cancel()]:
            await asyncio.wait(running, timeout=_TICK_S)
        for store in self._stores:
            await store.close()
        self.wire.disconnect()


Drill = Callable[[Stage], Coroutine[Any, Any, None]]
"""Starts a loop, chooses the command that fails, and returns once the loop has had its effect."""


def _crash(task: asyncio.Task[object]) -> str:
    if task.cancelled():
        return "CancelledError()"
    error = task.exception() if task.done() else None
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if error is None:
        return ""
    frames = traceback.extract_tb(error.__traceback__)
    # The innermost frames are often those of asyncio or redis-py.
    own = [each for each in frames if Path(each.filename).is_relative_to(_DDQ)]
    last = (own or frames)[-1]
    return f"{error!r} at {last.filename}:{last.lineno}"
