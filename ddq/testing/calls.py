"""Put the calls of all clients of the test queue on the test's clock."""

import contextlib
import dataclasses
import functools
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from ddq.app import recurring
from ddq.client import (
    Client,
    Enqueued,
    ItemResult,
    Lease,
    LeaseRef,
    NewTask,
    OnConflict,
    Page,
    SyncClient,
    Task,
)
from ddq.client.sync import _blocking, _iterating
from ddq.errors import NotFound
from ddq.testing.clocks import Now, enqueue_time
from ddq.testing.patches import Patcher
from ddq.testing.timetable import LONG, WAITING, Times, Timetable, stored_task

type _Send = Callable[..., Awaitable[Any]]
"""The client's own method, bound to it."""

_DEBOUNCES = (OnConflict.DEBOUNCE, OnConflict.DEBOUNCE_OR_FOLLOW)
_BY_CONTENT = (OnConflict.FAIL, OnConflict.RETURN_EXISTING)
_TIME_OPTIONS = ("delay", "due", "expire_after", "debounce_limit", "on_conflict")
_YEAR = timedelta(days=365)


def follow_test_clock(timetable: Timetable, address: str, patches: Patcher) -> None:
    """Replace the methods of Client and SyncClient that send or return times."""
    calls = _Calls(timetable)
    wrappers: dict[str, _Send] = {
        "enqueue": calls.enqueue,
        "enqueue_batch": calls.enqueue_batch,
        "reschedule": calls.reschedule,
        "run_again": calls.run_again,
        "nack": calls.postpone,
        "snooze": calls.postpone,
        "nack_batch": calls.postpone_batch,
        "snooze_batch": calls.postpone_batch,
        "cancel": calls.cancel,
        "cancel_batch": calls.on_topic,
        "cancel_by_key": calls.on_topic,
        "purge_topic": calls.on_topic,
        "stats": calls.on_topic,
        "redrive": calls.redrive,
        "get_task": calls.get_task,
        "get_tasks": calls.get_tasks,
        "tasks_page": calls.tasks_page,
        "retrieve": calls.retrieve,
    }
    for name, wrapper in wrappers.items():
        _replace(name, wrapper, address, patches)
    offset = recurring._offset  # noqa: SLF001 - of this package
    # A worker would correct the test's clock by the store's, and plan occurrences in real time.
    patches.setattr(recurring, "_offset", lambda at: offset(at if Now.read().is_real else None))
    list_dead = Client.list_dead

    async def dead(client: Client, /, topic: str, **options: Any) -> AsyncGenerator[Task]:
        is_own = client.address == address
        if is_own:
            await calls.prepare(client, topic, ())
        async for task in list_dead(client, topic, **options):
            yield timetable.shown(task) if is_own else task

    patches.setattr(Client, "list_dead", dead)
    patches.setattr(SyncClient, "list_dead", _iterating(dead))


def _replace(name: str, wrapper: _Send, address: str, patches: Patcher) -> None:
    method = getattr(Client, name)

    @functools.wraps(method)
    async def call(client: Client, /, *args: Any, **options: Any) -> Any:
        send = functools.partial(method, client)
        if client.address == address:
            return await wrapper(client, send, *args, **options)
        return await send(*args, **options)

    patches.setattr(Client, name, call)
    patches.setattr(SyncClient, name, _blocking(call))


