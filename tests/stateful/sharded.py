"""A topic of several shards on a real store, and walks over it that the caller runs step by step.

A walk runs in a VirtualLoop. Its scripts wait in a list until the caller runs them on the store, so
other requests can come between any two of them, and their duration is chosen by the caller.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from typing import Any

from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.queue import QueueService
from ddq.store.operator_api import OperatorApi
from ddq.store.pipeline.runner import Call
from ddq.store.schema.keys import ShardId
from ddq.task import TopicSettings
from models.queue import effective
from tests.stateful.dump import read_shard
from tests.stateful.real import RealShard
from tests.stateful.virtual import VirtualLoop

NAME = "wide"
TIMEOUT_S = 10.0
"""Of each call of a walk."""


class ShardedTopic:
    """The store's side: short blocking calls, at a time that only ``advance`` changes."""

    def __init__(self, socket, shards, scripts=None):
        self.real = RealShard(socket, scripts)
        self.store, self.now_ms = self.real.store, self.real.clock.ms
        settings = TopicSettings(tombstone_retention_ms=86_400_000)
        self.topic, _ = self.run(self.store.topics.create, NAME, shards, settings)
        self.service = self.make(lambda: QueueService(self.store, ReadyNotifier(self.store.hints)))
        self._leaders = {}

    def make(self, factory):
        """Create an object that needs the store's event loop."""

        async def make():
            return factory()

        return self.real.wait(make())

    def call(self, request_id=""):
        """Return a call with plenty of real time."""
        deadline_s = self.real.runner.get_loop().time() + 60
        return Call(deadline_s, self.now_ms + round(TIMEOUT_S * 1_000), request_id)

    def run(self, method, *args, request_id="", **options):
        """Call a method of the store."""
        return self.real.wait(method(*args, call=self.call(request_id), **options))

    def advance(self, by_ms):
        """Move the clocks of the store and the server."""
        self.now_ms += by_ms
        self.real.clock.ms = self.now_ms
        self.real.set_clock(self.now_ms)

    def schedule(self, index, *actions):
        """Act as a shard's scheduler: promote, reap, expire or collect one batch each."""
        api, shard = self.store.scheduler_api, ShardId(NAME, index)
        if index not in self._leaders:
            self._leaders[index] = self.run(api.acquire, self.topic, shard, None).leadership
        for action in actions:
            held = () if action == "collect" else (self._leaders[index],)
            self.run(getattr(api, action), self.topic, shard, *held)

    def tasks(self, index):
        """Return a shard's tasks as readers see them, after a check of its keys."""
        shard = read_shard(self.real.redis, ShardId(NAME, index))
        return {name: effective(shard, task) for name, task in shard.tasks.items()}


@dataclass
class Script:
    """A script that a walk has sent, and that the store has not run yet."""

    index: int
    name: str
    args: Any
    options: dict[str, Any]
    reply: asyncio.Future
    sent_s: float


class SteppedCalls:
    """The server's side of the calls of one request; it stands in for the store's connection."""

    def __init__(self, store, steps_max_count):
        settings = replace(
            store.settings,
            promote_batch_count=1,
            purge_batch_count=1,
            operator_steps_max_count=steps_max_count,
        )
        self.loop = VirtualLoop()
        self.sent: list[Script] = []
        self.running = None
        self.deadline_s = 0.0
        self._api = OperatorApi(self, self, settings)

    async def run_on_shard(self, topic, index, name, args, call, **options):
        """Wait until the caller has run the script."""
        reply = self.loop.create_future()
        self.sent.append(Script(index, name, args, options, reply, self.loop.time()))
        return await reply

    def begin(self, method, *args, request_id, **options):
        """Begin a call of an OperatorApi method."""
        self.deadline_s = self.loop.time() + TIMEOUT_S
        call = Call(self.deadline_s, request_id=request_id)
        self.running = self.loop.create_task(getattr(self._api, method)(*args, call, **options))
        self.loop.settle()

    def close(self):
        """Cancel the call in flight."""
        if self.running:
            self.running.cancel()
            self.loop.settle()
        self.loop.close()
