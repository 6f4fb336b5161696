"""Collects concurrent calls into batches: requests in the client, script runs in the server.

A call that finds a free slot is sent in the next turn of the event loop, with the other calls of
its turn. Calls that find none wait, and leave together when a batch finishes. So batches grow with
the load, and a lone call needs one task and no timer. A policy with an interval also spaces out the
small batches of a steady flow.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from ddq.base.spawning import start_soon

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")

SPREAD_MAX_S = 1.0
"""Deadlines in one batch are at most this far apart, because the earliest one applies to all."""
SPREAD_SHARE = 0.2
"""The same limit as a share of the time that is left, for short deadlines."""
SKIP_MAX_COUNT = 100
"""A batch is sent once this many entries did not fit; scanning all would take quadratic time."""
SWEEP_S = 1.0
"""Only entries this close to their deadline get a timer, which costs more than sending them."""
QUEUES_KEPT_COUNT = 256
"""Beyond this many keys, the batcher forgets the idle ones."""

BUSY_PER_S = 200.0
"""A slower flow never waits: an interval would collect too few tasks."""
MEMORY_S = 0.1
"""The time constant of the moving average of the flow."""
COUNTED_MAX_COUNT = 8
"""A round adds at most this many tasks to the average, so that one burst is not a flow."""
REST_MAX_S = 5.0
"""The longest time without waits after a series of useless waits."""


@dataclass(slots=True)
class Pace:
    """Spaces out a busy loop's rounds, so that a flow forms batches. A full batch need not ask.

    A round, such as a request or a script, costs as much as about ten more tasks in it. A loop that
    starts each round at once therefore uses all the CPU that it can get, even for a moderate flow.

    Attributes:
        interval_s: the longest wait from the start of a round to the start of the next round.
        rounds_count: the interval lasts at most this many rounds, so a fast machine waits less.
        round_s: the duration of the last round, for a loop that measures it.
        is_busy: whether the last round was part of a steady flow.
    """

    interval_s: float
    rounds_count: int = 4
    round_s: float = math.inf
    is_busy: bool = False
    _began_s: float = -math.inf
    _shared_s: float = -math.inf
    _per_s: float = 0.0
    _rest_s: float = 0.0
    _rest_until_s: float = -math.inf

    @property
    def next_s(self) -> float:
        """The earliest start of the next round, in the event loop's time."""
        if not self.is_busy:
            return -math.inf
        return self._began_s + min(self.interval_s, self.rounds_count * self.round_s)

    def must_wait(self, now_s: float) -> bool:
        """Return whether a round is too early; never if a test has frozen or rewound the clock."""
        return self._began_s < now_s < self.next_s

    def note(self, count: int, began_s: float) -> None:
        """Record a round with this many tasks."""
        self._per_s *= math.exp(-abs(began_s - self._began_s) / MEMORY_S)
        if count > 1:
            self._shared_s = began_s
        # Rounds of one task may be those of a lone caller, however fast they follow each other.
        may_wait = self._rest_until_s <= began_s < self._shared_s + MEMORY_S
        self.is_busy = may_wait and self._per_s >= BUSY_PER_S
        self._per_s += min(count, COUNTED_MAX_COUNT) / MEMORY_S
        self._began_s = began_s

    def note_wait(self, *, was_useful: bool) -> None:
        """Record whether tasks still arrived in the second half of a wait.

        If none did, the flow may come from a few callers that all wait for this round. Waits would
        only slow them down, so each useless wait suspends the waits for longer.
        """
        if was_useful:
            self._rest_s /= 2
        else:
            self._rest_s = min(4 * self._rest_s + self.interval_s, REST_MAX_S)
            self._rest_until_s = self._began_s + self._rest_s


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """Limits for the batches of one key.

    Attributes:
        slots: batches in flight.
        split_count: more waiting entries than this are divided among the free slots.
        wait_max_s: entries that find no slot for this long are all sent regardless.
        expired: without ``wait_max_s``, makes the error for an entry that waits past its deadline.
        linger_s: after a batch of several entries, wait until none has arrived for this long.
        linger_max_s: limit for that wait.
        interval_s: see Pace; applies while fewer than ``split_count`` entries are unfinished.
    """

    max_count: int
    max_bytes: int
    slots: int = 1
    split_count: int = 1
    wait_max_s: float | None = None
    expired: Callable[[], Exception] = TimeoutError
    linger_s: float = 0.0
    linger_max_s: float = 0.0
    interval_s: float = 0.0


