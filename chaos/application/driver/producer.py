"""Answers the requests of the harness with ddq's client."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import time
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from chaos.application.driver.design import Design
from chaos.application.driver.handlers import SERIES_PREFIX, SERIES_RULE, Handlers, read_payload
from chaos.application.driver.lines import emit, requests
from ddq.client import Client, Enqueued, NewTask, OnConflict, Task, TaskState, TopicSettings
from ddq.config import DEFAULTS
from ddq.errors import DdqError, TaskFinished, TaskLeased, TaskNotFound, TopicNotFound

_HELD = (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED, TaskState.DEAD)
_REJECTED_CANCELS = {"RUNNING": TaskLeased, "FINISHED": TaskFinished, "NOT_FOUND": TaskNotFound}


class Request(msgspec.Struct):
    """An enqueue, cancel or call line.

    Attributes:
        options: fields of a NewTask, or a topic's ``shards`` and ``settings``. Further keys say how
            to send the request: as a ``batch``, by a task ``function`` (perhaps ``in_thread``),
            with an ``absolute`` due time, or ``conditional`` on the last revision that this
            producer has seen.
    """

    type: str
    id: str
    at_ms: float = 0.0
    op: str = ""
    topic: str = ""
    task: str = ""
    client: int = 0
    delay_ms: int = 0
    payload: str = ""
    on_conflict: str = "FAIL"
    key: str = ""
    expire_after_ms: int = 0
    options: dict[str, Any] = {}


class Producer:
    """Sends each request with the client and topic that it names, and chooses any it omits."""

    def __init__(self, clients: Sequence[Client], design: Design) -> None:
        self._clients = clients
        self._turns = itertools.cycle(clients)
        self._topics = [topic.name for topic in design.topics]
        self._main = [topic.name for topic in design.topics if topic.role == "main"]
        self._first_client: dict[bytes, Client] = {}
        self._revisions: dict[str, int] = {}
        self._drain_ms = 0.0
        self._functions: dict[str, dict[str, Any]] = {}
        for topic in design.topics:
            if topic.role == "functions":
                # Importing pydantic would slow down the start of every other application.
                from chaos.application.driver.functions import make_app  # noqa: PLC0415

                made = make_app(topic.name, clients[0].address, design, Handlers(bool))
                self._functions[topic.name] = made[1]

    async def run(self) -> None:
        """Answer requests concurrently, but pass them to their clients in the order of arrival."""
        emit("ready")
        async with asyncio.TaskGroup() as group:
            async for line in requests():
                if line["type"] == "inspect":
                    group.create_task(self._inspect())
                else:
                    group.create_task(self._answer(msgspec.convert(line, Request)))

    async def _answer(self, request: Request) -> None:
        client = self._clients[request.client - 1] if request.client else next(self._turns)
        if request.type != "call":
            request.task = request.task or request.id
        if not request.topic:
            request.topic = self._main[zlib.crc32(request.id.encode()) % len(self._main)]
        about = {"op": request.type, "id": request.id, "topic": request.topic}
        try:
            reply = await self._send(client, request)
        except DdqError as error:
            outcome = "failed" if error.definite else "unknown"
            emit("result", outcome=outcome, error=type(error).__name__, **about)
            return
        revision = getattr(reply, "revision", 0) if request.task else 0
        self._revisions[request.task] = revision
        created = not isinstance(reply, Enqueued) or reply.created
        running = int(reply.is_successor) if isinstance(reply, Enqueued) else 0
        running = getattr(reply, "running", running)
        emit("result", outcome="ok", revision=revision, created=created, running=running, **about)

    async def _send(self, client: Client, request: Request) -> object:
        topic, task, options = request.topic, request.task, request.options
        settings = msgspec.convert(options.get("settings", {}), TopicSettings)
        delay = timedelta(milliseconds=request.delay_ms)
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "enqueue": lambda: self._enqueue(client, request),
            "cancel": lambda: self._cancel(client, request),
            "revoke": lambda: client.cancel(topic, task, revoke_lease=True),
            "reschedule": lambda: client.reschedule(topic, task, delay=delay),
            "cancel_key": lambda: self._cancel_key(client, request),
            "revoke_key": lambda: self._cancel_key(client, request),
            "delete_dead": lambda: _delete_dead(client, request),
            "delete_all_dead": lambda: client.delete_dead_tasks(topic),
            "redrive": lambda: _redrive(client, topic, task),
            "purge": lambda: client.purge_topic(topic),
            "pause": lambda: client.pause_topic(topic),
            "resume": lambda: client.resume_topic(topic),
            "create_topic": lambda: client.create_topic(
                topic, shards=options["shards"], settings=settings
            ),
            "update_topic": lambda: client.update_topic(topic, settings),
            "delete_topic": lambda: client.delete_topic(topic),
            "start_series": lambda: (
                self._functions[topic]["repeated"]
                .options(task_id=task, **SERIES_RULE)
                .enqueue_async("")
            ),
            "read": lambda: _read(client, topic, task),
        }
        return await calls[request.op or request.type]()

    async def _enqueue(self, client: Client, request: Request) -> Enqueued:
        topic, options = request.topic, request.options
        task = msgspec.convert(options, NewTask)
        task.id, task.payload = request.task, request.payload.encode()
        task.on_conflict = OnConflict[request.on_conflict]
        task.key = request.key or None
        task.expire_after = timedelta(milliseconds=request.expire_after_ms) or None
        if options.get("absolute"):
            task.due = datetime.fromtimestamp((request.at_ms + request.delay_ms) / 1_000, UTC)
        else:
            task.delay = timedelta(milliseconds=request.delay_ms)
        if options.get("conditional"):
            task.expected_revision = self._revisions[request.task]
        keywords = {field.name: getattr(task, field.name) for field in dataclasses.fields(task)}
        keywords["task_id"], payload = keywords.pop("id"), keywords.pop("payload")
        keywords = {name: value for name, value in keywords.items() if value is not None}
        if "function" in options:
            function = self._functions[topic][options["function"]].options(**keywords)
            enqueue: Callable[[str], Enqueued] = function.enqueue
            enqueue_async: Callable[[str], Awaitable[Enqueued]] = function.enqueue_async
            if options.get("in_thread"):
                return await asyncio.to_thread(enqueue, request.payload)
            return await enqueue_async(request.payload)
        if options.get("batch"):
            if task.due is not None:  # as the relay of an outbox sends a task
                task.requested_delay = timedelta(milliseconds=request.delay_ms)
            return (await client.enqueue_batch(topic, [task]))[0].unwrap()
        reply = await client.enqueue(topic, payload, **keywords)
        # Each script run has its own tag, so two clients share a tag only if the server merged
        # their requests.
        tag = reply.receipt.lineage_id
        if reply.created and self._first_client.setdefault(tag, client) is not client:
            emit("count", name="requests merged")
        return reply

    async def _cancel(self, client: Client, request: Request) -> object:
        topic, task = request.topic, request.task
        if topic in self._functions:
            # A call of "coroutine" is another function's task, so its cancel must have no effect.
            name = "repeated" if task.startswith(SERIES_PREFIX) else "blocking"
            result = await self._functions[topic][name].cancel_async(task)
            if result.name in _REJECTED_CANCELS:
                raise _REJECTED_CANCELS[result.name](result.value)
            return result
        if request.options.get("batch"):
            return (await client.cancel_batch(topic, [task]))[0].unwrap()
        return await client.cancel(topic, task)

    async def _cancel_key(self, client: Client, request: Request) -> object:
        topic, revokes = request.topic, request.op == "revoke_key"
        if topic in self._functions:
            function = self._functions[topic]["blocking"]
            return await function.cancel_by_key_async(request.key, revoke_lease=revokes)
        return await client.cancel_by_key(topic, request.key, revoke_lease=revokes)

    async def _inspect(self) -> None:
        self._drain_ms = self._drain_ms or time.time() * 1_000
        client = next(self._turns)
        try:
            lists = await asyncio.gather(*(self._list(client, topic) for topic in self._topics))
        except DdqError as error:
            emit("inventory", error=repr(error))
            return
        parts: defaultdict[str, list[str]] = defaultdict(list)
        expired = {}
        for task in itertools.chain(*lists):
            name = read_payload(task.id, task.payload or b"")[0].id
            if task.state is not TaskState.DEAD:
                is_upcoming = "@" in name and int(name.partition("@")[2]) > self._drain_ms
                parts["upcoming" if is_upcoming else "pending"].append(name)
            elif task.last_error.partition(";")[0] == "expired" and task.update_time is not None:
                expired[name] = task.update_time.timestamp() * 1_000
            else:
                policy = task.retry_policy
                attempts = (policy and policy.max_attempts) or DEFAULTS.max_attempts
                parts["exhausted" if task.attempt >= attempts else "dead"].append(name)
        emit("inventory", expired=expired, **parts)

    async def _list(self, client: Client, topic: str) -> list[Task]:
        try:
            return [
                task
                for state in _HELD
                async for task in client.list_tasks(topic, state, with_payload=True)
            ]
        except TopicNotFound:
            if topic in self._main:
                raise
            return []


async def _delete_dead(client: Client, request: Request) -> None:
    if request.options.get("batch"):
        (await client.delete_dead_tasks(request.topic, [request.task])).results[0].unwrap()
    elif zlib.crc32(request.id.encode()) % 2 and (
        found := await client.get_tasks(request.topic, [request.task], with_payload=False)
    ):
        revisions = {request.task: found[request.task].revision}
        (await client.delete_dead_batch(request.topic, revisions))[0].unwrap()
    else:
        await client.delete_dead(request.topic, request.task)


async def _redrive(client: Client, topic: str, task: str) -> None:
    for result in (await client.redrive(topic, [task] if task else None)).results:
        result.unwrap()


async def _read(client: Client, topic: str, task: str) -> None:
    """Read a topic as an operator does. Only the recorded workloads check such replies."""
    with contextlib.suppress(TaskNotFound):
        await client.get_task(topic, task)
    await client.tasks_page(topic, TaskState.SCHEDULED)
    await client.get_tasks(topic, [task])
    await client.topics_page()
    await client.describe_topics([topic], with_stats=True, workers_limit=10, search=task)
    await client.stats(topic)
    await client.store_status()
    await client.list_workers(topic)
    async for _ in client.list_dead(topic):
        pass
    await client.transitions_page(topic, task)
