"""The methods that operators call."""

from __future__ import annotations

__lazy_modules__ = ["ddq.client.codec", "ddq.client.topic_types"]

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import batched
from typing import Any

from google.protobuf.field_mask_pb2 import FieldMask
from grpc_health.v1 import health_pb2

from ddq.client.api.workers import worker_list
from ddq.client.codec import tasks as convert
from ddq.client.codec import topics as convert_topics
from ddq.client.codec.arguments import listed
from ddq.client.rpc import methods
from ddq.client.rpc.call import Invoker
from ddq.client.rpc.outcome import after_steps
from ddq.client.rpc.status import failure_of_status
from ddq.client.topic_types import (
    DeadTasksDeleted,
    Redriven,
    StoreStatus,
    Topic,
    TopicDetails,
    TopicSettings,
    TopicStats,
    TransitionPage,
)
from ddq.client.types import DeadDeleted, ItemResult, Page, Task
from ddq.config import LIMITS
from ddq.errors import (
    OptionIgnored,
    PermissionDenied,
    RevisionMismatch,
    TaskNotDead,
    TaskNotFound,
    Unimplemented,
)
from ddq.v1 import delay_queue_admin_service_pb2 as pb
from ddq.v1 import task_pb2

_BATCH_DELETE_DEAD_TASK = methods.Rpc("BatchDeleteDeadTask", pb.BatchDeleteDeadTaskResponse)


