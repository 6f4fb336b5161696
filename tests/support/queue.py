"""One topic as the example tests use it: short calls, plain values."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ddq.base.task_options import EXPIRE_AFTER, KEY
from ddq.errors import DdqError
from ddq.store.operator_api import KeyProgress, Progress
from ddq.store.pipeline.runner import Call
from ddq.store.scheduler_api import Leadership, Moved, Survey
from ddq.store.schema.codec import content_digest
from ddq.store.schema.keys import ShardId
from ddq.store.schema.options import pack_options
from ddq.store.schema.records import pack_topic_policy
from ddq.store.schema.types import (
    CancelItem,
    Changed,
    Content,
    Continuation,
    Continued,
    Cursor,
    Enqueued,
    Extension,
    Leased,
    NackItem,
    Offer,
    Removed,
    Settlement,
    SnoozeItem,
)
from ddq.task import (
    NewTask,
    OnConflict,
    Outcome,
    RetryOverrides,
    Schedule,
    Task,
    TaskState,
    Topic,
    TopicSettings,
)
from tests.support.store import ControlledStore, ManualClock, StoreServer

TIMEOUT_S = 60.0


def call(request_id: str = "", *, not_after_ms: int = 0) -> Call:
    """A request with plenty of time."""
    deadline_s = asyncio.get_running_loop().time() + TIMEOUT_S
    return Call(deadline_s, not_after_ms, request_id)


def new_task(
    task_id: str,
    payload: bytes = b"payload",
    *,
    delay_ms: int = 0,
    due_ms: int | None = None,
    on_conflict: OnConflict = OnConflict.FAIL,
    expected_revision: int | None = None,
    headers: Mapping[str, str] | None = None,
    debounce_limit_ms: int = 0,
    expire_after_ms: int | None = None,
    key: str | None = None,
    functions: tuple[str, ...] = (),
    **retry: Any,
) -> NewTask:
    """A task; ``retry`` goes into its retry policy."""
    schedule = Schedule(delay_ms) if due_ms is None else Schedule(due_ms, absolute=True)
    return NewTask(
        id=task_id,
        payload=payload,
        headers=headers or {},
        schedule=schedule,
        retry_policy=RetryOverrides(**retry),
        digest=content_digest(payload, repr(schedule).encode(), repr(sorted(retry)).encode()),
        on_conflict=on_conflict,
        expected_revision=expected_revision,
        debounce_limit_ms=debounce_limit_ms,
        options=pack_options({EXPIRE_AFTER: expire_after_ms, KEY: key}),
        expected_functions=functions,
    )


class Queue:
    """One topic of a ControlledStore."""

    def __init__(self, controlled_store: ControlledStore, name: str = "jobs") -> None:
        self.controlled_store = controlled_store
        self.store = controlled_store.store
        self.name = name
        self.leadership: Leadership | None = None

    @property
    def clock(self) -> ManualClock:
        """The clock of the test."""
        return self.controlled_store.clock

    @property
    def server(self) -> StoreServer:
        """The Valkey behind it."""
        return self.controlled_store.server

    @property
    def shard(self) -> ShardId:
        """The only shard of most topics."""
        return ShardId(self.name, 0)

    def key(self, root: str) -> str:
        """A key of the first shard."""
        return self.shard.key(root)

    # Topic ---------------------------------------------------------------------------------

    async def create(self, shards: int = 1, **settings: Any) -> Topic:
        """Makes the topic with these settings."""
        wanted = TopicSettings(**settings)
        topic, _ = await self.store.topics.create(self.name, shards, wanted, call())
        return topic

    async def topic(self) -> Topic:
        """The topic as the registry has it."""
        topic = await self.store.topics.load(self.name, call())
        assert topic is not None
        return topic

    async def pause(self, *, paused: bool = True) -> None:
        """Pauses or resumes."""
        topic = await self.topic()
        await self.store.topics.update(topic, replace(topic, paused=paused), call())

    # Producing -----------------------------------------------------------------------------

    async def enqueue(self, *tasks: NewTask, request_id: str = "") -> list[Enqueued]:
        """All of them, or the first error."""
        outcomes = await self.store.jobs.enqueue(self.name, tasks, call(request_id))
        return [outcome.unwrap() for outcome in outcomes]

    async def add(self, task_id: str, payload: bytes = b"payload", **options: Any) -> Enqueued:
        """One task."""
        request_id = options.pop("request_id", "")
        (enqueued,) = await self.enqueue(
            new_task(task_id, payload, **options), request_id=request_id
        )
        return enqueued

    async def follow(self, task_id: str, payload: bytes = b"next", **options: Any) -> Enqueued:
        """Enqueue one task with DEBOUNCE_OR_FOLLOW."""
        mode = OnConflict.DEBOUNCE_OR_FOLLOW
        return await self.add(task_id, payload, on_conflict=mode, **options)

    async def cancel(
        self,
        task_id: str,
        *,
        revoke: bool = False,
        request_id: str = "",
        expected: int | None = None,
        functions: tuple[str, ...] = (),
    ) -> Removed:
        """Cancels one task."""
        (outcome,) = await self.store.jobs.remove(
            self.name, [CancelItem(task_id, revoke, expected, functions)], call(request_id)
        )
        return outcome.unwrap()

    async def cancel_key(
        self, key: str, *, revoke: bool = False, request_id: str = "k"
    ) -> KeyProgress:
        """One call of a cancel by key."""
        return await self.store.operator_api.cancel_by_key(
            await self.topic(), key, call(request_id), revoke=revoke
        )

    async def reschedule(
        self,
        task_id: str,
        delay_ms: int,
        *,
        request_id: str = "r",
        expected: int | None = None,
        absolute: bool = False,
        functions: tuple[str, ...] = (),
    ) -> Changed:
        """Gives one task another due time."""
        outcome = await self.store.jobs.reschedule(
            self.name, task_id, Schedule(delay_ms, absolute), expected, call(request_id), functions
        )
        return outcome.unwrap()

    # Consuming -----------------------------------------------------------------------------

    async def retrieve(
        self,
        max_tasks: int = 10,
        *,
        max_bytes: int = 3 * 1024 * 1024,
        lease_ms: int | None = 10_000,
        request_id: str = "",
        recall_only: bool = False,
        shard: int = 0,
        offer: Offer | None = None,
    ) -> list[Leased]:
        """Leases from one shard."""
        topic = await self.topic()
        leases, *_ = await self.store.jobs.retrieve(
            topic,
            shard,
            max_tasks=max_tasks,
            max_bytes=max_bytes,
            lease_ms=lease_ms,
            call=call(request_id),
            recall_only=recall_only,
            offer=offer,
        )
        return leases

    async def offer(self, request_id: str = "", *, not_after_ms: int = 0) -> Offer:
        """Draws the tokens of a Retrieve of up to ten tasks."""
        asking = call(request_id, not_after_ms=not_after_ms)
        return self.store.jobs.new_offer(await self.topic(), 0, 10, asking)

    async def withdraw(self, offer: Offer) -> bool:
        """Says that an offer was not sent; False if the store asks for another call."""
        return await self.store.jobs.withdraw(offer, call())

    async def lease(self, task_id: str = "a", *, lease_ms: int = 10_000) -> Leased:
        """Promotes, then leases the one task that is ready."""
        await self.promote()
        (leased,) = await self.retrieve(1, lease_ms=lease_ms)
        assert leased.task.id == task_id
        return leased

    async def ack(self, lease: Leased) -> Changed:
        """Finishes a lease."""
        items = [Settlement(lease.task.id, lease.token)]
        (outcome,) = await self.store.jobs.ack(self.name, items, call())
        return outcome.unwrap()

    async def run_again(
        self,
        lease: Leased,
        delay_ms: int = 1_000,
        *,
        payload: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        absolute: bool = False,
    ) -> Continued:
        """Finishes a lease and makes the next run."""
        content = None
        if payload is not None:
            content = Content(payload, headers or {}, content_digest(payload))
        item = Continuation(lease.task.id, lease.token, Schedule(delay_ms, absolute), content)
        return (await self.store.jobs.run_again(self.name, item, call())).unwrap()

    async def nack(self, lease: Leased, **options: Any) -> Changed:
        """Ends an attempt without success."""
        items = [NackItem(lease.task.id, lease.token, **options)]
        (outcome,) = await self.store.jobs.nack(self.name, items, call())
        return outcome.unwrap()

    async def release(self, lease: Leased) -> Changed:
        """Hands a lease back."""
        items = [Settlement(lease.task.id, lease.token)]
        (outcome,) = await self.store.jobs.release(self.name, items, call())
        return outcome.unwrap()

    async def snooze(self, lease: Leased, delay_ms: int = 1_000) -> Changed:
        """Puts a lease off."""
        items = [SnoozeItem(lease.task.id, lease.token, delay_ms)]
        (outcome,) = await self.store.jobs.snooze(self.name, items, call())
        return outcome.unwrap()

    async def extend(self, lease: Leased, lease_ms: int | None = 10_000) -> Changed:
        """Prolongs a lease."""
        items = [Extension(lease.task.id, lease.token, lease_ms)]
        (outcome,) = await self.store.jobs.extend(self.name, items, call())
        return outcome.unwrap()

    # Looking -------------------------------------------------------------------------------

    async def get(self, task_id: str, *, full: bool = True) -> Task:
        """One task."""
        return (await self.store.jobs.get(self.name, task_id, full=full, call=call())).unwrap()

    async def state(self, task_id: str) -> TaskState:
        """Of one task."""
        return (await self.get(task_id)).state

    async def list_ids(
        self, state: TaskState | None, *, page: int = 100, key: str = ""
    ) -> list[str]:
        """Ids of every task in a state, page by page."""
        ids: list[str] = []
        cursor: Cursor | None = Cursor()
        while cursor is not None:
            tasks, cursor = await self.store.jobs.list_tasks(
                self.name, state, full=False, limit=page, cursor=cursor, call=call(), key=key
            )
            ids += [task.id for task in tasks]
        return ids

    async def survey(self, shard: int = 0) -> Survey:
        """Counters and next_wake_up of a shard."""
        return await self.store.scheduler_api.survey(
            await self.topic(), ShardId(self.name, shard), call()
        )

    # SchedulerApi --------------------------------------------------------------------------------

    async def lead(self, shard: int = 0) -> Leadership:
        """Takes the leadership, or keeps it."""
        acquired = await self.store.scheduler_api.acquire(
            await self.topic(), ShardId(self.name, shard), self.leadership, call()
        )
        assert acquired.leadership is not None, "another scheduler leads"
        self.leadership = acquired.leadership
        return acquired.leadership

    async def promote(self, shard: int = 0) -> int:
        """Moves everything that is due; how many."""
        return await self._move(self.store.scheduler_api.promote, shard)

    async def reap(self, shard: int = 0) -> int:
        """Ends every attempt that has expired; how many."""
        return await self._move(self.store.scheduler_api.reap, shard)

    async def expire(self, shard: int = 0) -> int:
        """Ends every waiting task whose deadline has come; how many."""
        return await self._move(self.store.scheduler_api.expire, shard)

    async def _move(self, step: Callable[..., Any], shard: int) -> int:
        topic = await self.topic()
        total = 0
        while True:
            leadership = self.leadership or await self.lead(shard)
            moved: Moved = await step(topic, ShardId(self.name, shard), leadership, call())
            if moved.deposed:
                self.leadership = None
                continue
            total += moved.count
            due = step == self.store.scheduler_api.promote and moved.next_wake_up.promotable
            expired = step == self.store.scheduler_api.reap and moved.next_wake_up.reapable
            overdue = step == self.store.scheduler_api.expire and moved.next_wake_up.expirable
            if not due and not expired and not overdue:
                return total

    async def collect(self) -> int:
        """Forgets one batch."""
        count, _ = await self.store.scheduler_api.collect(await self.topic(), self.shard, call())
        return count

    async def migrate(self, limit: int, shard: int = 0) -> int:
        """Run one step of a migration, and return how many entries are left."""
        topic = await self.store.topics.require(self.name, call())
        args = (pack_topic_policy(topic.settings.retry_policy), limit)
        reply = await self.store.scripts.run_on_shard(topic, shard, "migrate", args, call())
        return int(reply.body[0][1])

    def forget_confirmed(self) -> None:
        """Forgets the confirmed writes, as a process does that has just started."""
        vars(self.store.scripts).pop("ledger", None)

    # Operating -----------------------------------------------------------------------------

    async def purge(self, request_id: str = "purge") -> Progress:
        """One call of a purge."""
        return await self.store.operator_api.purge(await self.topic(), call(request_id))

    async def redrive(self, *ids: str, request_id: str = "redrive") -> list[Outcome[int]]:
        """Gives the named dead tasks a new run."""
        return await self.store.operator_api.redrive(await self.topic(), ids, call(request_id))

    async def redrive_all(self, request_id: str = "redrive") -> Progress:
        """Gives all dead tasks a new run."""
        return await self.store.operator_api.redrive_all(await self.topic(), call(request_id))

    async def delete_dead(self, task_id: str, expected: int | None = None) -> int:
        """Ends a dead task as purged."""
        revision, _ = await self.store.operator_api.delete_dead(
            await self.topic(), task_id, expected, call()
        )
        return revision

    async def delete_topic(self) -> Progress:
        """One call of a deletion."""
        return await self.store.operator_api.delete_topic(await self.topic(), call())

    # Common procedures ---------------------------------------------------------------------

    async def add_leased(self, task_id: str = "a", **options: Any) -> Leased:
        """Enqueues a task and leases it."""
        await self.add(task_id, **options)
        return await self.lease(task_id)

    async def add_dead(self, *task_ids: str) -> None:
        """Tasks that died."""
        for task_id in task_ids:
            await self.nack(await self.add_leased(task_id), dead=True, error="broken")


async def error_of(awaitable: Any) -> DdqError:
    """The DdqError that it raises."""
    try:
        result = await awaitable
    except DdqError as error:
        return error
    raise AssertionError(f"no error, but {result!r}")


def errors(outcomes: Sequence[Outcome[Any]]) -> list[str]:
    """The reasons of a batch, "OK" for what went well."""
    return ["OK" if outcome.error is None else outcome.error.reason for outcome in outcomes]
