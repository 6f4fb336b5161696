"""A worker follows its topic's settings, and keeps bad tasks from harming good ones."""

import asyncio
import time
from datetime import timedelta

import pytest

from ddq.client import Client, NewTask, RetryPolicy, TopicSettings
from ddq.errors import PermissionDenied
from ddq.worker import Verdict, Worker
from ddq.worker.observer import Observer

MS = timedelta(milliseconds=1)

pytestmark = pytest.mark.timeout(60)


@pytest.fixture
async def client(server):
    async with Client(server.address) as made:
        yield made


async def add(client, ids, attempts=5):
    policy = RetryPolicy(attempts, initial_backoff=MS, jitter=0.0)
    await client.enqueue_batch("mail", [NewTask(id=each, retry_policy=policy) for each in ids])
    await until(client, lambda counts: counts.ready >= len(ids))


async def until(client, condition):
    while not condition((await client.stats("mail")).counts):  # noqa: ASYNC110
        await asyncio.sleep(0.02)


async def crash(client, count):
    assert len(await client.retrieve("mail", max_tasks=count, lease=100 * MS)) == count
    await until(client, lambda counts: counts.ready == count)


async def test_each_topic_has_its_own_lease_and_heartbeats(client):
    wanted, seen = {"short": 2_000 * MS, "long": timedelta(hours=1)}, {}
    for name, span in wanted.items():
        await client.create_topic(name, settings=TopicSettings(None, span))
        await client.enqueue(name)

    async def handler(job):
        await asyncio.sleep(2.1)
        assert job.deadline_s - time.monotonic() < wanted[job.topic].total_seconds()
        seen[job.topic] = job.lease.remaining

    await Worker(client, [*wanted], handler, max_jobs=2).run()
    assert seen == wanted


@pytest.mark.parametrize("may_read", [True, False])
async def test_a_rate_limit_is_not_idleness_but_a_pause_is(client, may_read, monkeypatch):
    async def denied(*_, **__):
        raise PermissionDenied("no read scope")

    await client.create_topic("mail", settings=TopicSettings(max_leases_per_second=2))
    await add(client, "abc")
    await client.enqueue("paused")
    await client.pause_topic("paused")
    if not may_read:
        monkeypatch.setattr(Client, "stats", denied)
    worker = Worker(client, ["absent", "paused", "mail"], lambda _: None, stop_when_idle=50 * MS)
    await worker.run()
    assert worker.stats.verdicts[Verdict.ACKED] == 3


@pytest.mark.parametrize(("attempts", "crashes", "together"), [(5, 1, 3), (5, 2, 1), (2, 1, 1)])
async def test_suspects_are_leased_one_at_a_time(client, attempts, crashes, together):
    await add(client, "abc", attempts)
    for _ in range(crashes):
        await crash(client, 3)
    seen = []

    async def handler(job):
        seen.append(((await client.stats("mail")).counts.leased, job.attempt))

    await Worker(client, "mail", handler, max_jobs=3).run()
    assert max(seen) == (together, crashes + 1)
    assert (await client.stats("mail")).counts.succeeded == 3


async def test_a_slow_suspect_holds_up_only_other_suspects(client, monkeypatch):
    monkeypatch.setattr("ddq.worker.poison.ALONE_MAX_S", 0.1)
    await add(client, "ab", 2)
    await crash(client, 2)
    await client.enqueue("mail", task_id="fresh")
    started, fresh = [], asyncio.Event()

    async def handler(job):
        started.append(job.attempt)
        if job.id == "fresh":
            fresh.set()
        await fresh.wait()

    await Worker(client, "mail", handler, max_jobs=3).run()
    assert started == [2, 1, 2]


@pytest.mark.slow
async def test_a_task_that_blocks_the_loop_dies_alone(client, server, monkeypatch):
    monkeypatch.setattr("ddq.worker.executor.CLEAN_UP_S", 0.1)
    monkeypatch.setattr("ddq.worker.executor.HUNG_S", 0.1)
    await add(client, ["bad", "x", "y"], 2)
    running, all_began, hung = [], asyncio.Barrier(3), set()
    observer = Observer()
    observer.hung = lambda execution: hung.add(execution.job)

    async def handler(job):
        running.append(job)
        await (all_began.wait() if job.attempt == 1 else asyncio.sleep(0.1))
        while job.id == "bad" and not hung.issuperset(running):
            time.sleep(0.01)  # noqa: ASYNC251
        await asyncio.sleep(600 if job.attempt == 1 else 0.1)
        running.remove(job)

    async def work():
        async with Client(server.address) as own:
            worker = Worker(own, "mail", handler, max_run=2_000 * MS, max_jobs=6)
            worker.observers.append(observer)
            await worker.run()

    await asyncio.to_thread(asyncio.run, work())
    assert [task.id async for task in client.list_dead("mail")] == ["bad"]
    assert (await client.stats("mail")).counts.succeeded == 2
