"""The ways in which applications read the length of a queue."""

import asyncio
import json
import pickle

import pytest
from kombu import Connection, Queue
from kombu.exceptions import OperationalError
from kombu.transport import redis

from ddq.celery import settings
from ddq.config import Settings
from tests.support.access import AccessFile
from tests.support.server import serving

SUFFIXES = ["", *(f"{redis.Channel.sep}{step}" for step in redis.PRIORITY_STEPS[1:])]


def lengths(connection, name):
    channel = connection.default_channel
    _, unpacked, _ = channel.queue_declare(name)
    with connection.SimpleQueue(name) as simple:
        return {
            unpacked,
            simple.qsize(),
            channel.queue_declare(name, passive=True).message_count,
            channel.queue_declare(queue=name, durable=True, auto_delete=False).message_count,
            channel.queue_declare(name)[1],
            channel.queue_declare(name)._asdict()["message_count"],
            json.loads(json.dumps(channel.queue_declare(name)))[1],
            pickle.loads(pickle.dumps(channel.queue_declare(name))).message_count,  # noqa: S301
            Queue(name)(channel).queue_declare().message_count,
            channel.client.llen(name),
            channel.client.llen(name.encode()),
            sum(channel.client.llen(name + suffix) for suffix in SUFFIXES),
        }


def test_every_way_counts_the_ready_tasks(site):
    for priority in (0, 3, 9):
        site.send("note", priority=priority)
    site.send("note", countdown=3_600)
    site.send("note", queue="mail box")
    with site.app.connection() as connection:
        found = [lengths(connection, name) for name in ("celery", "mail box", "unused")]
        assert connection.default_channel.queue_declare("celery") == ("celery", 3, 0)
    assert found == [{3}, {1}, {0}]
    assert site.counts(f"{site.namespace}.unused") is None


def test_a_count_includes_the_task_that_was_just_published(site):
    with Connection(site.url) as connection:
        producer, counts = connection.Producer(routing_key="celery"), []
        for _ in range(20):
            producer.publish("")
            counts.append(connection.default_channel.client.llen("celery"))
    assert counts == [*range(1, 21)]


def test_another_command_of_redis_says_why_it_fails(site):
    with Connection(site.url) as connection, pytest.raises(OSError, match=r"hlen.*broker is ddq"):
        connection.channel().client.hlen("unacked")


def test_an_outage_fails_a_count_but_no_declaration(site, route):
    with Connection(route.url, transport_options={"timeout_s": 2}) as connection:
        channel = connection.channel()
        with route.closed():
            assert Queue("celery")(channel).declare() == "celery"
            name, count, _ = channel.queue_declare("celery")
            assert (name, count) == ("celery", 0)
            with pytest.raises(OperationalError):
                _ = channel.queue_declare("celery").message_count
            with pytest.raises(OSError, match="cannot read the length of 'celery'"):
                channel.client.llen("celery")


async def test_a_count_needs_the_scope_read(site, store_server, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(settings, "_warned", {})
    file = AccessFile(tmp_path)
    web, monitor = file.token("shop.*:produce"), file.token("shop.*:read")

    def play(address):
        app = site.publisher(f"ddq://:{web}@{address}/shop")
        app.send_task("note")
        assert "queue_declare" not in caplog.text
        with app.connection() as connection:
            assert [*connection.channel().queue_declare("celery")] == ["celery", 0, 0]
            assert any("queue_declare" in each and "read" in each for each in caplog.messages)
            with pytest.raises(OSError, match=r"'celery': .*read"):
                connection.channel().client.llen("celery")
        with Connection(f"ddq://:{monitor}@{address}/shop") as connection:
            assert lengths(connection, "celery") == {1}

    async with serving(store_server, file.settings(Settings(drain_ms=1))) as server:
        await asyncio.to_thread(play, server.address)
