"""Topics and shards in memory, in virtual time, for tests of what one call does over several.

Each shard behaves as a test says: it answers, hangs, is away, or its slot is being moved.
"""

from __future__ import annotations

import asyncio
import copy
import math
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from enum import StrEnum, auto
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest.mock import Mock

from ddq.base.entropy import SystemClock, SystemEntropy
from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import DdqError, StoreUnreachable, TopicNotFound, WriteOutcomeUnknown
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.queue import QueueService
from ddq.server.transport.handler import CallFactory
from ddq.store.hints import ReadyHint
from ddq.store.pipeline.pool import SlotMovingError
from ddq.store.pipeline.runner import Call
from ddq.store.schema.keys import ShardId
from ddq.store.schema.types import Leased, Offer, Retrieved
from ddq.store.topology import Node
from ddq.task import Durability, Receipt, RetryPolicy, Task, TaskState, Topic, TopicSettings
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.support.hints import NoHints
from tests.support.rpc import seconds

T = TypeVar("T")
FIRST, RETRY = pb.RETRIEVE_ATTEMPT_FIRST, pb.RETRIEVE_ATTEMPT_RETRY


class Mode(StrEnum):
    """How a shard behaves.

    AWAY: nothing is sent until the deadline. HANGING: it was sent, and no answer comes. MOVING: its
    slot is on its way, and a caller may wait for it. LOST: the connection breaks after the send.
    UNCONFIRMED: the master answers, and its replicas do not.
    """

    WELL = auto()
    AWAY = auto()
    HANGING = auto()
    MOVING = auto()
    LOST = auto()
    UNCONFIRMED = auto()


@dataclass
class FakeShard:
    """Ready tasks, and leases by request_id.

    Attributes:
        error: of every call; with ``errors_left_count`` only of so many.
        limited_until_s: until this time the topic's pace lets no task through.
        slow_until_s: until this time it answers nothing.
        latency_s: of each of its answers.
        lost_answers_count: so many answers are lost, beginning with the next that has leases.
    """

    mode: Mode = Mode.WELL
    error: DdqError | None = None
    errors_left_count: int | None = None
    limited_until_s: float = 0.0
    slow_until_s: float = 0.0
    latency_s: float = 0.0
    lost_answers_count: int = 0
    ready: list[str] = field(default_factory=list)
    records: dict[str, list[Leased]] = field(default_factory=dict)
    notes: dict[str, tuple[bytes, int]] = field(default_factory=dict)

    async def wait_as_its_mode_says(self, call: Call) -> None:
        """Returns if the shard answers, else raises as the store's runner does."""
        if self.error is not None and self.errors_left_count != 0:
            if self.errors_left_count is not None:
                self.errors_left_count -= 1
            raise self.error
        loop = asyncio.get_running_loop()
        if self.latency_s:
            left_s = call.deadline_s - loop.time()
            await asyncio.sleep(min(self.latency_s, left_s))
            if left_s < self.latency_s:
                raise WriteOutcomeUnknown("the shard has not answered in time")
        if loop.time() < self.slow_until_s:
            await asyncio.sleep(min(self.slow_until_s, call.deadline_s) - loop.time())
            if call.deadline_s < self.slow_until_s:
                raise StoreUnreachable("the shard is slow")
        if self.mode is Mode.UNCONFIRMED and not call.durable:
            return
        if self.mode is Mode.LOST:
            raise WriteOutcomeUnknown("the connection was reset")
        if self.mode is Mode.MOVING and not getattr(call, "waits_for_slot", True):
            raise SlotMovingError("its slot is being moved")
        if self.mode is not Mode.WELL:
            await asyncio.sleep(max(0.0, call.deadline_s - asyncio.get_running_loop().time()))
            kind = WriteOutcomeUnknown if self.mode is Mode.HANGING else StoreUnreachable
            raise kind(f"the shard is {self.mode}")


def _offer(topic: Topic, index: int, _: int, call: Call) -> Offer:
    return Offer(topic, index, call.request_id, call.not_after_ms, b"t" * 16)


