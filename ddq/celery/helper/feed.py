"""Fetches the messages of one Kombu connection."""

import asyncio
import contextlib
import time
from collections.abc import Coroutine
from datetime import timedelta
from typing import Any

from ddq import errors
from ddq.celery import frames
from ddq.celery.helper.context import REJECTIONS, RETRY_PAUSE_S, Context
from ddq.celery.helper.leases import Held, Leases
from ddq.celery.helper.listeners import CLAIM, Claim, Listeners
from ddq.client import Lease

POLL = timedelta(seconds=1)
"""A change of the queues takes effect after this long. A cancelled poll could strand its leases."""
TOPICS_MAX_COUNT, TASKS_MAX_COUNT = 16, 1_000
"""The limits of one Retrieve."""
INBOX_PREFETCH_COUNT = 100
GATHER_S = 0.02
HUNG_TICKS_COUNT = 10
"""The number of checks within ``hung_s``."""
UNASKED_S = 1.0
"""Until then, a delivery's task may start without asking, and the helper may not know that yet."""


class Consumer:
    """Delivers the messages of some topics, while Celery holds fewer than ``limit`` of them."""

    def __init__(self, feed: "Feed") -> None:
        self._feed, self._context, self._leases = feed, feed.context, feed.leases
        self._queues: dict[str, str] = {}
        self._limit = 0
        self._held: dict[int, Held] = {}
        self._room = asyncio.Event()
        self._fetching: asyncio.Task[None] | None = None
        self.claim: Claim | None = None
        """Set if the topic is an inbox."""
        self.is_gated = False
        """Whether the messages are a worker's tasks, so that the helper learns of their start."""
        self.is_solo = False

    @property
    def is_idle(self) -> bool:
        """Whether the consumer has no topic."""
        return not self._queues

    @property
    def topics(self) -> set[str]:
        """The topics that the consumer reads."""
        return set(self._queues)

    def subscribe(self, queues: dict[str, str], limit: int) -> None:
        """Set the topics with the labels of their consumers, and the prefetch limit."""
        self._queues, self._limit = queues, limit
        self._room.set()
        if queues and (self._fetching is None or self._fetching.done()):
            self._fetching = self._feed.start(self._fetch())
        elif not queues and self.claim and self._fetching:
            # The inbox's next owner must not lose a message to this poll.
            self._fetching.cancel()
            self._fetching = None

    def requeue(self) -> None:
        """Return all messages that Celery holds. Those of an inbox are for no other listener."""
        for held in [*self._held.values()]:
            how = "release" if self.is_gated and not held.has_begun else "requeue"
            self._leases.settle(held.number, "ack" if self.claim else how)

    def hand_on(self) -> None:
        """Return the tasks that a hung worker has not started."""
        why = f"its worker has read no message for {self._context.settings.hung_s:g} s (hung_s)"
        for held in [*self._held.values()]:
            if not held.has_begun and time.monotonic() - held.leased_s > UNASKED_S:
                self._context.warn("a waiting task goes to another worker", why)
                self._leases.settle(held.number, "release", why)

    @property
    def _is_paused(self) -> bool:
        return self.is_gated and self._feed.is_hung

    def wake(self) -> None:
        """Check again whether messages may be fetched."""
        self._room.set()

    def hold(self, lease: Lease) -> Held | None:
        """Count a lease against the limit; see ``Leases.add``."""
        if held := self._leases.add(lease, self._on_settle):
            self._held[held.number] = held
        return held

    def _on_settle(self, held: Held) -> None:
        assert held.settling is not None
        self._feed.await_at_close(held.settling)
        self._held.pop(held.number, None)
        self._room.set()

    async def _gather_room(self) -> None:
        """Let a solo worker finish some of its waiting tasks, instead of fetching one for each."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GATHER_S):
                while len(self._held) > self._limit / 2:
                    self._room.clear()
                    await self._room.wait()

    async def _fetch(self) -> None:
        turn, empty_count, has_gathered = 0, 0, False
        while self._queues:
            if (room := self._limit - len(self._held)) <= 0 or self._is_paused:
                self._room.clear()
                await self._room.wait()
                continue
            if self.is_solo and room < self._limit / 2 and not has_gathered:
                has_gathered = True
                await self._gather_room()
                continue
            has_gathered = False
            turn, groups_count = turn + 1, -(-len(self._queues) // TOPICS_MAX_COUNT)
            # While another group has a backlog, an empty group must not cause a pause.
            wait = POLL if groups_count == 1 else POLL / 10 * (empty_count >= groups_count)
            try:
                leases = await self._context.client.retrieve(
                    [*self._queues][turn % groups_count :: groups_count],
                    max_tasks=min(room, TASKS_MAX_COUNT),
                    lease=self._context.lease,
                    wait=wait,
                )
            except errors.DdqError as error:
                self._context.warn("cannot fetch messages, retrying", error)
                await asyncio.sleep(RETRY_PAUSE_S)
                continue
            empty_count = 0 if leases else empty_count + 1
            if data := b"".join(map(self._frame, leases)):
                self._feed.writer.write(data)

    def _frame(self, lease: Lease) -> bytes:
        """Hold a lease, and return its frame if Celery is to get the message."""
        if (held := self.hold(lease)) is None:
            return b""
        if (label := self._queues.get(lease.topic)) is None or self._is_paused:
            self._leases.settle(held.number, "release")
        elif self.claim and lease.task.key != self.claim.owner:
            self._leases.settle(held.number, "ack")
        else:
            return frames.pack("message", label, *held.fields(), body=lease.payload)
        return b""


class Listener(Consumer):
    """A consumer of an inbox, which keeps its claim."""

    _keeping: asyncio.Task[None] | None = None
    _label = ""

    async def open(self, listeners: Listeners, group: str, *, can_wait: bool) -> None:
        """Claim an inbox. A listener that ``can_wait`` for the store gets its inbox later."""
        self._listeners = listeners
        try:
            self.claim = await listeners.claim(group)
        except (errors.StoreFull, errors.TopicFull):
            pass  # The command may be a revoke, which must reach the store and can make room.
        except errors.DdqError as error:
            if not can_wait or isinstance(error, REJECTIONS):
                raise
        self._keeping = self._context.start(self._keep(group))

    def consume(self, label: str) -> None:
        """Start the deliveries."""
        self._label = label
        if self.claim:
            self.subscribe({self._listeners.inbox(self.claim): label}, INBOX_PREFETCH_COUNT)

    async def _keep(self, group: str) -> None:
        pause_s, is_lost = CLAIM.total_seconds() / 3 if self.claim else RETRY_PAUSE_S, False
        while True:
            await asyncio.sleep(pause_s)
            try:
                is_lost = is_lost or not self.claim or not await self._listeners.renew(self.claim)
                if is_lost:
                    # An outage has outlasted the claim.
                    self.subscribe({}, 0)
                    self.claim, is_lost = await self._listeners.claim(group), False
                    if self._label:
                        self.consume(self._label)
                await self._listeners.remove_dead()
                pause_s = CLAIM.total_seconds() / 3
            except errors.DdqError as error:
                self._context.warn("cannot claim an inbox for commands, retrying", error)
                pause_s = RETRY_PAUSE_S

    async def close(self) -> None:
        """Free the inbox. If that fails, its claim expires."""
        self.subscribe({}, 0)
        self.requeue()
        if self._keeping:
            self._keeping.cancel()
        if self.claim:
            with contextlib.suppress(errors.DdqError):
                await self._listeners.give_up(self.claim)


class Feed:
    """The consumers of one Kombu connection: one for each channel, and one for each listener."""

    def __init__(
        self, context: Context, leases: Leases, listeners: Listeners, writer: asyncio.StreamWriter
    ) -> None:
        self.context, self.leases, self.writer = context, leases, writer
        self._listeners = listeners
        self._channels: dict[str, Consumer] = {}
        self._inboxes: dict[str, Listener] = {}
        self._unfinished: set[asyncio.Task[object]] = set()
        self._is_closed = False
        self._watching: asyncio.Task[None] | None = None
        self._silent_ticks_count = 0

    @property
    def is_hung(self) -> bool:
        """Whether the worker has left a ping unanswered for ``hung_s``."""
        return self._silent_ticks_count > HUNG_TICKS_COUNT

    @property
    def topics(self) -> set[str]:
        """The topics of the queues that have a consumer."""
        return {topic for consumer in self._channels.values() for topic in consumer.topics}

    async def _watch(self) -> None:
        # Ticks instead of a clock: a helper that was frozen with its worker must not blame it.
        while True:
            await asyncio.sleep(self.context.settings.hung_s / HUNG_TICKS_COUNT)
            if not self._silent_ticks_count:
                self.writer.write(frames.pack("ping"))
            self._silent_ticks_count += 1
            for consumer in self._channels.values():
                if self.is_hung and consumer.is_gated:
                    consumer.hand_on()

    def await_at_close(self, task: asyncio.Task[object]) -> None:
        """Make ``close`` wait for a task."""
        self._unfinished.add(task)
        task.add_done_callback(self._unfinished.discard)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that ``close`` waits for."""
        self.await_at_close(task := self.context.start(work))
        return task

    def channel(self, name: str) -> Consumer:
        """Return the consumer of a channel."""
        if name not in self._channels:
            self._channels[name] = Consumer(self)
        return self._channels[name]

    async def listen(self, queue: str, group: str, label: str | None) -> None:
        """Give a queue an inbox, unless it has one. With a consumer's label, start to deliver."""
        if (listener := self._inboxes.get(queue)) is None:
            listener = Listener(self)
            await listener.open(self._listeners, group, can_wait=label is not None)
            self._inboxes[queue] = listener
        if self._is_closed:
            self.handle("unlisten", queue)
        elif label:
            listener.consume(label)

    def handle(self, verb: str, name: object, *fields: object) -> None:
        """Apply a frame from Celery. These have no reply."""
        if self.is_hung:
            for consumer in self._channels.values():
                consumer.wake()
        self._silent_ticks_count = 0
        match verb, name, fields:
            case "settle", int(number), (requeue,):
                self.leases.settle(number, "requeue" if requeue else "ack")
            case "release", int(number), ():
                self.leases.settle(number, "release")
            case "gated", str(channel), (bool(is_solo),):
                self.channel(channel).is_gated, self.channel(channel).is_solo = True, is_solo
                self._watching = self._watching or self.context.start(self._watch())
            case "unreadable", int(number), ():
                self.context.warn("a task is dead", "its payload is no message of Celery")
                self.leases.settle(number, "bury")
            case "subscribe", str(channel), (dict(queues), int(limit)):
                self.channel(channel).subscribe(queues, limit)
            case "requeue", str(channel), () if channel in self._channels:
                self._channels[channel].requeue()
                if self._channels[channel].is_idle:
                    del self._channels[channel]
            case "unlisten", str(queue), () if queue in self._inboxes:
                self.start(self._inboxes.pop(queue).close())

    async def close(self) -> None:
        """Return all messages, and wait for the acks for at most the timeout."""
        self._is_closed = True
        if self._watching:
            self._watching.cancel()
            asyncio.get_running_loop().call_later(POLL.total_seconds(), self.context.name_owed)
        for name, consumer in [*self._channels.items()]:
            consumer.subscribe({}, 0)
            self.handle("requeue", name)
        for queue in [*self._inboxes]:
            self.handle("unlisten", queue)
        # A poll in flight can lease a message that was just returned, and returns it again.
        await self.context.finish(self._unfinished)
