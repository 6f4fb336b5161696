"""A publisher without workers: what it stores, and what it reports."""

import random
import signal
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kombu import Connection, Consumer, Exchange, Queue
from kombu.exceptions import KombuError, OperationalError

from ddq.celery import launcher, link, settings
from ddq.client import TaskState
from ddq.ops.diagnosis.summaries import summarize
from tests.celery_broker.site import until

TOMORROW = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)


@pytest.fixture(autouse=True)
def _fresh_warnings(monkeypatch):
    monkeypatch.setattr(settings, "_warned", {})


def stored(site, state=TaskState.SCHEDULED):
    return [*site.client.list_tasks(site.topic, state, with_payload=True)]


def test_a_timer_waits_in_the_store_under_its_name_and_ignores_its_priority(site, caplog):
    sent = [site.send("shop.mail", 7, eta=TOMORROW, priority=5, serializer="pickle") for _ in "ab"]
    tasks = stored(site)
    assert {(task.key, task.due_time) for task in tasks} == {(each.id, TOMORROW) for each in sent}
    assert summarize(tasks[0].payload).call.startswith('shop.mail(id="')
    assert summarize(tasks[0].payload).call.endswith('args="(7,)")')
    assert caplog.text.count("ddq ignores priorities") == 1
    ((path, _),) = launcher._helpers.values()
    assert [stat.S_IMODE(Path(each).stat().st_mode) for each in (path, Path(path).parent)] == [
        0o600,
        0o700,
    ]


def test_an_eta_without_a_time_zone_is_in_utc(site):
    site.send("note", eta=TOMORROW.replace(tzinfo=None))
    assert [task.due_time for task in stored(site)] == [TOMORROW]


def test_a_topic_exchange_reaches_each_matching_queue_of_task_queues(site, monkeypatch):
    keys = {"feeds": "feed.#", "audit": "*.audit", "celery": "task.#"}
    queues = [Queue(name, Exchange("tasks", "topic"), key) for name, key in keys.items()]
    app = site.publisher(task_queues=queues)
    monkeypatch.setattr("ddq.celery.publishing.current_app", app)
    app.send_task("note", exchange="tasks", routing_key="feed.audit")
    topics = [f"{site.namespace}.{name}" for name in ("feeds", "audit")]
    assert [site.counts(topic).enqueued for topic in topics] == [1, 1]
    assert site.counts() is None


def test_the_advice_for_a_message_that_does_not_fit_helps(site):
    with pytest.raises(KombuError, match=r"after compression .* at most 1 MiB; .*pass its id"):
        site.send("note", random.Random(1).randbytes(800_000), serializer="pickle")
    site.send("note", "upload-7")
    with pytest.raises(KombuError, match="ten years ahead"):
        site.send("note", eta=TOMORROW + timedelta(days=4_000))
    site.send("note", eta=TOMORROW + timedelta(days=3_600))
    with pytest.raises(KombuError, match="add the queue to task_queues"):
        site.send("note", exchange="orders", routing_key="eu", exchange_type="topic")
    assert site.counts().enqueued == 2


@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_a_revoke_finds_a_timer_in_any_queue(site, serializer):
    kept = site.send("note", eta=TOMORROW)
    site.send("note", eta=TOMORROW, task_id="order\n7", queue="other")
    # Other settings give another helper, which has not seen the queue.
    options = {"broker_transport_options": {"lease_s": 7}, "task_serializer": serializer}
    for _ in range(2):
        site.publisher(**options).control.revoke(["order\n7", "unknown"])
    counts = site.counts(f"{site.namespace}.other")
    assert (counts.cancelled, counts.enqueued) == (1, 2)
    assert [task.key for task in stored(site)] == [kept.id]


def test_a_purge_spares_running_tasks(site):
    site.send("note")
    (lease,) = site.client.retrieve(site.topic, wait=timedelta(seconds=30))
    site.send("note")
    assert site.app.control.purge() == 1
    site.client.ack(lease)


def test_a_purge_spares_timers_also_when_they_are_due(site):
    site.send("note")
    (lease,) = site.client.retrieve(site.topic, wait=timedelta(seconds=30))
    site.client.nack(lease, delay=timedelta(0))
    timers = {site.send("note", eta=TOMORROW).id for _ in "ab"}
    site.client.reschedule(site.topic, stored(site)[-1].id)
    site.send("note", countdown=0)
    until(lambda: site.counts().ready == 3)
    assert site.app.control.purge() == 2
    assert {task.key for task in stored(site) + stored(site, TaskState.READY)} == timers


