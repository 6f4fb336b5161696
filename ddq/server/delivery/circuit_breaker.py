"""A circuit breaker: skips unresponsive shards and probes them in the background."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from dataclasses import dataclass
from enum import Enum
from typing import Any

from ddq.base.spawning import start_soon
from ddq.errors import DdqError, Overloaded, StoreMalformed, StoreUnreachable, Unavailable
from ddq.server.delivery.shard_query import SHARE_S, cancel_all

log = logging.getLogger(__name__)

PROBE_INTERVAL_S = 0.25


class State(Enum):
    """The health of a shard, or of a topic's record in the registry."""

    PRESENT = "answers, as far as this process knows"
    SUSPECT = "a call did not wait for its answer, and a probe is in flight"
    ABSENT = "failed, or was silent for SHARE_S; calls skip it until a probe succeeds"
    SLOW = "ABSENT, but probes succeed late; calls query it only to lease the tasks that it has"


def is_shard_failure(error: BaseException) -> bool:
    """Return whether an error is about one shard or its node, and says nothing of the others."""
    return isinstance(error, Unavailable | Overloaded | StoreMalformed)


@dataclass(frozen=True, slots=True)
class Probe:
    """Callbacks that probe an unresponsive shard or topic record.

    Attributes:
        probe: returns the number of ready tasks, or raises DdqError. It has its own timeout.
        wanted: returns whether a call waits for the shard.
        on_return: takes the result of a successful probe.
    """

    probe: Callable[[], Awaitable[int]]
    wanted: Callable[[], bool]
    on_return: Callable[[int], None]


@dataclass(slots=True)
class _Circuit:
    error: DdqError | None = None
    asked: bool = True
    lag_s: float = 0.0


class CircuitBreaker:
    """Skips unresponsive shards and topic records, by name, until a probe succeeds."""

    def __init__(self) -> None:
        self._open: dict[str, _Circuit] = {}
        self._tasks: set[asyncio.Task[Any]] = set()

    def state(self, name: str) -> State:
        """Return the health of ``name``."""
        if (circuit := self._open.get(name)) is None:
            return State.PRESENT
        return State.SLOW if circuit.lag_s else State.ABSENT if circuit.error else State.SUSPECT

    def lag_s(self, name: str) -> float:
        """Return how long the last probe took if ``name`` is SLOW, and otherwise 0."""
        return self._open[name].lag_s if name in self._open else 0.0

    def error(self, name: str) -> DdqError | None:
        """Return the error for which ``name`` is skipped, or None."""
        if (circuit := self._open.get(name)) is None or circuit.error is None:
            return None
        circuit.asked = True
        return circuit.error.copy()

    def note(self, name: str, error: DdqError | None, watch: Probe) -> None:
        """Probe ``name`` until it answers or no call needs it. With an error, skip it meanwhile."""
        if (circuit := self._open.get(name)) is None:
            circuit = self._open[name] = _Circuit()
            self._spawn(self._watch(name, circuit, watch))
        if error and not circuit.error:
            log.warning(
                "%(shard)s is skipped until it answers, so workers get no tasks from it: %(error)s",
                {"shard": name, "error": error},
            )
        circuit.error = error.copy() if error else circuit.error

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        # The task outlives the request, so it must not inherit the request's context.
        self._tasks.add(task := start_soon(work, name="ddq probe", context=Context()))
        task.add_done_callback(self._tasks.discard)
        return task

    async def _watch(self, name: str, circuit: _Circuit, watch: Probe) -> None:
        try:
            while True:
                if circuit.error:
                    await asyncio.sleep(PROBE_INTERVAL_S)
                    if not (circuit.asked or watch.wanted()):
                        return
                    circuit.asked = False
                # A late probe continues beside the next one, to tell SLOW from ABSENT.
                await asyncio.wait([probe := self._spawn(_probe(circuit, watch))], timeout=SHARE_S)
                late = StoreUnreachable(f"{name} did not answer within {SHARE_S:g} s")
                if not isinstance(result := probe.result() if probe.done() else late, DdqError):
                    break
                self.note(name, result, watch)
        finally:
            del self._open[name]
        if circuit.error:
            log.info("%(shard)s answers again; delivery of its tasks resumes", {"shard": name})
        watch.on_return(result)

    async def close(self) -> None:
        """Cancel all probes."""
        await cancel_all(self._tasks)


async def _probe(circuit: _Circuit, watch: Probe) -> int | DdqError:
    began_s = asyncio.get_running_loop().time()
    try:
        ready = await watch.probe()
    except DdqError as error:
        circuit.lag_s = 0.0
        return error if is_shard_failure(error) or not circuit.error else 0
    if (took_s := asyncio.get_running_loop().time() - began_s) >= SHARE_S:
        circuit.lag_s = took_s
        watch.on_return(ready)
    return ready
