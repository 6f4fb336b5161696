"""Publishing, revoking and purging."""

import asyncio
import contextlib
import time
from datetime import UTC, datetime, timedelta

from ddq import errors
from ddq.celery.helper.context import FOREVER, OWED_MAX_S, REJECTIONS, Context
from ddq.celery.helper.revokes import Revokes
from ddq.celery.helper.temporary import Temporary
from ddq.client import OnConflict, Task, TaskState

REGISTERED = timedelta(days=3_650)
"""An entry in the list of queues is a task that is never due: each helper enqueues it anew."""
HEAD_START_S = 1.0
"""How long the cancels of a revoke wait for its command to reach the workers."""
PROMOTION_MAX_S = 2.0
"""How long a count waits for due messages to become ready."""
PROMOTION_PAUSE_S = 0.02
TAKEOVER_S = 2.0
"""A task retries its next step's publish within this time, unless the task has been ended."""
_SPARED = (errors.RevisionMismatch, errors.FailedPrecondition)


def _is_timer(task: Task) -> bool:
    """Return whether a message was published for a later time. A requeue moves its due time."""
    due = task.first_due_time or task.due_time
    return bool(due and task.create_time and due > task.create_time)


class Queues:
    """The queues of a namespace. The topic ``_queues`` lists them, since a revoke names none."""

    def __init__(self, context: Context) -> None:
        self._context, self._client = context, context.client
        self._registered: set[str] = set()
        self._revokes, self.temporary = Revokes(context), Temporary(context)
        self._steps: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._begun: dict[str, tuple[asyncio.Event, asyncio.Task[errors.DdqError | None]]] = {}

    async def register(self, topic: str) -> None:
        """Add a queue to the list."""
        if topic in self._registered:
            return
        try:
            await self._client.enqueue(
                self._context.topic("queues"),
                task_id=topic,
                delay=REGISTERED,
                on_conflict=OnConflict.RETURN_EXISTING,
            )
        except (errors.PermissionDenied, errors.TopicNotFound) as error:
            self._context.warn(f"a revoke may miss the tasks of {topic}", error)
        self._registered.add(topic)

    async def register_later(self, topic: str) -> None:
        """Note a consumer's queue in the background. A worker must start on a full store too."""

        async def register() -> None:
            if topic in self.temporary:
                await self.temporary.hold(topic)
            else:
                await self.register(topic)
                await self.temporary.make_permanent(topic)

        self._context.start(self._context.persist(f"register {topic}", register))

    async def publish(
        self, topic: str, message_id: str, key: str | None, eta: str | None, payload: bytes
    ) -> None:
        """Enqueue a message. An eta without a time zone is in UTC, as for Celery's workers."""
        due = datetime.fromisoformat(eta) if eta else None
        due = due and due.replace(tzinfo=due.tzinfo or UTC)
        try:
            # One timeout covers all requests.
            async with asyncio.timeout(self._context.settings.timeout_s + 1):
                if key:  # A revoke finds no other message.
                    await self.register(topic)
                await self.temporary.hold(topic)
                await self.temporary.outlast_removal(
                    topic, lambda: self.enqueue(topic, message_id, key, payload, due)
                )
        except errors.PayloadTooLarge:
            raise errors.PayloadTooLarge(
                f"the message for {topic} takes {len(payload):,} bytes after compression and "
                "encoding, but ddq stores at most 1 MiB; store the data elsewhere and pass its id"
            ) from None
        except errors.InvalidArgument as error:
            if due is None or "due_time" not in error.message:
                raise
            raise errors.InvalidArgument(
                f"the eta {eta} is out of range for {topic}; give a time from 1970 to ten years "
                "ahead, and keep a later date in your database"
            ) from None

    async def publish_step(
        self, topic: str, message_id: str, key: str | None, eta: str | None, payload: bytes
    ) -> None:
        """Publish a task's next step. If a time limit or a kill ends the task, go on without it."""
        context, name = self._context, (topic, message_id)

        async def attempt() -> None:
            try:
                await self.publish(topic, message_id, key, eta, payload)
            except REJECTIONS as error:
                context.warn(f"the task {key} is lost", error)
            except TimeoutError:
                raise errors.Unavailable("the server has not replied in time") from None

        async def take_over() -> None:
            await asyncio.sleep(TAKEOVER_S)
            await context.persist("publish a task's next step", attempt)
            self._steps.pop(name, None)

        if earlier := self._steps.pop(name, None):
            earlier.cancel()
        try:
            await self.publish(topic, message_id, key, eta, payload)
        except (errors.DdqError, TimeoutError) as error:
            if not isinstance(error, (*REJECTIONS, errors.StoreFull, errors.TopicFull)):
                self._steps[name] = context.start(take_over())
                context.owe(self._steps[name], f"the task {key}")
            raise

    async def enqueue(
        self, topic: str, task_id: str, key: str | None, payload: bytes, due: datetime | None = None
    ) -> None:
        """Add a task, unless its id exists."""
        await self._client.enqueue(
            topic,
            payload,
            task_id=task_id,
            due=due,
            key=key,
            retry_policy=FOREVER,
            on_conflict=OnConflict.RETURN_EXISTING,
        )

    async def size(self, topic: str) -> int:
        """Return the number of ready messages, also of those that were published just now."""
        end_s = time.monotonic() + PROMOTION_MAX_S
        try:
            stats = await self._client.stats(topic)
            asked = [shard.receipt.store_time for shard in stats.shards]
            # A message without an eta is scheduled too, until a scheduler makes it ready.
            while time.monotonic() < end_s and any(
                shard.next_due_time and at and shard.next_due_time <= at
                for shard, at in zip(stats.shards, asked, strict=False)
            ):
                await asyncio.sleep(PROMOTION_PAUSE_S)
                stats = await self._client.stats(topic)
        except errors.TopicNotFound:
            return 0
        return stats.counts.ready

    async def purge(self, topic: str) -> int:
        """Cancel the waiting messages, except for timers, which a worker on Redis would hold."""
        count = 0
        with contextlib.suppress(errors.TopicNotFound):
            # In this order, a task that becomes ready meanwhile is still found.
            for state in (TaskState.SCHEDULED, TaskState.READY):
                listed = self._client.list_tasks(topic, state, page_size=1_000)
                # Without the revision, a task that a worker takes meanwhile could not be requeued.
                revisions = {each.id: each.revision async for each in listed if not _is_timer(each)}
                ids = [*revisions]
                for at in range(0, len(ids), 1_000):
                    with contextlib.suppress(*_SPARED):
                        results = await self._client.cancel_batch(
                            topic, ids[at : at + 1_000], expected_revisions=revisions
                        )
                        for result in results:
                            with contextlib.suppress(*_SPARED):
                                count += not result.unwrap().already_cancelled
        return count

    async def revoke_soon(self, name: str, keys: list[str]) -> None:
        """Prepare a revoke, which begins at the call of ``revoke`` or after a head start.

        The caller tells the workers meanwhile. In an outage, both then time out together.
        """
        told = asyncio.Event()

        async def revoke() -> errors.DdqError | None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(told.wait(), HEAD_START_S)
            try:
                await self._revoke(keys)
            except errors.DdqError as error:
                return error
            finally:
                # The caller may have been killed.
                asyncio.get_running_loop().call_later(OWED_MAX_S, self._begun.pop, name, None)
            return None

        self._begun[name] = told, self._context.start(revoke())

    async def revoke(self, keys: list[str], name: str = "") -> None:
        """Cancel the messages of some Celery tasks in all queues, or finish ``revoke_soon``."""
        if name not in self._begun:
            await self._revoke(keys)
            return
        told, revoking = self._begun.pop(name)
        told.set()
        if error := await revoking:
            raise error

    async def _revoke(self, keys: list[str]) -> None:
        topics = set(self._registered)
        with contextlib.suppress(errors.TopicNotFound):
            listed = self._client.list_tasks(self._context.topic("queues"), TaskState.SCHEDULED)
            topics |= {each.id async for each in listed}
        await self._revokes.revoke(topics, dict.fromkeys(keys))

    def report_revoked(self, task: Task, payload: bytes) -> asyncio.Task[None]:
        """Publish a copy for which a worker records REVOKED, and fails the task's chord."""
        return self._revokes.report(task.topic, [(task, payload)])