def test_a_retry_after_an_unknown_outcome_adds_no_second_task(site, route):
    app = site.publisher(route.url, broker_transport_options={"timeout_s": 2})
    app.send_task("note", eta=TOMORROW)
    route.swallows = True
    with pytest.raises(OperationalError):
        app.send_task("note", task_id="a", eta=TOMORROW)
    assert len(stored(site)) == 2
    route.swallows = False
    site.client.run(route.cut())
    for count in (2, 3):  # The second call is no retry.
        app.send_task("note", task_id="a", eta=TOMORROW)
        assert len(stored(site)) == count


def test_a_publish_outlives_its_helper(site, monkeypatch):
    site.send("note", eta=TOMORROW)
    ((_, helper),), receive = launcher._helpers.values(), link.Link.receive

    def kill_before_the_reply(self, timeout_s):
        monkeypatch.undo()
        receive(self, timeout_s)
        helper.kill()
        return receive(self, timeout_s)

    monkeypatch.setattr(link.Link, "receive", kill_before_the_reply)
    site.send("note", eta=TOMORROW)
    assert (helper.wait(), len(stored(site))) == (-signal.SIGKILL, 2)


def test_a_list_of_servers_and_none(site, ddq_address):
    site.publisher(f"ddq://127.0.0.1:1/{site.namespace};{site.url}").send_task("note", eta=TOMORROW)
    assert len(stored(site)) == 1
    with pytest.raises(OperationalError, match=r"127\.0\.0\.1:1"):
        site.publisher("ddq://127.0.0.1:1/shop").send_task("note", ignore_result=True)


@pytest.mark.parametrize(
    ("url", "options", "advice"),
    [
        ("ddq://127.0.0.1:1/a.b", {}, "namespace 'a.b' is invalid"),
        ("ddq://a:1/shop;ddq://b:1/shop", {}, "one DNS name"),
        ("ddq://127.0.0.1:1", {"timeout_s": "5"}, "timeout_s is '5'; give a number"),
        ("ddq://127.0.0.1:1", {"lease_s": 0}, "lease_s is 0; give a number"),
        ("ddq://127.0.0.1:1", {"access": "token"}, "must be a dict"),
        ("ddq://127.0.0.1:1", {"access": {"ca": "x"}}, "access has no key ca"),
        ("ddq://127.0.0.1:1", {"access": {"tls_ca": "missing.pem"}}, "missing.pem"),
    ],
)
def test_a_wrong_setting_is_named(site, url, options, advice):
    with pytest.raises((ValueError, KombuError), match=advice):
        Connection(url, transport_options=options).connect()


def test_an_option_of_another_broker_gets_a_warning(caplog):
    options = {"visibility_timeout": 5, "max_retries": 3}
    settings.settings_of(Connection("ddq://[::1]/shop", transport_options=options))
    assert [each.split(";")[0] for each in caplog.messages] == [
        "broker_transport_options: ddq ignores visibility_timeout"
    ]


def test_single_messages_and_a_foreign_payload(site):
    with Connection(site.url) as connection, connection.SimpleQueue("celery") as queue:
        queue.put({"a": 1})
        until(queue.qsize)
        queue.get_nowait().requeue()
        site.client.enqueue(site.topic, b"\xff")
        message = queue.get(timeout=60)
        assert (message.payload, message.delivery_info["redelivered"]) == ({"a": 1}, True)
        message.ack()
        queue.put("last")
        queue.get(timeout=60).ack()
    assert (site.counts().succeeded, site.counts().dead) == (2, 1)


def test_a_new_consumer_gets_no_frame_of_a_closed_channel(site):
    with Connection(site.url) as connection:
        for name in "ab":
            connection.Producer().publish(name, routing_key="celery")
        until(lambda: site.counts().ready == 2)
        for count in (1, 2):
            received = []
            with (
                connection.channel() as channel,
                Consumer(channel, [Queue("celery")], on_message=received.append),
            ):
                for _ in range(count):
                    connection.drain_events(timeout=60)
    assert [each.delivery_info["redelivered"] for each in received] == [True, True]


def test_a_publisher_without_retries_recovers_from_a_lost_helper(site):
    with Connection(site.url) as connection:
        producer = connection.Producer(routing_key="celery")
        producer.publish("before")
        ((_, helper),) = launcher._helpers.values()
        helper.kill()
        helper.wait()
        with pytest.raises(ConnectionError):
            producer.publish("lost")
        producer.publish("after")
    assert site.counts().enqueued == 2
