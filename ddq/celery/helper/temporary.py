"""Removes the topics of temporary queues, which Redis leaves no trace of.

Each such queue has an entry: a task of the topic ``_temporary``, which the queue's users keep
postponing. When the entry is due, a worker's helper leases it and removes the queue. A user that
comes meanwhile waits for the end of that lease, so the removal takes none of its messages.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta

from ddq import errors
from ddq.celery.helper.context import FOREVER, REJECTIONS, RETRY_PAUSE_S, Context
from ddq.celery.settings import UNREAD_S
from ddq.client import Lease, OnConflict

TICK_S = 2.0
HOLD_MIN_S = 3 * TICK_S
HOLD_S = 600.0
"""How long a queue outlives a helper that was killed or cut off, unless it has its own expiry."""
ORPHAN_S = 30.0
"""The life of results whose client has gone. Shorter than the minute before an alert."""
RECOVERY_S = 30.0
"""After an outage, the users of queues have this long to postpone their entries."""
REMOVALS_MAX_COUNT = 16
REMOVAL_LEASE = timedelta(seconds=60)
_NO_LIMIT = timedelta(days=3_650)


@dataclass
class _Use:
    """This helper's use of a queue. A private queue has the results of one thread."""

    expires_s: float | None
    is_private: bool
    used_s: float = 0.0
    held_s: float = -math.inf

    @property
    def hold_s(self) -> float:
        hold_s = max(HOLD_MIN_S, self.expires_s or HOLD_S)
        return min(hold_s, HOLD_S) if self.is_private else hold_s

    @property
    def is_stale(self) -> bool:
        return time.monotonic() - self.held_s > self.hold_s / 3


