"""A revoke of many tasks: what it cancels and reports, in which order, and with what effort."""

import asyncio
import json
import random
from collections import Counter
from datetime import timedelta

import pytest
from kombu import Connection
from kombu.exceptions import OperationalError

from ddq import errors
from ddq.celery.helper import queues, revokes
from ddq.celery.helper.context import Context
from ddq.celery.helper.leases import Leases
from ddq.celery.settings import Settings
from ddq.client import Client, NewTask, TaskState, TopicSettings
from tests.celery_broker.site import until

DAY, SOON = timedelta(days=1), timedelta(seconds=30)


@pytest.fixture
async def context(site, ddq_address):
    async with Client(ddq_address) as client:
        yield Context(client, Settings(ddq_address, site.namespace))


def task(name, key, **options):
    payload = json.dumps({"message": {"headers": {"id": name}}}).encode()
    return NewTask(payload, id=name, key=key, **options)


async def contents(client, topic):
    """Return the names of the live tasks, and of the tasks that have an expired copy."""
    found = {}
    for state in (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED):
        found |= {e.id: e.payload async for e in client.list_tasks(topic, state, with_payload=True)}
    headers = [json.loads(each)["message"]["headers"] for each in found.values()]
    return [sorted(h["id"] for h in headers if ("expires" in h) == is_copy) for is_copy in (0, 1)]


@pytest.mark.parametrize("scanned_per_key", [0, 1_000], ids=["look up", "scan"])
@pytest.mark.parametrize("seed", range(4))
async def test_a_revoke_cancels_its_keys_and_reports_the_tasks_that_no_worker_has(
    context, monkeypatch, seed, scanned_per_key
):
    monkeypatch.setattr(revokes, "SCANNED_PER_KEY", scanned_per_key)
    monkeypatch.setattr(revokes, "BATCH_MAX_COUNT", 7)
    rng, client, expected = random.Random(seed), context.client, {}
    keys = {str(key) for key in rng.sample(range(40), rng.randint(2, 30))}
    for topic in map(context.topic, "abc"):
        await client.create_topic(topic, shards=rng.choice([1, 3]))
        tasks = {f"t{number}": str(rng.randrange(40)) for number in range(rng.randint(5, 60))}
        delays = [None, *(rng.choice([None, DAY]) for _ in range(len(tasks) - 1))]
        made = [task(*item, delay=delay) for item, delay in zip(tasks.items(), delays, strict=True)]
        await client.enqueue_batch(topic, made)
        leases = await client.retrieve(topic, max_tasks=rng.randint(1, 10), wait=SOON)
        for lease in leases[3:]:
            await client.ack(lease)
            del tasks[lease.id]
        gone = {name for name, key in tasks.items() if key in keys}
        expected[topic] = [sorted(tasks.keys() - gone), sorted(gone - {e.id for e in leases})]
    for _ in range(2):
        await revokes.Revokes(context).revoke([context.topic("missing"), *expected], keys)
        assert {topic: await contents(client, topic) for topic in expected} == expected


async def test_a_scan_finds_a_task_that_is_requeued_behind_it(context, monkeypatch):
    client, topic, list_tasks = context.client, context.topic("a"), Client.list_tasks
    await client.enqueue_batch(topic, [task("a", "1")])
    leases = await client.retrieve(topic, wait=SOON)

    async def requeue_first(self, name, state, **options):
        if state is TaskState.LEASED and leases:
            await client.release(leases.pop())
        async for each in list_tasks(self, name, state, **options):
            yield each

    monkeypatch.setattr(Client, "list_tasks", requeue_first)
    await revokes.Revokes(context).revoke([topic], {"1", "2"})
    assert (leases, await contents(client, topic)) == ([], [[], ["a"]])


async def test_tasks_are_reported_although_the_reply_to_their_cancel_is_lost(context, monkeypatch):
    client, topic, cancel_batch = context.client, context.topic("a"), Client.cancel_batch
    await client.enqueue_batch(topic, [task(name, name, delay=DAY) for name in "ab"])

    async def lose_the_reply(*args):
        monkeypatch.undo()
        await cancel_batch(*args)
        raise errors.OutcomeUnknown("no reply")

    monkeypatch.setattr(Client, "cancel_batch", lose_the_reply)
    with pytest.raises(errors.OutcomeUnknown):
        await revokes.Revokes(context).revoke([topic], {"a", "b"})
    await context.finish_owed()
    assert await contents(client, topic) == [[], ["a", "b"]]


async def holding(context, topic):
    """Lease a task, and return a function that settles it as a worker's helper does."""
    leases = Leases(context, queues.Queues(context))
    (lease,) = await context.client.retrieve(topic, wait=SOON)
    held = leases.add(lease, lambda _: None)

    async def settle(how):
        leases.settle(held.number, how)
        await held.settling

    return settle


@pytest.mark.parametrize("how", ["release", "requeue"])
async def test_a_task_that_its_worker_returns_during_a_revoke_is_reported(
    site, context, monkeypatch, how
):
    client, topic, cancel_batch = context.client, site.topic, Client.cancel_batch
    await client.enqueue_batch(topic, [task("a", "a")])
    settle = await holding(context, topic)

    async def return_it_in_between(*args):
        monkeypatch.undo()
        results = await cancel_batch(*args)
        await settle(how)
        return results

    monkeypatch.setattr(Client, "cancel_batch", return_it_in_between)
    await revokes.Revokes(context).revoke([topic], {"a"})
    assert await contents(client, topic) == [[], ["a"]]


