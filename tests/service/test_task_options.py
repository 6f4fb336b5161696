"""Task options from the client to the record and back."""

import asyncio
import hashlib
from dataclasses import fields
from datetime import UTC, datetime, timedelta

import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from chaos.eventually import eventually
from ddq.base.task_options import OPTION_NAMES, TaskOptions
from ddq.client import Client, NewTask, RetryPolicy, TaskEvents, TaskState, TopicSettings
from ddq.config import Settings
from ddq.errors import InvalidArgument, TaskIdConflict, TaskNotDead
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.support.digests import task_digest
from tests.support.server import serving

MS, HOUR = timedelta(milliseconds=1), timedelta(hours=1)
DUE = datetime.now(UTC).replace(microsecond=0) + 9 * HOUR

FIELDS = {
    "id": ("a", "a", lambda task: task.id == "a"),
    "payload": (b"x", b"x", lambda task: task.payload == b"x"),
    "headers": ({"h": "v"}, {"h": "v"}, lambda task: task.headers == {"h": "v"}),
    "delay": (HOUR, Duration(seconds=3_600), lambda task: task.due_time - task.create_time == HOUR),
    "due_time": (DUE, Timestamp(seconds=int(DUE.timestamp())), lambda task: task.due_time == DUE),
    "retry_policy": (
        RetryPolicy(max_attempts=7),
        task_pb2.RetryPolicy(max_attempts=7),
        lambda task: task.retry_policy.max_attempts == 7,
    ),
    "expire_after": (
        HOUR,
        Duration(seconds=3_600),
        lambda task: task.expire_after == task.deadline - task.due_time == HOUR,
    ),
    "key": ("заказ 7", "заказ 7", lambda task: task.key == "заказ 7"),
    "key_limit": (1_000, 1_000, lambda task: task.key_limit == 1_000),
}
"""By field of TaskSpec: a value for the client, the same for the proto, and how a task shows it."""


@pytest.fixture
async def client(server):
    async with Client(server.address) as client:
        yield client


async def streamed(server, method, request):
    call = server.queue.StreamCalls()
    assert (await call.read()).accepted
    await call.write(pb.StreamCallsRequest(method=method, request=request.SerializeToString()))
    assert not (await call.read()).status.code
    await call.done_writing()
    await call.code()


def test_every_field_has_a_case_and_every_option_is_declared_everywhere():
    assert FIELDS.keys() == {*task_pb2.TaskSpec.DESCRIPTOR.fields_by_name}
    assert TaskOptions.__annotations__.keys() == {*OPTION_NAMES}
    assert {*OPTION_NAMES} <= {field.name for field in fields(NewTask)}


@pytest.mark.parametrize("name", FIELDS)
async def test_each_field_alone_arrives_by_every_route(server, client, name):
    value, message, is_shown = FIELDS[name]
    required = {"id": "a", "key": "k" if name == "key_limit" else None}
    argument = {**required, {"due_time": "due"}.get(name, name): value}
    spec = task_pb2.TaskSpec(**{**required, name: message})
    items = [pb.BatchEnqueueItem(task=spec)]
    await client.enqueue_batch("batch", [NewTask(**argument)])
    await client.enqueue("single", task_id=argument.pop("id"), **argument)
    await streamed(server, "Enqueue", pb.EnqueueRequest(topic="stream", task=spec))
    await streamed(server, "BatchEnqueue", pb.BatchEnqueueRequest(topic="streams", items=items))
    for topic in ("single", "batch", "stream", "streams"):
        assert is_shown(await client.get_task(topic, "a")), topic
        if name not in {"delay", "due_time"}:
            (lease,) = await client.retrieve(topic, wait=timedelta(seconds=30))
            (listed,) = (await client.tasks_page(topic, TaskState.LEASED, with_payload=True)).items
            assert is_shown(lease.task), topic
            assert listed == lease.task


def test_a_task_without_options_keeps_its_digest():
    parts = [b"mail", b"x", b"", b"", b"", b""]
    content = b"".join(len(part).to_bytes(8, "big") + part for part in parts)
    digest = task_digest("mail", task_pb2.TaskSpec(id="a", payload=b"x"))
    assert digest == hashlib.sha256(content).digest()[:16]


@pytest.mark.parametrize("other", [{}, {"key": "b"}, {"key": "a", "expire_after": HOUR}])
async def test_other_options_are_other_content(client, other):
    await client.enqueue("jobs", task_id="a", key="a")
    assert not (await client.enqueue("jobs", task_id="a", key="a")).created
    with pytest.raises(TaskIdConflict):
        await client.enqueue("jobs", task_id="a", **other)


