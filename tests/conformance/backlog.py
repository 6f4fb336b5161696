"""Feeds quick tasks to a worker with prefetch, until some of them really wait for a slot."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from chaos.history.application import Start
from ddq.client import NewTask
from tests.conformance.relay import Poll, Relay
from tests.conformance.trial import LONG_LEASE, SLOTS, Trial, payload, require

FEED_COUNT = 100


def waits(poll: Poll) -> bool:
    """Return whether a reply has more tasks than even an idle worker can start."""
    return len(poll.ids) > SLOTS


def replace_payloads(poll: Poll, text: str) -> None:
    """Change the orders of one delivery. Nobody knows in advance which tasks will be prefetched."""
    for leased in poll.reply.tasks:
        leased.task.payload = text.encode()


class Backlog:
    """The tasks of a situation about prefetch.

    Attributes:
        options: returns further fields of the task with a given number.
    """

    def __init__(self, t: Trial, relay: Relay) -> None:
        self.relay = relay
        self.tasks: dict[str, NewTask] = {}
        self.options: Callable[[int], dict[str, Any]] = lambda _: {}
        self._t = t

    @classmethod
    async def set_up(cls, t: Trial, lease: timedelta = LONG_LEASE) -> Backlog:
        t.use_prefetch()
        await t.set_up(lease)
        return cls(t, await t.use_relay())

    async def feed_until(self, condition: Callable[[], Any], otherwise: str) -> Any:
        async def fed() -> Any:
            counts = (await self._t.admin.stats(self._t.topic)).counts
            if not condition() and not counts.scheduled + counts.ready:
                await self._feed()
            most = max((poll.request.max_tasks for poll in self.relay.polls), default=0)
            require(most <= SLOTS, f"the worker set max_tasks to {most} for {SLOTS} slots")
            return condition()

        return await self._t.until(fed, otherwise)

    async def _feed(self) -> None:
        t, text, first = self._t, payload().encode(), len(self.tasks)
        names = {n: f"task-{n:05}" for n in range(first, first + FEED_COUNT)}
        tasks = {name: NewTask(text, name, **self.options(n)) for n, name in names.items()}
        self.tasks |= tasks
        # The server prefetches only tasks that have been due for 20 ms.
        await t.admin.pause_topic(t.topic)
        await t.admin.enqueue_batch(t.topic, [*tasks.values()])
        await asyncio.sleep(0.05)
        await t.admin.resume_topic(t.topic)

    async def at_prefetch(self, act: Callable[[Poll], Awaitable[None]]) -> Poll:
        """Return the first reply whose tasks must wait. ``act`` gets it before the worker does."""
        caught: list[Poll] = []

        async def catch(poll: Poll) -> None:
            if waits(poll) and not caught:
                caught.append(poll)
                await act(poll)

        self.relay.on_reply = catch
        await self.feed_until(lambda: caught, "the worker did not prefetch")
        return caught[0]

    async def drains(self) -> None:
        async def is_empty() -> bool:
            counts = (await self._t.admin.stats(self._t.topic)).counts
            require(not counts.dead, f"{counts.dead} tasks are DEAD")
            return not counts.scheduled + counts.ready + counts.leased

        await self._t.until(is_empty, "the tasks did not finish")
        await self._t.until(lambda: self._runs().keys() == self.tasks.keys(), "not all tasks ran")

    async def runs_once(self) -> None:
        """Require that each task runs exactly once, and succeeds in its first attempt."""
        await self.drains()
        task_id, runs = self._runs().most_common(1)[0]
        require(runs == 1, f"{task_id} ran {runs} times")
        self.require_attempts(1)

    def require_attempts(self, most: int) -> None:
        for task in (leased.task for poll in self.relay.polls for leased in poll.reply.tasks):
            require(task.attempt <= most, f"{task.id} needed {task.attempt} attempts")

    def _runs(self) -> Counter[str]:
        return Counter(line.id for line in self._t.lines(Start))