@dataclass(eq=False, slots=True)
class Entry(Generic[T]):
    """One call.

    Attributes:
        id: appears at most once in a batch.
        deadline_s: in the event loop's time.
        result: set by the function that sends the batch.
        group: is the same for all entries of a batch.
        is_urgent: its batch does not wait for the policy's interval.
    """

    item: T
    id: str
    size_bytes: int
    deadline_s: float
    result: asyncio.Future[Any]
    group: str | None = None
    is_urgent: bool = False


class Batcher(Generic[K, T]):
    """Batches the entries that have the same key.

    Args:
        send: sends a batch and sets the results. What it raises goes to the remaining callers.

    Attributes:
        queues: by key. An idle queue stays, because it knows its key's pace.
        is_busy: whether the last batch had several entries.
    """

    def __init__(
        self, send: Callable[[K, list[Entry[T]]], Awaitable[None]], policy: BatchPolicy
    ) -> None:
        self.send = send
        self.policy = policy
        self.queues: dict[K, _Queue[K, T]] = {}
        self.is_busy = False
        self._queues_max_count = QUEUES_KEPT_COUNT

    async def submit(self, key: K, entry: Entry[T]) -> Any:
        """Return the entry's result. Cancelling withdraws it, unless it is already in flight."""
        queue = self.queues.get(key) or self._new_queue(key, entry.result.get_loop())
        queue.add(entry)
        try:
            return await entry.result
        except BaseException:
            queue.waiting_bytes -= queue.waiting.pop(entry, 0)
            raise

    def add(self, key: K, entry: Entry[T]) -> None:
        """Queue an entry without waiting for its result."""
        (self.queues.get(key) or self._new_queue(key, entry.result.get_loop())).add(entry)

    def flush(self) -> list[asyncio.Task[None]]:
        """End the waits for the interval. Return the tasks whose batches may have waited."""
        return [task for queue in self.queues.values() for task in queue.flush()]

    def free_slot(self, key: K, task: asyncio.Task[Any]) -> None:
        """Let the next batch go, although the task that runs ``send`` has not finished."""
        if (queue := self.queues.get(key)) is not None:
            queue.free_slot(task)

    def _new_queue(self, key: K, loop: asyncio.AbstractEventLoop) -> _Queue[K, T]:
        if len(self.queues) >= self._queues_max_count:
            self.queues = {name: each for name, each in self.queues.items() if not each.is_idle}
            # Doubled, or many busy keys would be scanned again for each new key.
            self._queues_max_count = max(QUEUES_KEPT_COUNT, 2 * len(self.queues))
        queue = self.queues[key] = _Queue(self, key, loop)
        return queue