async def test_a_task_that_is_purged_just_after_its_return_is_not_reported(
    site, context, monkeypatch
):
    client, topic, release = context.client, site.topic, Client.release
    await client.enqueue_batch(topic, [task("a", "a")])
    settle = await holding(context, topic)

    async def purge_next(*args):
        released = await release(*args)
        assert await queues.Queues(context).purge(topic) == 1
        return released

    monkeypatch.setattr(Client, "release", purge_next)
    await settle("release")
    assert await contents(client, topic) == [[], []]


async def test_a_task_that_a_worker_takes_during_a_purge_can_be_requeued(
    site, context, monkeypatch
):
    client, topic, cancel_batch = context.client, site.topic, Client.cancel_batch
    await client.enqueue_batch(topic, [task("a", "a")])
    taken = []

    async def take_it_first(*args, **options):
        taken.append(await holding(context, topic))
        return await cancel_batch(*args, **options)

    monkeypatch.setattr(Client, "cancel_batch", take_it_first)
    assert await queues.Queues(context).purge(topic) == 0
    await taken[0]("requeue")
    assert await contents(client, topic) == [["a"], []]


async def test_short_queues_cost_no_request_for_each_key(context, monkeypatch):
    client, topics, pages = context.client, [*map(context.topic, "abc")], Counter()
    for topic, count in zip(topics, (100, 1, 1_000), strict=True):
        await client.enqueue_batch(topic, [task(str(n), str(n), delay=DAY) for n in range(count)])
    tasks_page = Client.tasks_page

    def counted(self, topic, *args, **options):
        pages[topic, options["key"] is not None] += 1
        return tasks_page(self, topic, *args, **options)

    monkeypatch.setattr(Client, "tasks_page", counted)
    await revokes.Revokes(context).revoke(topics, {*map(str, range(100))})
    assert pages == {(topics[0], False): 6, (topics[1], False): 6, (topics[2], True): 100}


async def test_the_store_cancels_although_the_caller_never_returns(context, monkeypatch):
    monkeypatch.setattr(queues, "HEAD_START_S", 0)
    own, topic = queues.Queues(context), context.topic("a")
    await own.publish(topic, "a", "a", None, task("a", "a").payload)
    await own.revoke_soon("name", ["a"])
    await asyncio.wait(context.running)
    assert await contents(context.client, topic) == [[], ["a"]]


def test_the_workers_hear_of_a_revoke_before_the_store_cancels(site):
    result = site.send("note", countdown=3_600)
    (timer,) = site.client.list_tasks(site.topic, TaskState.SCHEDULED)
    inbox = f"{site.namespace}._inbox.0"
    with (
        Connection(site.url) as connection,
        connection.Consumer([site.app.control.mailbox.get_queue("one@host")]),
    ):
        result.revoke()
        (command,) = until(lambda: [*site.client.list_tasks(inbox, TaskState.LEASED)])
    assert command.create_time <= site.client.get_task(site.topic, timer.id).update_time


def test_a_revoke_cancels_although_the_workers_cannot_be_told(site):
    app = site.publisher(broker_transport_options={"timeout_s": 2})
    result, inbox = app.send_task("note", countdown=3_600), f"{site.namespace}._inbox.0"
    site.client.enqueue(inbox, delay=DAY)
    site.client.update_topic(inbox, TopicSettings(max_tasks=1))
    with Connection(site.url) as connection:
        queue = site.app.control.mailbox.get_queue("one@host")
        with connection.Consumer([queue]), pytest.raises(OperationalError):
            result.revoke()
    assert site.counts().cancelled == 1


def test_a_revoke_that_asks_for_replies_cancels_although_it_gets_no_inbox(site):
    app = site.publisher(broker_transport_options={"timeout_s": 2})
    result, listeners = app.send_task("note", countdown=3_600), f"{site.namespace}._listeners"
    site.client.enqueue(listeners, delay=DAY)
    site.client.update_topic(listeners, TopicSettings(max_tasks=1))
    assert app.control.revoke(result.id, reply=True, timeout=0.1) == []
    assert site.counts().cancelled == 1


async def test_a_full_topic_delays_the_reports_but_no_cancel(site, ddq_address, monkeypatch):
    monkeypatch.setattr(revokes, "BATCH_MAX_COUNT", 2)
    async with Client(ddq_address) as client:
        context = Context(client, Settings(ddq_address, site.namespace, timeout_s=600))
        topic, keys = context.topic("a"), [*"012345"]
        await client.enqueue_batch(topic, [task(key, key) for key in (*keys, "stays")])
        await client.update_topic(topic, TopicSettings(max_tasks=1))
        revoking = asyncio.create_task(revokes.Revokes(context).revoke([topic], keys))
        async with asyncio.timeout(15):
            while await contents(client, topic) != [["stays"], []]:  # noqa: ASYNC110 - no event
                await asyncio.sleep(0.05)
        await client.update_topic(topic, TopicSettings(max_tasks=9))
        await revoking
        assert await contents(client, topic) == [["stays"], keys]
