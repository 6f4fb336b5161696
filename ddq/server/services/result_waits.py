"""Lets a client spend the pause between two reads of a task here, where a hint can end the pause.

Nothing rests on the hint. Without it the wait runs out, and the client reads the task again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager

from ddq.config import Settings
from ddq.server.overload.connections import Connections
from ddq.server.transport.handler import idle_s
from ddq.server.workers.tracker import current_peer
from ddq.store.hints import DoneHint, Hint, HintSource, id_hash
from ddq.task import Outcome, Task, TaskState

WAIT_MAX_S = 1.0
"""get.lua keeps the shard's hints on for longer than this."""
TIMEOUT_SHARE = 0.5
"""The share of a call's timeout that may pass in the wait. The rest is for the second read."""
CALLS_SHARE = 0.25
"""The share of each limit for calls in flight that may wait. Further calls get a reply at once."""
_PENDING = frozenset({TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED})

Read = Callable[..., Awaitable[Outcome[Task]]]
"""Reads the task, and takes the keyword ``is_awaited`` of ``JobStore.get``."""


class ResultWaits:
    """The GetTask calls that wait for their task to end."""

    def __init__(
        self, settings: Settings, hints: HintSource, connections: Connections | None = None
    ) -> None:
        self._connections = connections or Connections(settings)
        self._max_count = int(CALLS_SHARE * settings.calls_running_max_count)
        self._peer_max_count = int(CALLS_SHARE * settings.connection_calls_max_count)
        self._count = 0
        self._peer_counts: Counter[str] = Counter()
        self._waits: dict[tuple[str, str], set[asyncio.Event]] = {}
        """By topic and hash of the id."""
        hints.listen(self._on_hint)

    async def read(
        self, topic: str, task_id: str, read: Read, wait_s: float, deadline_s: float
    ) -> Outcome[Task]:
        """Read a task, and read it again if it ends within ``wait_s``."""
        peer = current_peer.get()
        if self._count >= self._max_count or self._peer_counts[peer] >= self._peer_max_count:
            return await read(is_awaited=False)
        with self._connections.holding(peer) as may_hold:
            if not may_hold:
                return await read(is_awaited=False)
            # Before the read, or the hint could pass unseen.
            with self._listening((topic, id_hash(task_id)), peer) as hinted:
                return await self._read_until_ended(read, hinted, wait_s, deadline_s)

    async def _read_until_ended(
        self, read: Read, hinted: asyncio.Event, wait_s: float, deadline_s: float
    ) -> Outcome[Task]:
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        until_s = now_s + min(wait_s, WAIT_MAX_S, TIMEOUT_SHARE * (deadline_s - now_s))
        outcome = await read(is_awaited=True)
        # A hint may concern a task with the same hash, or a task that a successor has replaced.
        while outcome.unwrap().state in _PENDING and self._max_count:
            if not await _is_set_by(hinted, until_s):
                break
            hinted.clear()
            outcome = await read(is_awaited=True)
            if loop.time() >= until_s:
                break
        return outcome

    def end(self) -> None:
        """End all waits, and let no later call wait."""
        self._max_count = 0
        self._wake(self._waits)

    @contextmanager
    def _listening(self, key: tuple[str, str], peer: str) -> Iterator[asyncio.Event]:
        hinted = asyncio.Event()
        self._waits.setdefault(key, set()).add(hinted)
        self._count += 1
        self._peer_counts[peer] += 1
        try:
            yield hinted
        finally:
            self._count -= 1
            self._peer_counts[peer] -= 1
            if not self._peer_counts[peer]:
                del self._peer_counts[peer]
            self._waits[key].remove(hinted)
            if not self._waits[key]:
                del self._waits[key]

    def _on_hint(self, hint: Hint) -> None:
        if isinstance(hint, DoneHint):
            self._wake((hint.shard.topic, each) for each in hint.hashes)

    def _wake(self, keys: Iterable[tuple[str, str]]) -> None:
        for key in keys:
            for hinted in self._waits.get(key, ()):
                hinted.set()


async def _is_set_by(event: asyncio.Event, until_s: float) -> bool:
    """Wait for an event, and return whether it was set in time."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    try:
        async with asyncio.timeout_at(until_s):
            await event.wait()
    except TimeoutError:
        pass
    finally:
        idle_s.set(idle_s.get() + loop.time() - began_s)
    return event.is_set()