async def test_an_invalid_value_is_rejected_with_its_field_and_limit(client):
    await client.create_topic("jobs")
    for request, message in (
        (client.enqueue("jobs", expire_after=0 * MS), r"task\.expire_after: is 0.*give 1 ?ms to"),
        (client.enqueue("jobs", expire_after=-HOUR), r"task\.expire_after: is negative"),
        (client.enqueue("jobs", key=""), r"task\.key: has 0 bytes; give 1 to 256"),
        (client.enqueue("jobs", key="é" * 129), r"task\.key: has 258 bytes; give 1 to 256"),
        (client.enqueue("jobs", key="a\0b"), r"task\.key: has control characters"),
        (client.cancel_by_key("jobs", ""), "key: has 0 bytes"),
        (client.tasks_page("jobs", key=""), "key: has 0 bytes"),
        (client.update_topic("jobs", TopicSettings(dead_retention=10**6 * HOUR)), "dead_retention"),
    ):
        with pytest.raises(InvalidArgument, match=message):
            await request
    for options, message in (({"expire_after": 5}, "timedelta"), ({"kee": "k"}, "'kee'")):
        with pytest.raises(TypeError, match=message):
            await client.enqueue("jobs", **options)
    assert (await client.stats("jobs")).counts.enqueued == 0


async def test_tasks_expire_without_workers_and_without_a_sweep_while_paused(store_server):
    settings = Settings(drain_ms=1, sweep_interval_ms=3_600_000)
    async with serving(store_server, settings) as server, Client(server.address) as client:
        await client.create_topic("jobs")
        await client.pause_topic("jobs")
        await client.enqueue("jobs", task_id="first")
        await client.enqueue("jobs", task_id="a", delay=100 * MS, expire_after=100 * MS)

        async def has_expired():
            return (await client.stats("jobs")).events == TaskEvents(expired_tasks=1)

        await eventually(has_expired, 20)
        task = await client.get_task("jobs", "a")
        assert (task.state, task.last_error) == (TaskState.DEAD, "expired")
        assert task.update_time >= task.deadline


async def test_calls_of_one_client_on_a_key_keep_their_order(client):
    await client.create_topic("jobs", shards=4)
    large = [NewTask(b"x" * 5_000, delay=HOUR, key="k") for _ in range(500)]
    *_, cancelled, later = await asyncio.gather(
        client.enqueue_batch("jobs", large),
        *(client.enqueue("jobs", delay=HOUR, key="k") for _ in range(20)),
        client.cancel_by_key("jobs", "k"),
        client.enqueue("jobs", delay=HOUR, key="k"),
    )
    assert (cancelled.cancelled, cancelled.running, len(cancelled.receipts)) == (520, 0, 4)
    assert [task.id async for task in client.list_tasks("jobs", key="k")] == [later.id]


async def test_a_cancel_by_key_takes_as_many_requests_as_it_needs(store_server):
    settings = Settings(drain_ms=1, promote_batch_count=2, operator_steps_max_count=1)
    async with serving(store_server, settings) as server, Client(server.address) as client:
        await client.enqueue_batch("jobs", [NewTask(key="k") for _ in range(9)])
        assert (await client.cancel_by_key("jobs", "k")).cancelled == 9


async def test_failures_and_snoozes_are_visible_and_dead_tasks_can_be_deleted(client):
    await client.enqueue_batch("jobs", [NewTask(id=name) for name in "abcde"])
    leases = {}
    while len(leases) < 5:
        leases |= {
            each.id: each for each in await client.retrieve("jobs", max_tasks=5, wait=HOUR / 120)
        }
    for name in "abc":
        await client.nack(leases[name], error="broken", dead_letter=True)
    await client.nack(leases["d"], error="again", delay=HOUR)
    await client.snooze(leases["e"], 2 * HOUR, reason="busy")
    waiting = (await client.tasks_page("jobs", TaskState.SCHEDULED)).items
    assert [(task.last_error, task.snooze_reason) for task in waiting] == [
        ("again", ""),
        ("", "busy"),
    ]
    assert (await client.stats("jobs")).events == TaskEvents(failed_attempts=4, dead_lettered=3)
    some = await client.delete_dead_tasks("jobs", ["a", "d"])
    assert (some.count, type(some.results[1].error)) == (1, TaskNotDead)
    with pytest.raises(InvalidArgument, match="is empty"):
        await client.delete_dead_tasks("jobs", [])
    assert (await client.delete_dead_tasks("jobs")).count == 2
    counts = (await client.stats("jobs")).counts
    assert (counts.dead, counts.purged, counts.scheduled) == (0, 3, 2)
