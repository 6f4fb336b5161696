"""Reads the statistics and workers of topics, and searches them."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass, field

from google.protobuf.message import Message

from ddq.config import MIB
from ddq.errors import DdqError, TaskNotFound
from ddq.server.services import encode
from ddq.server.services.workers import worker_list
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ShardId
from ddq.store.schema.types import Cursor
from ddq.v1 import delay_queue_admin_service_pb2 as pb

DETAILS_MAX_BYTES = 2 * MIB
_READS_MAX_COUNT = 32


async def topic_stats(store: Store, name: str, call: Call) -> pb.GetTopicStatsResponse:
    """Return the counters of every shard, and their sum."""
    topic = await store.topics.require(name, call)
    surveys = await asyncio.gather(
        *(
            store.scheduler_api.survey(topic, ShardId(topic.name, index), call)
            for index in range(topic.shards)
        )
    )
    return pb.GetTopicStatsResponse(
        counts=encode.total_counts(surveys),
        events=encode.total_events(surveys),
        shards=[encode.shard_stats(index, survey) for index, survey in enumerate(surveys)],
    )


@dataclass(slots=True)
class TopicDetails:
    """Builds the response of DescribeTopics."""

    store: Store
    workers: WorkerTracker
    request: pb.DescribeTopicsRequest
    reply: pb.DescribeTopicsResponse = field(default_factory=pb.DescribeTopicsResponse)
    left_bytes: int = DETAILS_MAX_BYTES

    async def read(self, call: Call) -> pb.DescribeTopicsResponse:
        """Read topics until the call's deadline. A topic that fails is left out."""
        waiting = iter(self.request.topics)

        async def read_some() -> None:
            while self.left_bytes > 0 and (name := next(waiting, None)):
                with suppress(DdqError):
                    await self._add(name, call)

        with suppress(TimeoutError):
            async with asyncio.timeout_at(call.deadline_s):
                await asyncio.gather(*(read_some() for _ in range(_READS_MAX_COUNT)))
        return self.reply

    async def _add(self, name: str, call: Call) -> None:
        if limit := self.request.workers_limit:
            found = await self.workers.of_topic(name)
            workers = worker_list(name, found, limit, time.monotonic(), self.store.clock.now_ms())
            if self._take_room(workers):
                self.reply.workers[name].CopyFrom(workers)
        if self.request.with_stats:
            stats = await topic_stats(self.store, name, call)
            if self._take_room(stats):
                self.reply.stats[name].CopyFrom(stats)
        if self.request.search:
            matches = await self._search(name, self.request.search, call)
            if self._take_room(matches):
                self.reply.matches[name].CopyFrom(matches)

    def _take_room(self, message: Message) -> bool:
        self.left_bytes -= message.ByteSize()
        return self.left_bytes >= 0

    async def _search(self, name: str, text: str, call: Call) -> pb.TopicMatches:
        jobs, found = self.store.jobs, pb.TopicMatches()
        with suppress(TaskNotFound):
            task = (await jobs.get(name, text, full=False, call=call)).unwrap()
            found.by_id.CopyFrom(encode.task(task))
        cursor: Cursor | None = Cursor()
        while cursor is not None and not found.HasField("by_key"):
            tasks, cursor = await jobs.list_tasks(
                name, None, key=text, full=False, limit=1, cursor=cursor, call=call
            )
            if tasks:
                found.by_key.CopyFrom(encode.task(tasks[0]))
        return found
