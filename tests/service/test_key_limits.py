"""Key limits through the client, the server and the worker."""

import asyncio
from datetime import timedelta

import pytest

from ddq.client import Client, FullKey, NewTask, OnConflict
from ddq.errors import InvalidArgument, OptionIgnored, TaskIdConflict
from ddq.server.delivery import long_poll
from ddq.server.services import queue
from ddq.worker import Worker
from tests.support.server import serving

WAIT = timedelta(seconds=60)
ONE = {"key": "k", "key_limit": 1}
MODES = [OnConflict.FAIL, OnConflict.DEBOUNCE_OR_FOLLOW]


@pytest.fixture
async def client(server):
    async with Client(server.address) as client:
        yield client


async def singly(client, **options):
    return await client.enqueue("jobs", task_id="a", **options)


async def in_batch(client, **options):
    plain, limited = await client.enqueue_batch("jobs", [NewTask(), NewTask(id="a", **options)])
    assert plain.error is None
    return limited.unwrap()


@pytest.mark.parametrize("enqueue", [singly, in_batch])
@pytest.mark.parametrize("mode", MODES)
async def test_an_invalid_limit_is_rejected(client, enqueue, mode):
    for values, kind in (
        ([0, -1, 1_001, 65_537, 2**32], InvalidArgument),
        ([True, 1.5], TypeError),
    ):
        for value in values:
            with pytest.raises(kind, match=f"key_limit:? is {value}; give .*1 to 1000"):
                await enqueue(client, key="k", key_limit=value, on_conflict=mode)
    with pytest.raises(InvalidArgument, match="key_limit: requires a key"):
        await enqueue(client, key_limit=1_000, on_conflict=mode)
    assert (await enqueue(client, key="k", key_limit=1_000, on_conflict=mode)).created


@pytest.mark.parametrize("enqueue", [singly, in_batch])
@pytest.mark.parametrize("mode", MODES)
async def test_a_server_that_does_not_know_limits_is_noticed(client, monkeypatch, enqueue, mode):
    monkeypatch.setattr(queue, "OPTION_NAMES", ["expire_after", "key"])
    with pytest.raises(OptionIgnored, match="jobs/a was enqueued without its key_limit"):
        await enqueue(client, on_conflict=mode, **ONE)
    assert (await client.enqueue("jobs", key="k")).created


@pytest.mark.parametrize("other", [None, 2])
async def test_another_limit_is_other_content(client, other):
    await singly(client, **ONE)
    assert not (await in_batch(client, **ONE)).created
    with pytest.raises(TaskIdConflict):
        await singly(client, key="k", key_limit=other)


async def test_statistics_name_the_full_key(client):
    await client.enqueue_batch("jobs", [NewTask(key="k", key_limit=2) for _ in range(5)])
    assert len(await client.retrieve("jobs", max_tasks=5, wait=WAIT)) == 2
    stats = await client.stats("jobs")
    assert (stats.waiting_for_key, stats.full_keys) == (3, (FullKey("k", 2, 2, 3),))


@pytest.mark.parametrize("streams", [False, True])
async def test_a_freed_slot_wakes_a_worker_of_another_server(server, client, monkeypatch, streams):
    monkeypatch.setattr(long_poll, "SAFETY_S", 600)
    await client.enqueue_batch("jobs", [NewTask(id=each, **ONE) for each in "ab"])
    (first,) = await client.retrieve("jobs", wait=WAIT)
    async with serving(server.store, scheduler=False) as second, Client(second.address) as other:
        jobs, is_waiting, wait = [], asyncio.Event(), long_poll.Waiter.wait
        monkeypatch.setattr(long_poll.Waiter, "wait", lambda *args: is_waiting.set() or wait(*args))
        worker = Worker(other, "jobs", jobs.append, max_jobs=1, handle_signals=False)
        taking = asyncio.create_task(worker.run() if streams else other.retrieve("jobs", wait=WAIT))
        await is_waiting.wait()
        await client.ack(first)
        (taken,) = await asyncio.wait_for(taking, 15) or jobs
    assert (taken.id, taken.key_limit) == ("b", 1)