class FakeShards:
    """The parts of a store that Retrieve needs, and a service in front of them.

    Attributes:
        nodes: the node of each shard; one of its own, unless a test says otherwise.
        latency_s: how long a question takes to a shard.
        late_s: how long the answer takes back.
        withdrawn: the shard of each offer that was withdrawn.
    """

    def __init__(self, **shards_counts: int) -> None:
        self.topics = {
            name: Topic(name, bytes(16), 1, count, TopicSettings(), 0)
            for name, count in shards_counts.items()
        }
        self.shards = {
            ShardId(name, index): FakeShard()
            for name, count in shards_counts.items()
            for index in range(count)
        }
        self.registry = FakeShard()
        self.nodes = {shard: Node(shard.tag, 6379) for shard in self.shards}
        self._by_key = {shard.key("control"): shard for shard in self.shards}
        self.latency_s = 0.0
        self.late_s = 0.0
        self.asked: Counter[ShardId] = Counter()
        self.asked_for_tasks: Counter[ShardId] = Counter()
        self.withdrawn: list[ShardId] = []
        self.notifier = ReadyNotifier(NoHints())
        store: Any = SimpleNamespace(
            topics=SimpleNamespace(known=self.topics.get, find=self._find, load=self._load),
            jobs=Mock(
                retrieve=self._retrieve,
                note_retrieve=self._note_retrieve,
                new_offer=_offer,
                withdraw=self._withdraw,
                get_with_attempt=self._get,
            ),
            clock=None,
            pool=SimpleNamespace(topology=SimpleNamespace(known_node=self._known_node)),
            settings=Settings(),
            entropy=SystemEntropy(),
        )
        self._store = store
        self.service = QueueService(store, self.notifier)

    def with_another_server(self) -> FakeShards:
        """Return the same shards behind a second server, which has its own hints."""
        other = copy.copy(self)
        other.notifier = ReadyNotifier(NoHints())
        other.service = QueueService(self._store, other.notifier)
        return other

    def _known_node(self, key: str) -> Node | None:
        return self.nodes[self._by_key[key]]

    async def _find(self, name: str, call: Call) -> Topic | None:
        return self.topics[name] if name in self.topics else await self._load(name, call)

    async def _load(self, name: str, call: Call) -> Topic | None:
        await self.registry.wait_as_its_mode_says(call)
        return self.topics.get(name)

    async def _retrieve(
        self,
        topic: Topic,
        index: int,
        *,
        max_tasks: int,
        lease_ms: int | None,
        call: Call,
        recall_only: bool = False,
        **_: Any,
    ) -> Retrieved:
        if topic.name not in self.topics:
            raise TopicNotFound(f"topic {topic.name!r} does not exist")
        shard = self.shards[ShardId(topic.name, index)]
        self.asked[ShardId(topic.name, index)] += 1
        self.asked_for_tasks[ShardId(topic.name, index)] += not recall_only
        await shard.wait_as_its_mode_says(call)
        if self.latency_s:
            await asyncio.sleep(self.latency_s)
        if call.request_id in shard.records:
            return Retrieved(shard.records[call.request_id], True, 0, -1)
        again_s = shard.limited_until_s - asyncio.get_running_loop().time()
        if again_s > 0 and shard.ready:
            return Retrieved([], False, 0, math.ceil(again_s * MS_PER_SECOND))
        count = 0 if recall_only else max_tasks
        taken, shard.ready = shard.ready[:count], shard.ready[count:]
        leases = [self._lease(topic, task_id, lease_ms) for task_id in taken]
        if leases and call.request_id:
            shard.records[call.request_id] = leases
        if leases and shard.lost_answers_count:
            shard.error = WriteOutcomeUnknown("the connection was reset")
            shard.errors_left_count, shard.lost_answers_count = shard.lost_answers_count, 0
            await shard.wait_as_its_mode_says(call)
        ready_count = len(shard.ready)
        if self.late_s:
            left_s = call.deadline_s - asyncio.get_running_loop().time()
            await asyncio.sleep(min(self.late_s, left_s))
            if left_s < self.late_s:
                raise WriteOutcomeUnknown("the shard has not answered in time")
        return Retrieved(leases, False, ready_count, -1)

    async def _note_retrieve(
        self, topic: Topic, index: int, keep_ms: int, call: Call, owner: bytes
    ) -> bool:
        shard = self.shards[ShardId(topic.name, index)]
        await shard.wait_as_its_mode_says(call)
        if shard.notes.setdefault(call.request_id, (owner, keep_ms))[0] != owner:
            return True
        if keep_ms < 0:
            del shard.notes[call.request_id]
        return call.request_id in shard.records

    async def _get(self, topic_name: str, task_id: str, call: Call) -> None:
        for shard in self.shards.values():
            if any(each.task.id == task_id for leases in shard.records.values() for each in leases):
                await shard.wait_as_its_mode_says(call)
        raise TopicNotFound(f"the tasks of {topic_name!r} are not kept once they are leased")

    async def _withdraw(self, offer: Offer, call: Call) -> bool:
        if not call.durable:
            self.withdrawn.append(ShardId(offer.topic.name, offer.index))
        return True

    @staticmethod
    def _lease(topic: Topic, task_id: str, lease_ms: int | None) -> Leased:
        task = Task(
            topic.name, task_id, TaskState.LEASED, 1, 1, 1, 1, 1, 0, 0,
            retry_policy=RetryPolicy(), payload=b"",
        )  # fmt: skip
        receipt = Receipt(Durability.QUORUM, 2, b"lineage!", 0, 1)
        return Leased(task, b"t" * 16, lease_ms or topic.settings.lease_ms, receipt)

    def make_ready(self, shard: ShardId, *task_ids: str) -> None:
        """Tasks become ready, and the hint of it arrives."""
        self.shards[shard].ready += task_ids
        self.notifier.on_hint(ReadyHint(shard, len(task_ids)))

    async def take(
        self,
        *topics: str,
        wait_s: float = 0.0,
        deadline_s: float = 12.0,
        request_id: str = "",
        count: int = 1,
        lease_s: float = 30.0,
        attempt: pb.RetrieveAttempt.ValueType = pb.RETRIEVE_ATTEMPT_UNSPECIFIED,
    ) -> tuple[list[str], float]:
        """One Retrieve: the ids that it leased, and how long it took."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        request = pb.RetrieveRequest(
            topics=topics,
            max_tasks=count,
            lease_duration=seconds(lease_s),
            wait=seconds(wait_s),
            request_id=request_id,
            attempt=attempt,
        )
        reply = await self.service.retrieve(request, Call(began_s + deadline_s, 0, request_id))
        return [lease.task.id for lease in reply.tasks], loop.time() - began_s

    async def close(self) -> None:
        """Ends what the service does in the background."""
        close = getattr(self.service, "close", None)
        if close is not None:
            await close()


@asynccontextmanager
async def stream(store, *topics, lease_s=30.0, credit=100, request_id="s"):
    """Subscribe with plenty of credit, and yield a queue of the delivered ids."""
    delivered, closed = asyncio.Queue(), asyncio.Event()

    async def requests():
        yield pb.StreamRetrieveRequest(
            subscribe=pb.Subscription(
                topics=topics, request_id=request_id, lease_duration=seconds(lease_s)
            ),
            add_credit_tasks=credit,
            add_credit_bytes=100_000,
        )
        await closed.wait()

    async def write(reply):
        for lease in pb.StreamRetrieveResponse.FromString(reply.SerializeToString()).tasks:
            delivered.put_nowait(lease.task.id)

    calls = CallFactory(Settings(), SystemClock())
    running = asyncio.create_task(store.service.stream_retrieve(requests(), write, calls, None))
    try:
        yield delivered
    finally:
        closed.set()
        await running
