"""Two lives of one topic's name: what was meant for the first must not reach the second."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest

from chaos.eventually import eventually
from ddq.config import Settings
from ddq.errors import (
    RequestExpired,
    RevisionMismatch,
    StoreUnreachable,
    TopicChanged,
    TopicNotFound,
    WriteOutcomeUnknown,
)
from ddq.server.services.admin import AdminService
from ddq.store.hints import Hint
from ddq.store.operator_api import Progress
from ddq.store.pipeline.runner import Call
from ddq.store.schema.keys import ShardId
from ddq.task import TaskState, Topic, TopicSettings
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb2
from tests.support.fixtures import OpenStoreHere
from tests.support.queue import Queue, call, error_of, new_task


async def test_a_deletion_that_stalled_spares_the_next_life(queue: Queue) -> None:
    topics, operations = queue.store.topics, queue.store.operator_api
    first, _ = await topics.create("twice", 1, TopicSettings(), call())
    deleting = await topics.mark_deleting(first, call())
    # The first deletion stalls before its last step; a second one finishes, and the name lives on.
    assert (await operations.delete_topic(deleting, call())).done
    second, created = await topics.create("twice", 1, TopicSettings(), call())
    assert created
    await topics.mark_deleting(second, call())
    await topics.forget(deleting, call())
    still = await topics.load("twice", call())
    assert still is not None
    assert still.uid == second.uid


async def test_a_revision_of_one_life_is_none_of_another(queue: Queue) -> None:
    topics, operations = queue.store.topics, queue.store.operator_api
    first, _ = await topics.create("twice", 1, TopicSettings(), call())
    await operations.delete_topic(first, call())
    second, _ = await topics.create("twice", 1, TopicSettings(), call())
    assert second.revision > first.revision
    with pytest.raises(RevisionMismatch):
        await topics.update(first, replace(first, paused=True), call())


async def test_a_change_of_a_topic_that_comes_too_late_does_nothing(queue: Queue) -> None:
    topics = queue.store.topics
    late = Call(call().deadline_s, not_after_ms=1)
    with pytest.raises(RequestExpired):
        await topics.create("late", 1, TopicSettings(), late)
    assert await topics.load("late", call()) is None


async def test_a_name_that_was_seen_while_it_was_deleted_is_not_refused_for_ever(
    queue: Queue,
) -> None:
    topics = queue.store.topics
    first, _ = await topics.create("twice", 1, TopicSettings(), call())
    going = await topics.mark_deleting(first, call())
    assert (await queue.store.operator_api.delete_topic(going, call())).done
    # As in a process that looked during the deletion, which another one finished.
    topics._known["twice"] = going
    assert await topics.find("twice", call()) is None
    topics._known["twice"] = going
    topic, _ = await topics.find_or_create("twice", call())
    assert not topic.deleting


@pytest.fixture
def both(open_store_here: OpenStoreHere) -> tuple[Queue, Queue]:
    """One topic as two processes see it."""
    settings = Settings(purge_batch_count=2)
    return Queue(open_store_here(settings=settings)), Queue(open_store_here(settings=settings))


def before_step(
    queue: Queue, number: int, do: Callable[[], Awaitable[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Something happens before a script that an operator's request runs on a shard."""
    scripts, begun = queue.store.operator_api._scripts, 0
    run = scripts.run_on_shard

    async def counted(*args: Any, **options: Any) -> Any:
        nonlocal begun
        begun += 1
        if begun == number:
            await do()
        return await run(*args, **options)

    monkeypatch.setattr(scripts, "run_on_shard", counted)


