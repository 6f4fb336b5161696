"""Wakes Retrieves that wait when tasks of their topics become ready."""

from __future__ import annotations

import asyncio
import itertools
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from ddq.store.hints import Hint, HintSource, ReadyHint, Reset, TopicHint
from ddq.store.schema.keys import ShardId

ROUND_STEP_COUNT = 64
ROUND_STEP_S = 0.01
"""``notify_all`` wakes this many calls per step, about as fast as one store node answers them."""


class Waiter:
    """One waiting Retrieve, in the ``queues`` of its topics.

    Attributes:
        shards: the shards for which it was woken since its last round.
        taken: the shards for which its current or last round was woken.
        waits: False when its Retrieve has ended.
    """

    def __init__(self, topics: Sequence[str], queues: Sequence[_TopicWaiters] = ()) -> None:
        self.topics = topics
        self.shards: set[ShardId] = set()
        self.taken: frozenset[ShardId] = frozenset()
        self.waits = True
        self._asks_all = False
        self._queues = queues
        self._event = asyncio.Event()

    def notify(self, shard: ShardId | None) -> None:
        """Wake it, for one shard or for all."""
        # Kept also where it asks all shards: no other Retrieve was woken for this one.
        if shard is None:
            self._asks_all = True
        else:
            self.shards.add(shard)
        if not self._event.is_set():
            self._event.set()
            self.ask()

    @property
    def notified(self) -> bool:
        """Return whether it was woken and has not asked its shards yet."""
        return self._event.is_set()

    @property
    def has_news(self) -> bool:
        """Return whether ``wait`` would return at once."""
        return self.notified or any(queue.unheard for queue in self._queues)

    def take(self) -> frozenset[ShardId]:
        """Return the shards to query (empty for all), and reset the notifications."""
        if self._event.is_set():
            self._take_unheard()
        self.taken = frozenset(self.shards)
        asked = frozenset() if self._asks_all else self.taken
        self.shards.clear()
        self._asks_all = False
        self._event.clear()
        return asked

    def ask(self) -> None:
        """Mark the waiter as busy."""
        for queue in self._queues:
            queue.move(self, queue.busy)

    def rest(self) -> None:
        """Give up the waiter's priority, since it has received tasks."""
        self.taken = frozenset()

    async def wait(self, timeout_s: float) -> bool:
        """Wait to be woken; False if the time was over first."""
        if not self._event.is_set():
            for queue in self._queues:
                # If it was woken for nothing, it keeps its place.
                queue.move(self, queue.idle, first=bool(self.taken))
            self._take_unheard()
        try:
            async with asyncio.timeout(timeout_s):
                await self._event.wait()
        except TimeoutError:
            self.ask()
            return False
        return True

    def _take_unheard(self) -> None:
        """Wake it for what became ready while none was idle."""
        for queue in self._queues:
            while queue.unheard:
                self.notify(queue.unheard.pop())


class _TopicWaiters:
    """The Retrieves that wait for one topic. Each step costs the same however many there are.

    Attributes:
        idle: the calls that wait, the longest waiting first.
        busy: the calls that query shards or send a reply, either of which may take long.
        unheard: the shards that were hinted while no call was idle. The next call queries them.
    """

    def __init__(self) -> None:
        self.idle: OrderedDict[Waiter, None] = OrderedDict()
        self.busy: OrderedDict[Waiter, None] = OrderedDict()
        self.unheard: set[ShardId] = set()

    def __len__(self) -> int:
        return len(self.idle) + len(self.busy)

    def __iter__(self) -> Iterator[Waiter]:
        """Iterate over the waiters, idle ones first."""
        return itertools.chain(self.idle, self.busy)

    def move(self, waiter: Waiter, to: OrderedDict[Waiter, None], *, first: bool = False) -> None:
        """Move a waiter to ``idle`` or ``busy``."""
        self.remove(waiter)
        to[waiter] = None
        if first:
            to.move_to_end(waiter, last=False)

    def remove(self, waiter: Waiter) -> None:
        """Remove a waiter."""
        self.idle.pop(waiter, None)
        self.busy.pop(waiter, None)