class _Calls:
    """Each method takes a client, its own method of that name, and the caller's arguments."""

    def __init__(self, timetable: Timetable) -> None:
        self._timetable = timetable
        # The same call must send the same times again, or it would be a conflict.
        self._sent: dict[tuple[object, ...], tuple[datetime | None, timedelta | None]] = {}

    async def prepare(self, client: Client, topic: object, ids: Iterable[Any] | None = None) -> Now:
        """Get a topic ready for a call on these tasks, or on all. The client checks the types."""
        if isinstance(topic, str):
            names = None if ids is None else (each for each in ids if isinstance(each, str))
            self._timetable.topics[topic].has_call = True
            await self._timetable.send_acks(client, topic)
            await self._timetable.release(client, topic, names)
            await self._timetable.catch_up(client, topic)
        return Now.read()

    async def enqueue(
        self, client: Client, send: _Send, topic: str, *args: Any, **options: Any
    ) -> Enqueued:
        given = {name: options[name] for name in _TIME_OPTIONS if name in options}
        task = NewTask(id=options.get("task_id"), **given)
        now = await self.prepare(client, topic, [task.id])
        sent = self._to_send(topic, task, now)
        result = await send(topic, *args, **options | {name: getattr(sent, name) for name in given})
        return await self._enqueued(client, topic, task, sent, result, now)

    async def enqueue_batch(
        self, client: Client, send: _Send, topic: str, tasks: Sequence[NewTask], **options: Any
    ) -> list[ItemResult[Enqueued]]:
        if not all(isinstance(task, NewTask) for task in tasks):
            await send(topic, tasks, **options)  # raises the client's error
        now = await self.prepare(client, topic, [task.id for task in tasks])
        sent = [self._to_send(topic, task, now) for task in tasks]
        results: list[ItemResult[Enqueued]] = await send(topic, sent, **options)
        for at, result in enumerate(results):
            if result.value is not None:
                value = await self._enqueued(client, topic, tasks[at], sent[at], result.value, now)
                results[at] = ItemResult(result.id, value)
        return results

    def _to_send(self, topic: str, task: NewTask, now: Now) -> NewTask:
        expire_after = task.expire_after
        given: list[tuple[object, Any]] = [
            (topic, str),
            (task.id, str | None),
            (task.due, datetime | None),
            (expire_after, timedelta | None),
        ]
        if not all(isinstance(value, kind) for value, kind in given):
            return task  # the client rejects it
        due = _on_real_clock(task.due, now)
        if now.is_frozen and expire_after and timedelta(0) < expire_after < _YEAR:
            expire_after += LONG  # or the task would expire while the test's clock stands still
        if task.id is not None and task.on_conflict in _BY_CONTENT:
            call = topic, task.id, task.due, task.expire_after
            due, expire_after = self._sent.setdefault(call, (due, expire_after))
        return dataclasses.replace(task, due=due, expire_after=expire_after)

    async def _enqueued(
        self, client: Client, topic: str, task: NewTask, sent: NewTask, result: Enqueued, now: Now
    ) -> Enqueued:
        tasks = self._timetable.topics[topic]
        stored, before = result.receipt.store_time, tasks.tasks.get(result.id)
        if not result.created or stored is None or result.due_time is None:
            if before is None or before.incarnation != result.incarnation:
                return result
            return dataclasses.replace(result, due_time=result.due_time and before.due)
        written = enqueue_time.get()
        is_real = now.is_real and written is None
        at = stored if is_real else written or now.test
        asked = task.due or at + (task.delay or timedelta(0))
        due = result.due_time if is_real else max(asked, at)
        created, stored_created = at, stored
        if not is_real and task.on_conflict in _DEBOUNCES:
            if result.is_successor:
                before = tasks.successors.get(result.id)
                stored_created = (before and before.stored_created) or stored
            else:
                # The store has decided whether the limit counts from an earlier enqueue.
                with contextlib.suppress(NotFound):
                    found = await stored_task(client, topic, result.id, with_payload=False)
                    stored_created = found.create_time or stored
            if stored_created < stored or (before and before.stored_created == stored_created):
                created = (before and before.created) or stored_created
            if task.debounce_limit:
                due = max(at, min(due, created + task.debounce_limit))
        is_series = b'@series","series":' in task.payload and not result.is_successor
        if not is_real and is_series and before and before.stored_first_due == result.due_time:
            # The store has let a series take over the occurrence of the one that it replaces.
            due, created = before.first_due, before.created or before.stored_created or at
            asked, stored_created = due, before.stored_created or stored
        times = Times(
            topic=topic,
            id=result.id,
            incarnation=result.incarnation,
            revision=result.revision,
            created=None if is_real else created,
            scheduled=min(at, due),
            first_due=due,
            due=due,
            start=min(asked, max(due, at)),
            expire_after=task.expire_after,
            turn=result.due_time,
            stored_created=stored_created,
            stored_first_due=result.due_time,
            stored_due=result.due_time,
            stored_expire_after=sent.expire_after,
        )
        if result.is_successor:
            tasks.successors[result.id] = times
        else:
            self._timetable.put(times, now)
        return dataclasses.replace(result, due_time=due)

    async def reschedule(
        self, client: Client, send: _Send, topic: str, task_id: str, **options: Any
    ) -> Any:
        now = await self.prepare(client, topic, [task_id])
        due = options.pop("due", None)
        result = await send(topic, task_id, due=_on_real_clock(due, now), **options)
        if (times := self._timetable.find(topic, task_id)) is None:
            return result
        now, shown = _due(result, now, due)
        times.start = min(due or shown, shown)
        self._timetable.retime(times, now, shown, result.due_time, result.revision)
        return dataclasses.replace(result, due_time=shown)

    async def run_again(self, _: Client, send: _Send, lease: LeaseRef, **options: Any) -> Any:
        now, due = Now.read(), options.pop("due", None)
        result = await send(lease, due=_on_real_clock(due, now), **options)
        before = self._timetable.find(lease.topic, lease.id)
        if before is None or result.due_time is None or before.incarnation >= result.incarnation:
            return result
        created = None if now.is_real else now.test
        now, shown = _due(result, now, due)
        times = dataclasses.replace(
            before,
            incarnation=result.incarnation,
            run=1,
            created=created,
            first_due=shown,
            start=min(due or shown, shown),
            stored_created=result.receipt.store_time,
            stored_first_due=result.due_time,
        )
        self._timetable.retime(times, now, shown, result.due_time, result.revision)
        return dataclasses.replace(result, due_time=shown)

    async def postpone(
        self, _: Client, send: _Send, lease: LeaseRef, *args: Any, **options: Any
    ) -> Any:
        return self._postponed(lease, await send(lease, *args, **options))

    async def postpone_batch(
        self, _: Client, send: _Send, leases: Sequence[LeaseRef], *args: Any, **options: Any
    ) -> list[ItemResult[Any]]:
        results = await send(leases, *args, **options)
        return [
            ItemResult(each.id, each.value and self._postponed(lease, each.value), each.error)
            for lease, each in zip(leases, results, strict=True)
        ]

    def _postponed(self, lease: LeaseRef, result: Any) -> Any:
        times = self._timetable.find(lease.topic, lease.id)
        if times is None or result.due_time is None or times.revision >= result.revision:
            return result
        now, shown = _due(result, Now.read(), None)
        self._timetable.retime(times, now, shown, result.due_time, result.revision)
        return dataclasses.replace(result, due_time=shown)

    async def cancel(
        self, client: Client, send: _Send, topic: str, task_id: str, **options: Any
    ) -> Any:
        await self.prepare(client, topic, [task_id])
        result = await send(topic, task_id, **options)
        if (times := self._timetable.find(topic, task_id)) is not None:
            times.ended = times.ended or datetime.now(UTC)
        return result

    async def on_topic(
        self, client: Client, send: _Send, topic: str, *args: Any, **options: Any
    ) -> Any:
        await self.prepare(client, topic)
        return await send(topic, *args, **options)

    async def redrive(
        self, client: Client, send: _Send, topic: str, *args: Any, **options: Any
    ) -> Any:
        result = await self.on_topic(client, send, topic, *args, **options)
        # The reply does not name the tasks, but reading them notes their new times.
        for state in WAITING:
            async for _ in client.list_tasks(topic, state):
                pass
        return result

    async def get_task(
        self, client: Client, send: _Send, topic: str, task_id: str, **options: Any
    ) -> Task:
        await self.prepare(client, topic, [task_id])
        return self._timetable.shown(await send(topic, task_id, **options))

    async def get_tasks(
        self, client: Client, send: _Send, topic: str, *args: Any, **options: Any
    ) -> dict[str, Task]:
        found = await self.on_topic(client, send, topic, *args, **options)
        return {task_id: self._timetable.shown(task) for task_id, task in found.items()}

    async def tasks_page(
        self, client: Client, send: _Send, topic: str, *args: Any, **options: Any
    ) -> Page[Task]:
        page = await self.on_topic(client, send, topic, *args, **options)
        return Page(tuple(map(self._timetable.shown, page.items)), page.next_page_token)

    async def retrieve(
        self, client: Client, send: _Send, topics: str | Sequence[str], **options: Any
    ) -> list[Lease]:
        for topic in topics if isinstance(topics, list | tuple) else [topics]:
            await self.prepare(client, topic)
        return [shown_lease(self._timetable, lease) for lease in await send(topics, **options)]


def shown_lease(timetable: Timetable, lease: Lease) -> Lease:
    """Return a lease by the test's clock. A task that runs early is leased at its due time."""
    now, task, receipt = Now.read(), timetable.shown(lease.task), lease.receipt
    at = (now.is_real and receipt.store_time) or now.test
    at = max(at, task.due_time or at)
    expiry = at + lease.remaining
    return dataclasses.replace(
        lease,
        task=dataclasses.replace(task, update_time=at, lease_expire_time=expiry),
        expire_time=expiry,
        receipt=dataclasses.replace(receipt, store_time=at),
    )


def _on_real_clock(due: Any, now: Now) -> Any:
    """Return the time that is as far ahead on the real clock. The client rejects a wrong value."""
    if now.is_real or not isinstance(due, datetime) or due.utcoffset() is None:
        return due
    return now.real + max(due - now.test, -_YEAR)


def _due(result: Any, now: Now, due: datetime | None) -> tuple[Now, datetime]:
    """Return when a call took effect, and the due time in its reply, by the test's clock."""
    stored = result.receipt.store_time or now.real
    if now.is_real:
        return Now(stored, stored, is_frozen=False), result.due_time
    return now, now.test + (result.due_time - stored) if due is None else max(due, now.test)