class TopicCalls(Invoker):
    """The Client methods for topics, dead tasks, statistics and health."""

    async def create_topic(
        self,
        name: str,
        *,
        shards: int = 0,
        settings: TopicSettings | None = None,
        timeout_s: float | None = None,
    ) -> tuple[Topic, bool]:
        """Create a topic, and return ``(topic, created)``.

        ``created`` is False if the topic already existed with the same settings.

        Args:
            shards: the number of shards (partitions), 1 to 64. 0 means 1. It cannot be changed
                later.

        Raises:
            TopicExists: the topic exists with different settings.
            OptionIgnored: the server created the topic without ``dead_retention``.
            InvalidArgument, OutcomeUnknown
        """
        request = pb.CreateTopicRequest(
            name=convert.text("name", name),
            shards=convert.uint("shards", shards, bits=32),
            settings=convert_topics.topic_settings(settings),
        )
        reply = await self._call(methods.CREATE_TOPIC, name, request, self._deadline(timeout_s))
        if (
            settings
            and settings.dead_retention
            and not reply.topic.settings.HasField("dead_retention")
        ):
            raise OptionIgnored(
                f"topic {name!r} exists without its dead_retention, which the server does not "
                "support; upgrade the servers, then set it with update_topic",
                metadata={"topic": name},
            )
        return convert_topics.topic(reply.topic), reply.created

    async def get_topic(self, name: str, *, timeout_s: float | None = None) -> Topic:
        """Return a topic and its settings.

        Raises:
            TopicNotFound, TransportError
        """
        request = pb.GetTopicRequest(name=convert.text("name", name))
        reply = await self._call(methods.GET_TOPIC, name, request, self._deadline(timeout_s))
        topic = convert_topics.topic(reply.topic)
        return replace(topic, denied_actions=tuple(reply.denied_actions))

    async def _uid(self, name: str, timeout_s: float | None) -> bytes:
        """Return the topic's uid, so that a retry cannot affect a recreated one; "" if unknown."""
        try:
            return (await self.get_topic(name, timeout_s=timeout_s)).uid
        except PermissionDenied:
            # Its scope is admin, without read.
            return b""

    async def list_topics(
        self, *, page_size: int = 0, timeout_s: float | None = None
    ) -> AsyncGenerator[Topic, None]:
        """Yield all topics, ordered by name."""
        page_token = ""
        while True:
            page = await self.topics_page(
                page_size=page_size, page_token=page_token, timeout_s=timeout_s
            )
            for topic in page.items:
                yield topic
            if not (page_token := page.next_page_token):
                return

    async def topics_page(
        self, *, page_size: int = 0, page_token: str = "", timeout_s: float | None = None
    ) -> Page[Topic]:
        """Return one page of the topics, ordered by name.

        Args:
            page_size: the maximum number of topics, up to 1,000. 0 means 100.
            page_token: the ``next_page_token`` of the previous page. Empty for the first page.

        Raises:
            InvalidArgument, TransportError
        """
        request = pb.ListTopicsRequest(
            page_size=convert.uint("page_size", page_size, bits=32),
            page_token=convert.text("page_token", page_token),
        )
        reply = await self._call(methods.LIST_TOPICS, "topics", request, self._deadline(timeout_s))
        topics = tuple(convert_topics.topic(message) for message in reply.topics)
        return Page(topics, reply.next_page_token)

    async def update_topic(
        self,
        name: str,
        settings: TopicSettings,
        *,
        reset: str | Sequence[str] = (),
        expected_revision: int | None = None,
        timeout_s: float | None = None,
    ) -> Topic:
        """Change a topic's settings, and return the updated topic.

        Args:
            settings: the new values. Fields that are None stay as they are.
            reset: the names of settings to reset to the server's default, for example ``max_tasks``
                or ``default_retry_policy.max_attempts``.
            expected_revision: change the topic only if it has this revision.

        Raises:
            TopicNotFound, RevisionMismatch, InvalidArgument, OutcomeUnknown
        """
        message = convert_topics.topic_settings(settings)
        request = pb.UpdateTopicRequest(
            name=convert.text("name", name),
            settings=message,
            update_mask=FieldMask(
                paths=[*convert_topics.set_paths(message), *listed("reset", reset)]
            ),
        )
        if expected_revision is not None:
            request.expected_revision = convert.uint("expected_revision", expected_revision)
        reply = await self._call(methods.UPDATE_TOPIC, name, request, self._deadline(timeout_s))
        return convert_topics.topic(reply.topic)

    async def delete_topic(self, name: str, *, timeout_s: float | None = None) -> int:
        """Discard all tasks of a topic, and delete the topic.

        If the caller also has the ``read`` scope, retries never delete a topic that is recreated
        with the same name during the call.

        Returns:
            The number of discarded tasks. It can be too low if a reply was lost.

        Raises:
            TopicNotFound: the topic did not exist when the call began.
            OutcomeUnknown
        """
        uid = await self._uid(name, timeout_s)
        purged, done, began = 0, False, False
        while not done:
            with after_steps(f"DeleteTopic {name}", purged, began=began):
                reply = await self._call(
                    methods.DELETE_TOPIC,
                    name,
                    pb.DeleteTopicRequest(name=name, uid=uid),
                    self._deadline(timeout_s),
                )
            purged, done, began = purged + reply.purged, reply.done, True
        return purged

    async def pause_topic(self, name: str, *, timeout_s: float | None = None) -> Topic:
        """Stop delivering a topic's tasks. Enqueues and all other requests still work.

        Raises:
            TopicNotFound, OutcomeUnknown
        """
        request = pb.PauseTopicRequest(name=convert.text("name", name))
        reply = await self._call(methods.PAUSE_TOPIC, name, request, self._deadline(timeout_s))
        return convert_topics.topic(reply.topic)

    async def resume_topic(self, name: str, *, timeout_s: float | None = None) -> Topic:
        """Resume delivering the tasks of a paused topic.

        Raises:
            TopicNotFound, OutcomeUnknown
        """
        request = pb.ResumeTopicRequest(name=convert.text("name", name))
        reply = await self._call(methods.RESUME_TOPIC, name, request, self._deadline(timeout_s))
        return convert_topics.topic(reply.topic)

    async def purge_topic(self, name: str, *, timeout_s: float | None = None) -> int:
        """Discard all scheduled, ready, leased and dead tasks of a topic.

        Tasks that are enqueued after the purge has started are kept.

        Returns:
            The number of discarded tasks. It can be too low if a reply was lost.

        Raises:
            TopicNotFound, OutcomeUnknown
        """
        uid = await self._uid(name, timeout_s)
        request_id, purged, done, began = self._new_id(), 0, False, False
        while not done:
            deadline = self._deadline(timeout_s)
            request = pb.PurgeTopicRequest(name=name, request_id=request_id, uid=uid)
            with after_steps(f"PurgeTopic {name}", purged, began=began):
                reply = await self._call(methods.PURGE_TOPIC, name, request, deadline)
            purged, done, began = purged + reply.purged, reply.done, True
        return purged

    async def list_dead(
        self,
        topic: str,
        *,
        key: str | None = None,
        with_payload: bool = False,
        page_size: int = 0,
        newest_first: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncGenerator[Task, None]:
        """Yield a topic's dead tasks in the order in which they became dead.

        Args:
            key: list only the dead tasks with this key: shard by shard and by id, unless
                ``newest_first`` is set.
            newest_first: begin with the task that became dead last.

        Raises:
            TopicNotFound, TransportError
        """
        request = pb.ListDeadTasksRequest(
            topic=convert.text("topic", topic),
            page_size=convert.uint("page_size", page_size, bits=32),
            key=None if key is None else convert.text("key", key),
            view=task_pb2.TASK_VIEW_FULL if with_payload else task_pb2.TASK_VIEW_BASIC,
            newest_first=newest_first,
        )
        while True:
            reply = await self._call(
                methods.LIST_DEAD_TASKS, topic, request, self._deadline(timeout_s)
            )
            for message in reply.tasks:
                yield convert.task(message)
            if not (token := reply.next_page_token):
                return
            request.page_token = token

    async def redrive(
        self,
        topic: str,
        task_ids: Sequence[str] | None = None,
        *,
        timeout_s: float | None = None,
    ) -> Redriven:
        """Requeue dead tasks. Each is due immediately and has a full set of attempts.

        Args:
            task_ids: 1 to 1,000 ids, or None for all tasks that are dead now.

        Raises:
            TopicNotFound, InvalidArgument, OutcomeUnknown
        """
        return Redriven(
            *await self._on_dead_tasks(methods.REDRIVE_DEAD_TASKS, topic, task_ids, timeout_s)
        )

    async def delete_dead_tasks(
        self,
        topic: str,
        task_ids: Sequence[str] | None = None,
        *,
        timeout_s: float | None = None,
    ) -> DeadTasksDeleted:
        """Discard several or all dead tasks. Tasks in other states are not affected.

        Args:
            task_ids: 1 to 1,000 ids, or None for all tasks that are dead now.

        Raises:
            TopicNotFound, InvalidArgument, OutcomeUnknown
        """
        return DeadTasksDeleted(
            *await self._on_dead_tasks(methods.DELETE_DEAD_TASKS, topic, task_ids, timeout_s)
        )

    async def _on_dead_tasks(
        self,
        rpc: methods.Rpc[Any],
        topic: str,
        task_ids: Sequence[str] | None,
        timeout_s: float | None,
    ) -> tuple[int, tuple[ItemResult[bool], ...]]:
        """Call an RPC about dead tasks until it is done; return their number and their results."""
        # The server takes none for all, and a selection that came out empty is not all.
        ids = [] if task_ids is None else listed("task_ids", task_ids)
        if task_ids is not None and not (task_ids and ids):
            raise convert.refused(
                "task_ids", "is empty; give at least one id, or None to select all dead tasks"
            )
        keys = {(convert.text("topic", topic), convert.text("ids", task_id)) for task_id in ids}
        async with self._in_order(keys, self._deadline(timeout_s)):
            uid = await self._uid(topic, timeout_s)
            request = getattr(pb, f"{rpc.name}Request")(
                topic=topic, ids=ids, request_id=self._new_id(), uid=uid
            )
            count, began = 0, False
            while True:
                with after_steps(f"{rpc.name} {topic}", count, began=began):
                    reply = await self._call(rpc, topic, request, self._deadline(timeout_s))
                count += reply.redriven if rpc is methods.REDRIVE_DEAD_TASKS else reply.deleted
                if reply.done:
                    return count, tuple(map(_dead_task_result, reply.results))
                began = True

    async def delete_dead(
        self,
        topic: str,
        task_id: str,
        *,
        expected_revision: int | None = None,
        timeout_s: float | None = None,
    ) -> DeadDeleted:
        """Discard one dead task. Its state becomes PURGED.

        Raises:
            TaskNotDead: the task is in another state.
            RevisionMismatch: the task's revision is not ``expected_revision``.
            TaskNotFound, OutcomeUnknown
        """
        deadline = self._deadline(timeout_s)
        request = pb.DeleteDeadTaskRequest(
            topic=convert.text("topic", topic),
            id=convert.text("id", task_id),
        )
        if expected_revision is not None:
            request.expected_revision = convert.uint("expected_revision", expected_revision)
        async with self._in_order({(topic, task_id)}, deadline):
            what = f"{topic}/{task_id}"
            reply = await self._call(methods.DELETE_DEAD_TASK, what, request, deadline)
        return DeadDeleted(reply.revision, convert.receipt(reply.receipt))

    async def delete_dead_batch(
        self, topic: str, revisions: Mapping[str, int], *, timeout_s: float | None = None
    ) -> list[ItemResult[bool]]:
        """Do ``delete_dead`` for several tasks, and return one result per task, in order.

        Args:
            revisions: the expected revision of each of 1 to 1,000 task ids.

        Raises:
            TopicNotFound, InvalidArgument, OutcomeUnknown
        """
        deadline = self._deadline(timeout_s)
        request = pb.BatchDeleteDeadTaskRequest(topic=convert.text("topic", topic))
        for task_id, revision in revisions.items():
            request.items.add(
                id=convert.text("id", task_id),
                expected_revision=convert.uint("expected_revision", revision),
            )
        try:
            async with self._in_order({(topic, task_id) for task_id in revisions}, deadline):
                reply = await self._call(_BATCH_DELETE_DEAD_TASK, topic, request, deadline)
        except Unimplemented:
            # A server of 0.10 lacks the RPC.
            return [await self._try_to_delete(topic, item, timeout_s) for item in request.items]
        return [*map(_dead_task_result, reply.results)]

    async def _try_to_delete(
        self, topic: str, item: pb.BatchDeleteDeadTaskItem, timeout_s: float | None
    ) -> ItemResult[bool]:
        try:
            await self.delete_dead(
                topic, item.id, expected_revision=item.expected_revision, timeout_s=timeout_s
            )
        except (RevisionMismatch, TaskNotDead, TaskNotFound) as error:
            return ItemResult(item.id, error=error)
        return ItemResult(item.id, value=True)

    async def stats(self, topic: str, *, timeout_s: float | None = None) -> TopicStats:
        """Return a topic's statistics.

        Raises:
            TopicNotFound, TransportError
        """
        request = pb.GetTopicStatsRequest(topic=convert.text("topic", topic))
        reply = await self._call(methods.GET_TOPIC_STATS, topic, request, self._deadline(timeout_s))
        return convert_topics.topic_stats(reply)

    async def describe_topics(
        self,
        topics: Sequence[str],
        *,
        with_stats: bool = False,
        workers_limit: int = 0,
        search: str = "",
        timeout_s: float | None = None,
    ) -> TopicDetails:
        """Read many topics with one request per 1,000 of them.

        Any topic may be missing from the result, for example after an error. Use ``stats``,
        ``list_workers``, ``get_task`` or ``list_tasks`` for such a topic.

        Args:
            workers_limit: return up to this many workers of each topic, at most 1,000.
            search: a task id or a key to look for.

        Raises:
            InvalidArgument, TransportError
        """
        names = [convert.text("topics", each) for each in listed("topics", topics)]
        found = pb.DescribeTopicsResponse()
        # A server of 0.10 lacks the RPC.
        with suppress(Unimplemented):
            for some in batched(names, LIMITS.batch_max_items):
                request = pb.DescribeTopicsRequest(
                    topics=some,
                    with_stats=with_stats,
                    workers_limit=convert.uint("workers_limit", workers_limit, bits=32),
                    search=convert.text("search", search),
                )
                deadline = self._deadline(timeout_s)
                found.MergeFrom(
                    await self._call(methods.DESCRIBE_TOPICS, "topics", request, deadline)
                )
        matches = found.matches.items()
        return TopicDetails(
            {name: convert_topics.topic_stats(each) for name, each in found.stats.items()},
            {name: worker_list(each) for name, each in found.workers.items()},
            {name: convert.task(each.by_id) for name, each in matches if each.HasField("by_id")},
            {name: convert.task(each.by_key) for name, each in matches if each.HasField("by_key")},
            frozenset(found.matches),
        )

    async def transitions_page(
        self,
        topic: str,
        task_id: str,
        *,
        page_size: int = 0,
        page_token: str = "",
        timeout_s: float | None = None,
    ) -> TransitionPage:
        """Return one page of a task's history, newest first.

        The topic must have its ``journal`` setting on. Each page searches a limited part of the
        journal, so an empty page is not necessarily the last.

        Args:
            page_size: the maximum number of entries, up to 1,000. 0 means 100.
            page_token: the ``next_page_token`` of the previous page. Empty for the first page.

        Raises:
            TopicNotFound, InvalidArgument, TransportError
        """
        request = pb.ListTransitionsRequest(
            topic=convert.text("topic", topic),
            id=convert.text("id", task_id),
            page_size=convert.uint("page_size", page_size, bits=32),
            page_token=convert.text("page_token", page_token),
        )
        reply = await self._call(
            methods.LIST_TRANSITIONS, f"{topic}/{task_id}", request, self._deadline(timeout_s)
        )
        return TransitionPage(
            tuple(convert_topics.transition(message) for message in reply.transitions),
            reply.next_page_token,
            convert.time(reply, "searched_until"),
        )

    async def store_status(
        self, *, page_size: int = 0, page_token: str = "", timeout_s: float | None = None
    ) -> StoreStatus:
        """Return the store's masters and replicas, and one server process's connections to them.

        Args:
            page_size: the maximum number of masters, up to 1,000. 0 means 100.
            page_token: the ``next_page_token`` of the previous page. Empty for the first page.

        Raises:
            InvalidArgument, TransportError
        """
        request = pb.GetStoreStatusRequest(
            page_size=convert.uint("page_size", page_size, bits=32),
            page_token=convert.text("page_token", page_token),
        )
        reply = await self._call(
            methods.GET_STORE_STATUS, "store", request, self._deadline(timeout_s)
        )
        return convert_topics.store_status(reply)

    async def check_health(self, service: str = "", *, timeout_s: float | None = None) -> bool:
        """Return whether the server's gRPC health check reports SERVING.

        Args:
            service: the full name of a gRPC service, or "" for the server as a whole.

        Raises:
            TransportError: the server did not respond, or has no such service.
        """
        reply = await self._call(
            methods.CHECK_HEALTH,
            service or "server",
            health_pb2.HealthCheckRequest(service=service),
            self._deadline(timeout_s),
        )
        return bool(reply.status == health_pb2.HealthCheckResponse.SERVING)


def _dead_task_result(message: pb.RedriveResult | pb.DeleteDeadResult) -> ItemResult[bool]:
    if message.status.code == 0:
        return ItemResult(message.id, value=True)
    return ItemResult(message.id, error=failure_of_status(message.status).error)