class ReadyNotifier:
    """Hands each hint to as many waiting Retrieves as there are tasks, the longest waiting first.

    Attributes:
        hints: the source of the hints.
        topics_version: changes whenever a topic may have changed, or hints may have been lost.
    """

    def __init__(self, hints: HintSource) -> None:
        hints.listen(self.on_hint)
        self.hints = hints
        self.topics_version = 0
        self._listeners: list[Callable[[ReadyHint], None]] = []
        self._topics: dict[str, _TopicWaiters] = {}
        self._later: dict[ShardId, asyncio.TimerHandle] = {}
        self._round: OrderedDict[Waiter, None] = OrderedDict()
        self._step_left_count = ROUND_STEP_COUNT

    def listen(self, listener: Callable[[ReadyHint], None]) -> None:
        """Call ``listener`` with each hint of ready tasks."""
        self._listeners.append(listener)

    @contextmanager
    def waiting(self, topics: Sequence[str]) -> Iterator[Waiter]:
        """Register a waiter for these topics while the block runs."""
        queues = [self._topics.setdefault(topic, _TopicWaiters()) for topic in topics]
        waiter = Waiter(topics, queues)
        for queue in queues:
            queue.idle[waiter] = None
        try:
            yield waiter
        finally:
            waiter.waits = False
            for topic, queue in zip(topics, queues, strict=True):
                queue.remove(waiter)
                if not queue:
                    del self._topics[topic]
            # Woken, and ended before it asked: the tasks are still there for the next waiter.
            if waiter.notified:
                for shard in waiter.shards:
                    self.notify(shard, 1)

    def notify(self, shard: ShardId, count: int) -> None:
        """Wake up to ``count`` waiters for the shard."""
        if (queue := self._topics.get(shard.topic)) is None:
            return
        waiters = [*itertools.islice(queue.idle, count)]
        if count and not waiters:
            # None of the busy ones is chosen: it may ask a shard that hangs, or have a client that
            # does not read, while another one comes back and waits beside a ready task.
            queue.unheard.add(shard)
        for waiter in waiters:
            waiter.notify(shard)

    def notify_later(self, shard: ShardId, delay_s: float) -> None:
        """Wake one waiter for the shard after a delay, unless an earlier wake-up is pending."""
        loop = asyncio.get_running_loop()
        if (timer := self._later.get(shard)) is not None:
            if timer.when() <= loop.time() + delay_s:
                return
            timer.cancel()
        self._later[shard] = loop.call_later(delay_s, self._notify_now, shard)

    def _notify_now(self, shard: ShardId) -> None:
        del self._later[shard]
        self.notify(shard, 1)

    def notify_all(self, topic: str) -> None:
        """Wake all waiters of a topic, a few at a time, because each queries every shard."""
        if (queue := self._topics.get(topic)) is not None:
            self._round |= dict.fromkeys(queue)
            self._notify_next()

    def _notify_next(self) -> None:
        """Wake as many as this step has left, for whatever topics they wait."""
        while self._round and self._step_left_count:
            waiter, _ = self._round.popitem(last=False)
            if waiter.waits:
                if self._step_left_count == ROUND_STEP_COUNT:
                    asyncio.get_running_loop().call_later(ROUND_STEP_S, self._next_step)
                self._step_left_count -= 1
                waiter.notify(None)

    def _next_step(self) -> None:
        self._step_left_count = ROUND_STEP_COUNT
        self._notify_next()

    def wake(self) -> None:
        """Wake every Retrieve that waits, at once."""
        for queue in self._topics.values():
            for waiter in [*queue]:
                waiter.notify(None)

    def has_waiters(self, topic: str) -> bool:
        """Return whether a Retrieve waits for the topic."""
        return topic in self._topics

    def on_hint(self, hint: Hint) -> None:
        """Take a hint from the feed."""
        if isinstance(hint, ReadyHint):
            for listener in self._listeners:
                listener(hint)
            self.notify(hint.shard, hint.count)
        elif isinstance(hint, TopicHint):
            self.topics_version += 1
            self.notify_all(hint.topic)
        elif isinstance(hint, Reset):
            self.topics_version += 1
            for topic in self._topics:
                self.notify_all(topic)