class _Queue(Generic[K, T]):
    """The waiting entries of one key, each with its size, and the tasks that send them."""

    def __init__(self, batcher: Batcher[K, T], key: K, loop: asyncio.AbstractEventLoop) -> None:
        self._batcher = batcher
        self._policy = batcher.policy
        self._key = key
        self._loop = loop
        self.waiting: OrderedDict[Entry[T], int] = OrderedDict()
        self.waiting_bytes = 0
        self.in_flight: dict[asyncio.Task[None], int] = {}
        """The number of entries in each batch."""
        self._next: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._swept_until_s = self._added_s = -math.inf
        self._pace = Pace(batcher.policy.interval_s)
        self._delayed: set[asyncio.Task[None]] = set()
        self._hold: asyncio.Event | None = None

    @property
    def is_idle(self) -> bool:
        return not (self.waiting or self.in_flight or self._next)

    def add(self, entry: Entry[T]) -> None:
        self.waiting[entry] = entry.size_bytes
        self.waiting_bytes += entry.size_bytes
        if entry.deadline_s <= self._swept_until_s:
            self._loop.call_at(entry.deadline_s, self._expire, entry)
        if self._hold is not None:
            self._added_s = self._loop.time()
            if self._ends_hold(entry):
                self._hold.set()
        self._schedule()

    def free_slot(self, task: asyncio.Task[Any]) -> None:
        if task in self.in_flight:
            del self.in_flight[task]
            self._delayed.discard(task)
            self._schedule()

    def flush(self) -> list[asyncio.Task[None]]:
        if self._hold is not None:
            self._hold.set()
        return [*self._delayed]

    def _schedule(self, *, force: bool = False) -> None:
        """Start the next batch if entries wait, or a timer if they find no slot."""
        if self._next is not None and not self._next.done():
            return
        if not self.waiting:
            if self._timer is not None:
                self._timer.cancel()
                self._timer, self._swept_until_s = None, -math.inf
        elif force or len(self.in_flight) < self._policy.slots:
            self._next = start_soon(self._run(linger=not force), self._loop, name="ddq batch")
        elif self._timer is None:
            if (wait_s := self._policy.wait_max_s) is None:
                self._sweep()
            else:
                self._timer = self._loop.call_later(wait_s, lambda: self._schedule(force=True))

    def _sweep(self) -> None:
        self._swept_until_s = self._loop.time() + SWEEP_S
        self._timer = self._loop.call_at(self._swept_until_s, self._sweep)
        for entry in self.waiting:
            if entry.deadline_s <= self._swept_until_s:
                self._loop.call_at(entry.deadline_s, self._expire, entry)

    def _expire(self, entry: Entry[T]) -> None:
        if entry in self.waiting and not entry.result.done():
            entry.result.set_exception(self._policy.expired())

    def _ends_hold(self, entry: Entry[T]) -> bool:
        """Return whether the entry must not wait, or the batches are large enough anyway."""
        count = len(self.waiting) + sum(self.in_flight.values())
        return entry.is_urgent or count >= self._policy.split_count

    async def _keep_pace(self) -> None:
        """Collect entries until the pace allows the next batch."""
        from_s, until_s = self._loop.time(), self._pace.next_s
        if not self._pace.must_wait(from_s) or any(map(self._ends_hold, self.waiting)):
            return
        assert self._next is not None
        self._delayed.add(self._next)
        self._hold = asyncio.Event()
        timer = self._loop.call_at(until_s, self._hold.set)
        try:
            await self._hold.wait()
        finally:
            self._hold = None
            timer.cancel()
        if self._loop.time() >= until_s:
            self._pace.note_wait(was_useful=self._added_s > (from_s + until_s) / 2)

    async def _run(self, *, linger: bool) -> None:
        batcher, policy = self._batcher, self._policy
        if linger and batcher.is_busy and policy.linger_s:
            count, until_s = 0, self._loop.time() + policy.linger_max_s
            while len(self.waiting) > count and self._loop.time() < until_s:
                count = len(self.waiting)
                await asyncio.sleep(policy.linger_s)
        if self._pace.is_busy:
            await self._keep_pace()
        batch = self._take()
        batcher.is_busy = len(batch) > 1
        task, self._next = self._next, None
        assert task is not None
        self.in_flight[task], began_s = len(batch), self._loop.time()
        if policy.interval_s:
            self._pace.note(len(batch), began_s)
        self._schedule(force=policy.wait_max_s is not None)
        try:
            if batch:
                await batcher.send(self._key, batch)
        except BaseException as error:
            for entry in batch:
                if not entry.result.done():
                    entry.result.set_exception(error)
            if not isinstance(error, Exception):
                raise
        finally:
            self._pace.round_s = self._loop.time() - began_s
            self.free_slot(task)

    def _take(self) -> list[Entry[T]]:
        """Remove the oldest entry and those that fit into one batch with it."""
        waiting, policy, now_s = self.waiting, self._policy, self._loop.time()
        # In a single batch all callers would move in step: sender and receiver would take turns.
        free = policy.slots - len(self.in_flight)
        parts = max(1, min(free, math.ceil(len(waiting) / policy.split_count)))
        max_count = min(math.ceil(len(waiting) / parts), policy.max_count)
        batch: dict[str, Entry[T]] = {}
        skipped: list[Entry[T]] = []
        group, total_bytes, earliest_s, latest_s = None, 0, math.inf, -math.inf
        while waiting and len(batch) < max_count and len(skipped) < SKIP_MAX_COUNT:
            entry, size_bytes = waiting.popitem(last=False)
            if entry.result.done():
                # Cancelled or expired, and its caller has not run since.
                self.waiting_bytes -= size_bytes
                continue
            # Calls of min() and max() cost too much here.
            at_s = entry.deadline_s
            first_s = earliest_s if earliest_s < at_s else at_s  # noqa: FURB136
            last_s = latest_s if latest_s > at_s else at_s  # noqa: FURB136
            if batch and (
                entry.group != group
                or entry.id in batch
                or total_bytes + size_bytes > policy.max_bytes
                or last_s - first_s > SPREAD_MAX_S
                or last_s - first_s > SPREAD_SHARE * (first_s - now_s)
            ):
                skipped.append(entry)
                continue
            batch[entry.id] = entry
            group, earliest_s, latest_s = entry.group, first_s, last_s
            total_bytes += size_bytes
        self.waiting_bytes -= total_bytes
        for entry in reversed(skipped):
            waiting[entry] = entry.size_bytes
            waiting.move_to_end(entry, last=False)
        return [*batch.values()]
