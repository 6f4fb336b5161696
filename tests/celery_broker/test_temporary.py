"""Temporary queues: what is removed after their users have gone, and what is kept."""

import asyncio
import sys
import uuid
from datetime import timedelta

import pytest
from kombu import Connection, Queue

from ddq import errors
from ddq.celery.helper.context import Context
from ddq.celery.helper.queues import Queues
from ddq.celery.settings import Settings
from ddq.client import Client, TaskState
from tests.celery_broker.site import SHOP, until

SOON = timedelta(seconds=30)


def queues(site):
    """Return the names of the site's topics, without the transport's own."""
    names = (each.name.partition(".") for each in site.client.list_topics())
    return {name for space, _, name in names if space == site.namespace and name[0] != "_"}


def entries(site):
    try:
        listed = site.client.list_tasks(f"{site.namespace}._temporary", TaskState.SCHEDULED)
        return {each.id.partition(".")[2]: each for each in listed}
    except errors.TopicNotFound:
        return {}


def lapse(site, *names):
    for name in names:
        site.client.reschedule(f"{site.namespace}._temporary", f"{site.namespace}.{name}")


def test_results_stay_for_a_live_client_and_go_with_it(site):
    site.backend = "rpc://"
    site.worker()

    def client(program):
        return site.start(sys.executable, "-c", f"from {SHOP} import *\n{program}")

    reads = client(
        "result, _ = note.delay('a'), note.delay('unread')\n"
        "note('waiting', 'go')\n"
        "assert result.get(timeout=60) == 'a'"
    )
    until(lambda: "unread" in site.runs)
    until(lambda: any(e.due_time - e.create_time > 10 * SOON for e in entries(site).values()))
    (site.folder / "go").touch()
    assert reads.wait() == 0, site.log
    until(lambda: queues(site) == {"celery"})

    assert client("note.delay('late', 'gone')").wait() == 0
    (site.folder / "gone").touch()
    ((name, entry),) = until(lambda: entries(site)).items()
    assert entry.due_time - entry.create_time <= SOON
    lapse(site, name)
    until(lambda: queues(site) == {"celery"})
    listed = site.client.list_tasks(f"{site.namespace}._queues", TaskState.SCHEDULED)
    assert not [each.id for each in listed if name in each.id]


def test_an_unused_queue_keeps_only_the_messages_that_redis_keeps(site):
    kinds = {
        "expired": {"expires": 3_600},
        "argument": {"queue_arguments": {"x-expires": 3_600_000}},
        "empty": {"exclusive": True},
        "unread": {"auto_delete": True},
    }
    with Connection(site.url) as connection:
        for name, options in kinds.items():
            connection.Producer().publish("", routing_key=name, declare=[Queue(name, **options)])
        site.send("note", queue=Queue("timer", expires=3_600), countdown=7_200)
        until(lambda: Queue("empty")(connection).get(no_ack=True))
        until(lambda: site.counts(f"{site.namespace}.empty").succeeded)
        lapse(site, *kinds, "timer")
        with connection.Consumer([Queue("celery")]):
            until(lambda: site.counts(f"{site.namespace}._temporary").succeeded == len(kinds) + 1)
    assert queues(site) - {"celery"} == {"unread", "timer"}
    assert site.counts(f"{site.namespace}.unread").ready == 1
    assert site.counts(f"{site.namespace}.timer").scheduled == 1


def test_a_consumer_keeps_its_queue_and_can_make_it_permanent(site):
    with Connection(site.url) as connection, connection.Consumer([Queue("a", expires=1)]):
        first = until(lambda: entries(site))["a"].due_time
        until(lambda: entries(site)["a"].due_time > first)
    site.send("note", queue=Queue("b", expires=3_600))
    # Other settings give another helper.
    other = Connection(site.url, transport_options={"lease_s": 7})
    with other, other.Consumer([Queue("b")]):
        until(lambda: "b" not in entries(site))


@pytest.mark.parametrize("is_result", [False, True])
async def test_a_message_that_meets_a_removal_is_not_left_to_it(site, ddq_address, is_result):
    async with Client(ddq_address) as client:
        context = Context(client, Settings(ddq_address, site.namespace))
        own, topic = Queues(context), context.topic("temporary")
        await client.enqueue(topic, task_id=site.topic)
        (removal,) = await client.retrieve(topic, wait=SOON)
        if is_result:
            own.temporary.adopt(site.topic, None)
        else:
            own.temporary.use(site.topic, 3_600, is_private=False)
            context.start(own.publish(site.topic, "a", None, None, b""))
        done, waiting = await asyncio.wait(context.running, timeout=1)
        assert not done
        await client.ack(removal)
        await asyncio.gather(*waiting)
        assert (await client.get_task(topic, site.topic)).state is TaskState.SCHEDULED


async def test_a_result_waits_while_its_topic_is_deleted(site, ddq_address, monkeypatch):
    async def refuse_once(*_):
        monkeypatch.undo()
        raise errors.TopicNotFound("the topic is being deleted")

    async with Client(ddq_address) as client:
        context = Context(client, Settings(ddq_address, site.namespace))
        monkeypatch.setattr(Queues, "enqueue", refuse_once)
        with pytest.raises(errors.TopicNotFound):
            await Queues(context).publish(site.topic, "a", None, None, b"")
        await client.enqueue(context.topic("temporary"), task_id=site.topic)
        monkeypatch.setattr(Queues, "enqueue", refuse_once)
        await Queues(context).publish(site.topic, "a", None, None, b"")
        assert await client.get_task(site.topic, "a")


def test_results_stay_for_a_day_if_their_client_holds_no_queue(site):
    """A client of 0.10.0 is such a client."""
    site.backend = "rpc://"
    site.worker()
    name = str(uuid.uuid3(uuid.NAMESPACE_OID, "client"))
    site.send("note", "a", reply_to=name)
    entry = until(lambda: entries(site).get(name))
    assert entry.due_time - entry.create_time > timedelta(days=1)


@pytest.mark.parametrize(
    "call",
    [
        "(note.si('first') | note.si('second')).delay()",
        "note.apply_async(['late'], expires=-1)",
    ],
    ids=["chain", "expired"],
)
def test_results_of_a_pool_go_soon_after_their_client(site, call):
    site.backend = "rpc://"
    assert site.start(sys.executable, "-c", f"from {SHOP} import *\n{call}").wait() == 0
    site.worker("--concurrency", "1", pool="prefork")
    ((name, _),) = until(lambda: entries(site)).items()
    results = f"{site.namespace}.{name}"
    until(lambda: (counts := site.counts(results)) and counts.enqueued == call.count("note"))
    entry = entries(site)[name]
    assert entry.due_time - entry.create_time <= SOON


def test_a_consumer_that_holds_no_queue_keeps_its_backlog(site):
    """A worker of 0.10.0 is such a consumer."""
    for _ in range(2):
        site.send("note", queue=Queue("busy", expires=3_600))
    busy = f"{site.namespace}.busy"
    site.client.retrieve(busy, max_tasks=1, wait=SOON)
    lapse(site, "busy")
    with Connection(site.url) as connection, connection.Consumer([Queue("celery")]):
        until(lambda: (entry := entries(site).get("busy")) and entry.attempt)
    assert site.counts(busy).ready == 1
