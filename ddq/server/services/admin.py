"""The handlers of DelayQueueAdminService: topics, dead tasks and statistics."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import TypeVar

from google.protobuf.message import Message

from ddq.access.scopes import Action
from ddq.config import DEFAULTS, LIMITS, retention_min_ms
from ddq.errors import RevisionMismatch, TopicExists, TopicNotFound
from ddq.server import validation as check
from ddq.server.services import encode
from ddq.server.services.decode import listed_key, page_size, view_is_full
from ddq.server.services.topic_details import TopicDetails, topic_stats
from ddq.server.services.workers import LISTED_MAX_COUNT, worker_list
from ddq.server.status import OK, to_status
from ddq.server.transport.auth import may, may_read
from ddq.server.validation import Problems
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.pipeline.runner import Call
from ddq.store.queries import POSITION, task_history
from ddq.store.registry.directory import READ_MAX_COUNT
from ddq.store.registry.topics import deleting_message
from ddq.store.runtime.open import Store
from ddq.store.runtime.status import store_status
from ddq.store.schema.types import Cursor
from ddq.task import Outcome, TaskState, Topic
from ddq.v1 import delay_queue_admin_service_pb2 as pb
from ddq.v1 import task_pb2, topic_pb2

V = TypeVar("V")

_ATTEMPTS_COUNT = 5
_PATHS = {
    *(field.name for field in topic_pb2.TopicSettings.DESCRIPTOR.fields),
    *(f"default_retry_policy.{field.name}" for field in task_pb2.RetryPolicy.DESCRIPTOR.fields),
}
"""What an update mask may name."""
_PATHS_MAX_COUNT = 1_000


class AdminService:
    """Has one handler per RPC.

    Args:
        workers: that of the QueueService in this process, if there is one.
    """

    def __init__(self, store: Store, workers: WorkerTracker | None = None) -> None:
        self._store = store
        self._workers = workers or WorkerTracker(store)
        self._topics = store.topics
        self._retention_min_ms = retention_min_ms(store.settings)

    # Topics --------------------------------------------------------------------------------

    async def create_topic(
        self, request: pb.CreateTopicRequest, call: Call
    ) -> pb.CreateTopicResponse:
        """Make a topic; the same settings again are fine."""
        problems = Problems()
        check.topic_name(problems, request.name, "name")
        shards = check.count(
            problems, request.shards, "shards", default=1, most=LIMITS.shards_max_count
        )
        with problems.within("settings"):
            settings = check.topic_settings(
                problems,
                request.settings,
                retention_min_ms=self._retention_min_ms,
                shards=shards,
                defaults=self._topics.default_settings,
            )
        problems.raise_if_any()
        topic, created = await self._topics.create(request.name, shards, settings, call)
        if topic.deleting:
            raise TopicExists(deleting_message(topic.name))
        if not created and (topic.shards, topic.settings) != (shards, settings):
            raise TopicExists(
                f"topic {topic.name!r} exists with other settings; update the topic, or use "
                "another name"
            )
        return pb.CreateTopicResponse(topic=encode.topic(topic), created=created)

    async def get_topic(self, request: pb.GetTopicRequest, call: Call) -> pb.GetTopicResponse:
        """Return one topic."""
        topic = await self._load(request.name, call)
        denied = [action.value for action in Action if not may(action, topic.name)]
        return pb.GetTopicResponse(topic=encode.topic(topic), denied_actions=denied)

    async def list_topics(self, request: pb.ListTopicsRequest, call: Call) -> pb.ListTopicsResponse:
        """Topics by name; a record that cannot be read is an error, not a gap."""
        problems = Problems()
        limit = check.count(
            problems,
            request.page_size,
            "page_size",
            default=DEFAULTS.page_count,
            most=LIMITS.page_max_count,
        )
        problems.raise_if_any()
        after = encode.cursor(request.page_token).id
        topics, more = await self._store.directory.page(after, limit, call, may_read)
        cursor = Cursor(0, "", topics[-1].name.encode()) if more else None
        return pb.ListTopicsResponse(
            topics=[encode.topic(topic) for topic in topics],
            next_page_token=encode.page_token(cursor),
            awaited_topics=await self._awaited_topics(call) if request.with_awaited_topics else (),
        )

    async def _awaited_topics(self, call: Call) -> list[str]:
        """Return the names that have workers but no topic."""
        registry, names = self._store.topics, [*filter(may_read, await self._workers.topics())]
        awaited: list[str] = []
        for at in range(0, len(names), READ_MAX_COUNT):
            page = names[at : at + READ_MAX_COUNT]
            found = await registry.load_many([name.encode() for name in page], call)
            awaited += [name for name, topic in zip(page, found, strict=True) if topic is None]
            if len(awaited) >= LISTED_MAX_COUNT:
                break
        return awaited[:LISTED_MAX_COUNT]

    async def update_topic(
        self, request: pb.UpdateTopicRequest, call: Call
    ) -> pb.UpdateTopicResponse:
        """Change the settings that the mask names."""
        problems = Problems()
        check.topic_name(problems, request.name, "name")
        paths = request.update_mask.paths
        if not paths:
            problems.add("update_mask", "is empty; name the fields of settings to change")
        if check.not_too_many(problems, paths, "update_mask", most=_PATHS_MAX_COUNT):
            for path in paths:
                if path not in _PATHS:
                    hint = "is fixed at creation" if path == "shards" else "is not a topic setting"
                    problems.add("update_mask", f"path {path!r} {hint}")
        problems.raise_if_any()
        if {*paths} <= {"durability", "fsync"} and _asks_for_fast(request):
            # This change is a way out of an outage, so it cannot wait for the missing node.
            call = replace(call, durable=False)
        topic = await self._load_usable(request.name, call)
        if request.HasField("expected_revision") and (request.expected_revision != topic.revision):
            raise RevisionMismatch(
                f"topic {topic.name!r} has changed and is now at revision {topic.revision}; read "
                "it again before you update it"
            )
        merged = encode.topic_settings(topic.settings)
        for path in paths:
            _copy_path(request.settings, merged, path)
        with problems.within("settings"):
            settings = check.topic_settings(
                problems,
                merged,
                retention_min_ms=self._retention_min_ms,
                shards=topic.shards,
                defaults=self._topics.default_settings,
            )
        problems.raise_if_any()
        if settings == topic.settings:
            # An earlier call may have failed between registry and shards.
            await self._store.shard_settings.configure_all(topic, call)
            return pb.UpdateTopicResponse(topic=encode.topic(topic))
        changed = await self._topics.update(topic, replace(topic, settings=settings), call)
        return pb.UpdateTopicResponse(topic=encode.topic(changed))

    async def pause_topic(self, request: pb.PauseTopicRequest, call: Call) -> pb.PauseTopicResponse:
        """Stop promotion and delivery."""
        topic = await self._set_paused(request.name, paused=True, call=call)
        return pb.PauseTopicResponse(topic=encode.topic(topic))

    async def resume_topic(
        self, request: pb.ResumeTopicRequest, call: Call
    ) -> pb.ResumeTopicResponse:
        """Continue promotion and delivery."""
        topic = await self._set_paused(request.name, paused=False, call=call)
        return pb.ResumeTopicResponse(topic=encode.topic(topic))

    async def _set_paused(self, name: str, *, paused: bool, call: Call) -> Topic:
        async def change() -> Topic:
            topic = await self._load_usable(name, call)
            if topic.paused == paused:
                # An earlier call may have failed between registry and shards.
                await self._store.shard_settings.configure_all(topic, call)
                return topic
            return await self._topics.update(topic, replace(topic, paused=paused), call)

        return await _retry_if_changed(change)

    async def delete_topic(
        self, request: pb.DeleteTopicRequest, call: Call
    ) -> pb.DeleteTopicResponse:
        """Purge and delete a topic; succeed if it does not exist."""
        problems = Problems()
        check.topic_name(problems, request.name, "name")
        check.uid(problems, request.uid)
        problems.raise_if_any()
        uid = request.uid

        async def delete() -> pb.DeleteTopicResponse:
            nonlocal uid
            topic = await self._topics.load(request.name, call)
            if topic is None or uid not in {b"", topic.uid}:
                return pb.DeleteTopicResponse(done=True)
            uid = topic.uid
            progress = await self._store.operator_api.delete_topic(topic, call)
            return pb.DeleteTopicResponse(done=progress.done, purged=progress.count)

        return await _retry_if_changed(delete)

    async def purge_topic(self, request: pb.PurgeTopicRequest, call: Call) -> pb.PurgeTopicResponse:
        """Purge every task that the topic held at the start."""
        problems = Problems()
        check.topic_name(problems, request.name, "name")
        check.request_id(problems, request.request_id, required=True)
        check.uid(problems, request.uid)
        problems.raise_if_any()
        # As it is now: a purge ends no task of a later topic of the name.
        topic = await self._load_usable(request.name, call)
        if request.uid not in {b"", topic.uid}:
            # The deletion of the other topic has ended its tasks.
            return pb.PurgeTopicResponse(done=True)
        progress = await self._store.operator_api.purge(topic, call)
        return pb.PurgeTopicResponse(done=progress.done, purged=progress.count)

    # Dead tasks ----------------------------------------------------------------------------

    async def list_dead_tasks(
        self, request: pb.ListDeadTasksRequest, call: Call
    ) -> pb.ListDeadTasksResponse:
        """Return one page of the dead tasks."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        limit = page_size(problems, request)
        full = view_is_full(problems, request.view)
        key = listed_key(problems, request)
        problems.raise_if_any()
        tasks, cursor = await self._store.jobs.list_tasks(
            request.topic,
            TaskState.DEAD,
            key=key,
            full=full,
            limit=limit,
            cursor=encode.cursor(request.page_token),
            newest_first=request.newest_first,
            call=call,
        )
        return pb.ListDeadTasksResponse(
            tasks=[encode.task(task) for task in tasks], next_page_token=encode.page_token(cursor)
        )

    async def redrive_dead_tasks(
        self, request: pb.RedriveDeadTasksRequest, call: Call
    ) -> pb.RedriveDeadTasksResponse:
        """Give dead tasks a new run of attempts."""
        topic = await self._topic_of_dead_tasks(request, call)
        if not request.ids:
            progress = await self._store.operator_api.redrive_all(topic, call)
            return pb.RedriveDeadTasksResponse(redriven=progress.count, done=progress.done)
        outcomes = await self._store.operator_api.redrive(topic, request.ids, call)
        results = [
            pb.RedriveResult(id=task_id, status=to_status(outcome.error) if outcome.error else OK)
            for task_id, outcome in zip(request.ids, outcomes, strict=True)
        ]
        redriven = sum(outcome.error is None for outcome in outcomes)
        return pb.RedriveDeadTasksResponse(redriven=redriven, done=True, results=results)

    async def delete_dead_tasks(
        self, request: pb.DeleteDeadTasksRequest, call: Call
    ) -> pb.DeleteDeadTasksResponse:
        """Purge several or all dead tasks."""
        topic = await self._topic_of_dead_tasks(request, call)
        if not request.ids:
            progress = await self._store.operator_api.purge_all_dead(topic, call)
            return pb.DeleteDeadTasksResponse(deleted=progress.count, done=progress.done)
        outcomes = await self._store.operator_api.purge_dead(topic, request.ids, call)
        results = _deletions(request.ids, outcomes)
        deleted = sum(outcome.error is None for outcome in outcomes)
        return pb.DeleteDeadTasksResponse(deleted=deleted, done=True, results=results)

    async def _topic_of_dead_tasks(
        self, request: pb.RedriveDeadTasksRequest | pb.DeleteDeadTasksRequest, call: Call
    ) -> Topic:
        """Validate a request about several dead tasks, and return its topic."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        check.request_id(problems, request.request_id, required=True)
        if check.not_too_many(problems, request.ids, "ids", most=LIMITS.batch_max_items):
            check.task_ids(problems, request.ids, "ids")
        check.uid(problems, request.uid)
        problems.raise_if_any()
        topic = await self._load_usable(request.topic, call)
        if request.uid not in {b"", topic.uid}:
            raise TopicNotFound(
                f"topic {topic.name!r} was deleted and created again, so the given uid no longer "
                "matches"
            )
        return topic

    async def delete_dead_task(
        self, request: pb.DeleteDeadTaskRequest, call: Call
    ) -> pb.DeleteDeadTaskResponse:
        """Purge a dead task."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        check.name(problems, request.id, "id")
        problems.raise_if_any()
        topic = await self._topics.require(request.topic, call)
        expected = request.expected_revision if request.HasField("expected_revision") else None
        revision, receipt = await self._store.operator_api.delete_dead(
            topic, request.id, expected, call
        )
        return pb.DeleteDeadTaskResponse(revision=revision, receipt=encode.receipt(receipt))

    async def batch_delete_dead_task(
        self, request: pb.BatchDeleteDeadTaskRequest, call: Call
    ) -> pb.BatchDeleteDeadTaskResponse:
        """Purge the dead tasks that have their expected revisions."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        if check.batch_size(problems, request.items, "items"):
            check.task_ids(problems, [item.id for item in request.items], "items")
        problems.raise_if_any()
        topic = await self._topics.require(request.topic, call)
        revisions = {item.id: item.expected_revision for item in request.items}
        outcomes = await self._store.operator_api.delete_dead_batch(topic, revisions, call)
        return pb.BatchDeleteDeadTaskResponse(results=_deletions(revisions, outcomes))

    # Figures -------------------------------------------------------------------------------

    async def get_topic_stats(
        self, request: pb.GetTopicStatsRequest, call: Call
    ) -> pb.GetTopicStatsResponse:
        """Return the counters of every shard, and their sum."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        problems.raise_if_any()
        return await topic_stats(self._store, request.topic, call)

    async def list_transitions(
        self, request: pb.ListTransitionsRequest, call: Call
    ) -> pb.ListTransitionsResponse:
        """Return one page of a task's history."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        check.name(problems, request.id, "id")
        limit = page_size(problems, request)
        before = encode.cursor(request.page_token).id.decode(errors="replace")
        if before and not POSITION.fullmatch(before):
            problems.add(
                "page_token",
                "is invalid; give the next_page_token of the previous page, or none to start over",
            )
        problems.raise_if_any()
        topic = await self._topics.require(request.topic, call)
        page = await task_history(
            self._store.scripts,
            topic,
            request.id,
            limit=limit,
            before=before,
            call=call,
        )
        reply = pb.ListTransitionsResponse(
            transitions=[encode.transition(each) for each in page.transitions],
            next_page_token=encode.page_token(
                Cursor(0, "", page.before.encode()) if page.before else None
            ),
        )
        if page.searched_ms:
            encode.put_timestamp(reply.searched_until, page.searched_ms)
        return reply

    async def list_workers(self, request: pb.ListWorkersRequest, _: Call) -> pb.ListWorkersResponse:
        """Return the workers of a topic."""
        problems = Problems()
        check.topic_name(problems, request.topic)
        most = LISTED_MAX_COUNT
        limit = check.count(problems, request.limit, "limit", default=most, most=most)
        problems.raise_if_any()
        found = await self._workers.of_topic(request.topic)
        return worker_list(
            request.topic, found, limit, time.monotonic(), self._store.clock.now_ms()
        )

    async def describe_topics(
        self, request: pb.DescribeTopicsRequest, call: Call
    ) -> pb.DescribeTopicsResponse:
        """Return what can be read about many topics in half of the call's time."""
        problems = Problems()
        if check.batch_size(problems, request.topics, "topics"):
            for position, name in enumerate(request.topics):
                check.topic_name(problems, name, f"topics[{position}]")
        most = LISTED_MAX_COUNT
        check.count(problems, request.workers_limit, "workers_limit", default=0, most=most)
        if request.search:
            check.name(problems, request.search, "search")
        problems.raise_if_any()
        return await TopicDetails(self._store, self._workers, request).read(call.half())

    async def get_store_status(
        self, request: pb.GetStoreStatusRequest, call: Call
    ) -> pb.GetStoreStatusResponse:
        """Return the nodes of the store, and this process's connections to them."""
        problems = Problems()
        limit = page_size(problems, request)
        problems.raise_if_any()
        after = encode.cursor(request.page_token).id.decode(errors="replace")
        status = await store_status(self._store.pool, call.deadline_s, limit=limit, after=after)
        return encode.store_status(status)

    async def _load(self, name: str, call: Call) -> Topic:
        problems = Problems()
        check.topic_name(problems, name, "name")
        problems.raise_if_any()
        topic = await self._topics.load(name, call)
        if topic is None:
            raise TopicNotFound(f"topic {name!r} does not exist")
        return topic

    async def _load_usable(self, name: str, call: Call) -> Topic:
        """Return the topic as it is now, unless it is being deleted."""
        topic = await self._load(name, call)
        if topic.deleting:
            raise TopicNotFound(deleting_message(name))
        return topic