class Temporary:
    """The temporary queues of a namespace."""

    def __init__(self, context: Context) -> None:
        self._context, self._client = context, context.client
        self._topic = context.topic("temporary")
        self._uses: dict[str, _Use] = {}

    def __contains__(self, topic: str) -> bool:
        return topic in self._uses

    def use(self, topic: str, expires_s: float | None, is_private: bool) -> None:
        """Note a declaration. A queue that only a listener reads never gets a topic or an entry."""
        use = self._uses.setdefault(topic, _Use(expires_s, is_private))
        use.expires_s, use.used_s = expires_s, time.monotonic()

    async def hold(self, topic: str) -> None:
        """Postpone the removal of a queue, if it is temporary and that is due."""
        if (use := self._uses.get(topic)) is None or not use.is_stale:
            return
        began_s = time.monotonic()
        try:
            await self._enter(
                topic,
                # A third more, since the uses until the next hold must get the whole time too.
                use.hold_s * 4 / 3,
                discards=use.is_private or bool(use.expires_s),
                postpones=True,
            )
        except REJECTIONS as error:
            self._context.warn("a temporary queue may leave its topic behind", error)
        use.held_s = began_s

    async def _enter(self, topic: str, delay_s: float, *, discards: bool, postpones: bool) -> None:
        """Give a queue an entry, after any removal in progress."""
        while True:
            try:
                with contextlib.suppress(errors.TaskIdConflict, errors.TaskReady):
                    await self._client.enqueue(
                        self._topic,
                        task_id=topic,
                        headers={"discards": "true"} if discards else {},
                        delay=timedelta(seconds=delay_s),
                        retry_policy=FOREVER,
                        on_conflict=OnConflict.DEBOUNCE
                        if postpones
                        else OnConflict.REPLACE_IF_FINISHED,
                        debounce_limit=_NO_LIMIT if postpones else None,
                    )
            except errors.TaskLeased:
                await asyncio.sleep(RETRY_PAUSE_S)
            else:
                return

    async def outlast_removal(self, topic: str, publish: Callable[[], Awaitable[None]]) -> None:
        """Publish, also if the topic is being deleted. A late result must not fail its task."""
        while True:
            try:
                return await publish()
            except errors.TopicNotFound as error:
                try:
                    await self._client.get_task(self._topic, topic)
                except REJECTIONS:
                    raise error from None
                await asyncio.sleep(RETRY_PAUSE_S)

    def adopt(self, topic: str, expires_s: float | None) -> None:
        """Have a result that was just published removed soon, if its client has gone."""
        delay_s = min(ORPHAN_S, max(HOLD_MIN_S, expires_s or ORPHAN_S))
        self._context.start(
            self._context.persist(
                "note a queue of results",
                lambda: self._enter(topic, delay_s, discards=True, postpones=False),
            )
        )

    async def make_permanent(self, topic: str) -> None:
        """Remove the entry from a time when a queue was declared as temporary."""
        with contextlib.suppress(*REJECTIONS, errors.FailedPrecondition):
            await self._client.cancel(self._topic, topic)

    async def keep(self, consumed: Callable[[], set[str]]) -> None:
        """Hold the private queues and those with a consumer, until cancelled."""
        while True:
            await asyncio.sleep(TICK_S)
            topics = consumed()
            for topic, use in [*self._uses.items()]:
                if topic in topics:
                    use.used_s = time.monotonic()
                idle_s = time.monotonic() - use.used_s
                if use.is_private and idle_s > max(UNREAD_S, use.expires_s or 0):
                    del self._uses[topic]
                elif use.is_private or topic in topics:
                    try:
                        await self.hold(topic)
                    except errors.DdqError as error:
                        self._context.warn("cannot keep a temporary queue, retrying", error)

    def give_up(self) -> None:
        """Have the private queues removed now, since their threads have ended."""

        async def give_up(topic: str) -> None:
            with contextlib.suppress(errors.DdqError):
                await self._client.reschedule(self._topic, topic, timeout_s=TICK_S)

        for topic, use in self._uses.items():
            if use.is_private and math.isfinite(use.held_s):
                self._context.start(give_up(topic))

    async def sweep(self, purge: Callable[[str], Awaitable[int]]) -> None:
        """Remove the queues whose entries are due, until cancelled."""
        while True:
            await asyncio.sleep(TICK_S)
            try:
                # Unlike a Retrieve, this creates no topic. A slow reply counts as an outage.
                stats = await self._client.stats(self._topic, timeout_s=TICK_S)
                while stats.counts.ready and await self._context.start(self._remove_some(purge)):
                    pass
            except errors.TopicNotFound:
                pass
            except errors.DdqError:
                await asyncio.sleep(RECOVERY_S)

    async def _remove_some(self, purge: Callable[[str], Awaitable[int]]) -> bool:
        entries = await self._client.retrieve(
            self._topic, max_tasks=REMOVALS_MAX_COUNT, lease=REMOVAL_LEASE
        )
        for entry in entries:
            try:
                await self._remove(entry, purge)
            except errors.DdqError as error:
                self._context.warn("cannot remove a temporary queue, retrying", error)
                await self._client.nack(entry, delay=timedelta(seconds=ORPHAN_S))
        return bool(entries)

    async def _remove(self, entry: Lease, purge: Callable[[str], Awaitable[int]]) -> None:
        """Remove a queue, unless it has messages that Redis would keep."""
        topic, is_empty = entry.id, True
        # A topic whose deletion was interrupted is not found either.
        with contextlib.suppress(errors.TopicNotFound):
            # A consumer of 0.10.0 postpones no entry, and shows only by its leases.
            if (await self._client.stats(topic)).counts.leased:
                await self._client.nack(entry, delay=timedelta(seconds=ORPHAN_S))
                return
            if "discards" in entry.task.headers and await purge(topic):
                # More may be arriving, and each would create the topic anew.
                await self._client.nack(entry, delay=timedelta(seconds=TICK_S))
                return
            counts = (await self._client.stats(topic)).counts
            is_empty = not (counts.scheduled or counts.ready or counts.leased or counts.dead)
        try:
            if is_empty:
                with contextlib.suppress(errors.TopicNotFound):
                    await self._client.delete_topic(topic)
        except errors.PermissionDenied as error:
            self._context.warn("the empty topic of a temporary queue stays", error)
        await self._client.ack(entry)