@pytest.mark.parametrize("step", range(1, 8))
@pytest.mark.parametrize("request_of", [Queue.delete_topic, Queue.purge])
async def test_a_request_that_stalls_ends_no_task_of_the_next_life(
    both: tuple[Queue, Queue],
    step: int,
    request_of: Callable[[Queue], Awaitable[Progress]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slow, quick = both
    await slow.create(shards=2)
    await slow.enqueue(*(new_task(f"t{number}", delay_ms=60_000) for number in range(6)))

    async def live_on() -> None:
        while not (await quick.delete_topic()).done:
            pass
        await quick.create(shards=2)
        await quick.enqueue(*(new_task(f"new{number}", delay_ms=60_000) for number in range(6)))

    before_step(slow, step, live_on, monkeypatch)
    assert (await request_of(slow)).done
    for number in range(6):
        assert await quick.state(f"new{number}") is TaskState.SCHEDULED


@pytest.mark.parametrize("how", ["a script of a process that is behind", "a scheduler's visit"])
async def test_a_shard_that_the_topic_no_longer_has_stays_erased(
    both: tuple[Queue, Queue], how: str
) -> None:
    """A topic without it would never erase it, and a later one could not have it."""
    behind, ahead = both
    await ahead.create(shards=4)
    old = await behind.topic()
    await ahead.delete_topic()
    new = await ahead.create(shards=2)
    if how.startswith("a script"):
        assert isinstance(
            await error_of(behind.store.scripts.run_on_shard(old, 3, "survey", [], call())),
            TopicChanged,
        )
    else:
        survey = ahead.store.scheduler_api.survey(new, ShardId(ahead.name, 3), call())
        assert isinstance(await error_of(survey), TopicNotFound)
    await ahead.delete_topic()
    assert (await ahead.create(shards=4)).shards == 4
    await ahead.enqueue(*(new_task(f"t{number}") for number in range(9)))


async def test_a_change_that_reached_no_shard_is_brought_there_by_its_repeat(
    open_store_here: OpenStoreHere, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a process that knows the topic from before continues by the old settings."""
    first, second, third = (Queue(open_store_here()) for _ in range(3))
    await third.create()
    await third.enqueue(*(new_task(f"t{number}") for number in range(5)))
    await third.promote()
    known = await third.topic()
    request = admin_pb2.UpdateTopicRequest(name=third.name)
    request.settings.max_leased = 1
    request.update_mask.paths.append("max_leased")

    async def unreachable(*_: Any) -> None:
        raise StoreUnreachable("the shard does not answer")

    monkeypatch.setattr(first.store.shard_settings, "configure", unreachable)
    failed = await error_of(AdminService(first.store).update_topic(request, call()))
    assert isinstance(failed, WriteOutcomeUnknown)
    await AdminService(second.store).update_topic(request, call())
    leases, *_ = await third.store.jobs.retrieve(
        known, 0, max_tasks=5, max_bytes=1_000, lease_ms=10_000, call=call()
    )
    assert len(leases) == 1


async def test_a_deletion_takes_no_notice_of_another_change(
    open_store_here: OpenStoreHere, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = Queue(open_store_here()), Queue(open_store_here())
    await one.create()
    delete_topic = one.store.operator_api.delete_topic

    async def after_a_change(topic: Topic, by: Call) -> Progress:
        monkeypatch.undo()
        await other.pause()
        return await delete_topic(topic, by)

    monkeypatch.setattr(one.store.operator_api, "delete_topic", after_a_change)
    request = admin_pb2.DeleteTopicRequest(name=one.name)
    assert (await AdminService(one.store).delete_topic(request, call())).done
    assert await one.store.topics.load(one.name, call()) is None


@pytest.mark.parametrize("rpc", ["purge", "redrive"])
async def test_a_request_that_is_repeated_in_the_next_life_does_nothing(
    queue: Queue, rpc: str
) -> None:
    """Its reply was lost, and the shards have forgotten it with the topic."""
    admin, first = AdminService(queue.store), await queue.topic()
    await queue.delete_topic()
    await queue.create()
    await queue.add_dead("dead")
    if rpc == "purge":
        again = admin_pb2.PurgeTopicRequest(name=queue.name, request_id="r", uid=first.uid)
        assert (await admin.purge_topic(again, call("r"))).done
    else:
        redrive = admin_pb2.RedriveDeadTasksRequest(topic=queue.name, request_id="r", uid=first.uid)
        assert isinstance(
            await error_of(admin.redrive_dead_tasks(redrive, call("r"))), TopicNotFound
        )
    assert await queue.state("dead") is TaskState.DEAD


@pytest.mark.parametrize(
    "lost", ["a creation", "a pause", "a deletion", "a deletion and the next creation"]
)
async def test_a_table_that_lost_a_change_catches_up_with_its_shards(
    open_store_here: OpenStoreHere, lost: str
) -> None:
    """In a Cluster at FAST, the table's node may fail over while a shard's keeps what it had."""
    queue = Queue(open_store_here())
    await queue.store.topics.create("other", 1, TopicSettings(), call())
    if lost != "a creation":
        await queue.create()
    table: Any = queue.server.sync.hgetall("ddq:topics")
    if lost == "a pause":
        await queue.pause()
    elif lost.startswith("a deletion"):
        await queue.delete_topic()
    if lost.endswith("creation"):
        await queue.create()
        await queue.enqueue(new_task("kept", delay_ms=60_000))
    queue.server.sync.delete("ddq:topics")
    queue.server.sync.hset("ddq:topics", mapping=table)

    after = Queue(open_store_here())
    await after.enqueue(new_task("a"))
    assert await after.promote() == 1, "the topic has the settings that its table has"
    if lost.endswith("creation"):
        assert await after.state("kept") is TaskState.SCHEDULED
    await after.pause()
    await after.delete_topic()
    await after.create()
    await after.enqueue(new_task("a"))


async def test_a_topic_that_another_process_deletes_is_forgotten(
    queue: Queue, open_store_here: OpenStoreHere
) -> None:
    """Its name may never be used again, and each one costs memory."""
    other = open_store_here()
    received: list[Hint] = []
    other.store.hints.listen(received.append)
    listening = asyncio.create_task(other.store.hints.run())
    try:
        await eventually(lambda: received, None)
        topic, _ = await queue.store.topics.create("short", 1, TopicSettings(), call())
        assert await other.store.topics.find("short", call()) is not None
        await queue.store.operator_api.delete_topic(topic, call())
        await eventually(lambda: other.store.topics.known("short") is None, None)
    finally:
        listening.cancel()