def _deletions(ids: Iterable[str], outcomes: list[Outcome[int]]) -> list[pb.DeleteDeadResult]:
    return [
        pb.DeleteDeadResult(id=task_id, status=to_status(each.error) if each.error else OK)
        for task_id, each in zip(ids, outcomes, strict=True)
    ]


async def _retry_if_changed(change: Callable[[], Awaitable[V]]) -> V:
    """Apply a change to a topic, and retry it after a concurrent change.

    Args:
        change: reads the topic itself; is called again where another change came in between.

    Raises:
        RevisionMismatch: that happened each time.
    """
    for _ in range(_ATTEMPTS_COUNT - 1):
        with contextlib.suppress(RevisionMismatch):
            return await change()
    return await change()


def _asks_for_fast(request: pb.UpdateTopicRequest) -> bool:
    is_named = "durability" in request.update_mask.paths
    return is_named and request.settings.durability == task_pb2.DURABILITY_FAST


def _copy_path(source: topic_pb2.TopicSettings, target: topic_pb2.TopicSettings, path: str) -> None:
    """Set one field of ``target`` as ``source`` has it; unset there means the default."""
    outer, _, inner = path.partition(".")
    if inner:
        _copy_field(getattr(source, outer), getattr(target, outer), inner)
    else:
        _copy_field(source, target, outer)


def _copy_field(source: Message, target: Message, name: str) -> None:
    descriptor = source.DESCRIPTOR.fields_by_name[name]
    if descriptor.has_presence and not source.HasField(name):
        target.ClearField(name)
    elif descriptor.message_type is not None:
        getattr(target, name).CopyFrom(getattr(source, name))
    else:
        setattr(target, name, getattr(source, name))
