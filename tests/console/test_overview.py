"""The topic list, the workers page and the store's memory, over HTTP."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from dataclasses import replace
from datetime import timedelta

import pytest

from chaos.eventually import eventually
from ddq.client import Client, RetryPolicy, StoreSickNode, TopicSettings, WorkerList
from ddq.ops.console import overview
from ddq.ops.console.sampling import sample_topics
from ddq.ops.console.series import Series
from ddq.ops.diagnosis import late_causes
from ddq.ops.diagnosis.diagnosis import read_topic
from ddq.v1.delay_queue_service_pb2 import ReportWorkerRequest
from tests.console.test_console import HOSTILE, words
from tests.console.test_late_causes import NOW, store, worker
from tests.support.console import console

TIMEOUT_S = 60.0
NAMES = [f"t{n:02}" for n in range(30)]


def listed(reply):
    return re.findall(r'id="topic-([^"]+)"', reply.body)


async def make_late(client, name):
    await client.enqueue(name, delay=timedelta(milliseconds=100))

    async def is_late():
        reading = await read_topic(client, name)
        return reading.is_late and (reading.stats.counts.ready or reading.paused_due_time)

    await eventually(is_late, TIMEOUT_S)


def returning(value):
    async def method(*_arguments, **_options):
        if isinstance(value, Exception):
            raise value
        return value

    return method


@pytest.fixture
async def client(server, monkeypatch):
    monkeypatch.setattr(late_causes, "LATE_MIN", timedelta(milliseconds=1))
    async with Client(server.address) as made:
        await asyncio.gather(*map(made.create_topic, NAMES))
        yield made


async def test_topics_in_trouble_come_first_across_pages(server, client):
    once = TopicSettings(default_retry_policy=RetryPolicy(max_attempts=1))
    await client.update_topic("t26", once)
    await client.enqueue("t26")
    (lease,) = await client.retrieve("t26", wait=timedelta(seconds=20))
    await client.nack(lease)
    for name in ("t28", "t29"):
        await client.pause_topic(name)
    await client.enqueue("t29", delay=timedelta(hours=1))
    await make_late(client, "t28")
    await make_late(client, "t27")
    expected = ["t28", "t27", "t26", *NAMES[:26], "t29"]
    async with console(server.address) as visitor:

        async def is_in_order():
            return (
                listed(await visitor.get("/")) + listed(await visitor.get("/?page=2")) == expected
            )

        await eventually(is_in_order, TIMEOUT_S)
        assert words(await visitor.get("/")).count("Late by") == 2
        assert "because the topic is paused" in words(await visitor.get("/topic?name=t28"))
        assert listed(await visitor.get("/?filter=+T2")) == [*expected[:3], *NAMES[20:26], "t29"]
        assert 'href="/?filter=t&amp;page=2"' in (await visitor.get("/?filter=t")).body
        assert "No topic name contains &lt;b&gt;" in words(await visitor.get("/?filter=<b>"))
        assert "no further topics" in words(await visitor.get("/?page=3"))
        assert listed(await visitor.get("/?page=-1")) == expected[:25]


async def test_an_update_reads_its_page_and_asks_more_only_of_late_topics(client, monkeypatch):
    await make_late(client, "t29")
    calls = Counter()

    def count(name):
        method = getattr(client, name)
        monkeypatch.setattr(client, name, lambda *a, **k: calls.update([name]) or method(*a, **k))

    for name in (
        "describe_topics",
        "stats",
        "list_workers",
        "store_status",
        "get_topic",
        "tasks_page",
    ):
        count(name)
    monkeypatch.setattr(overview, "SHARDS_PER_SECOND", 0.01)
    topics, ranks = [topic async for topic in client.list_topics()], overview.Overview()
    monkeypatch.setattr(overview, "SCAN_MAX_S", 0)
    assert (await ranks.rows(client, topics, slice(5)))[1] == 25, "the page admits what it skipped"
    monkeypatch.setattr(overview, "SCAN_MAX_S", TIMEOUT_S)
    assert (await ranks.rows(client, topics, slice(5)))[1] == 0
    calls.clear()
    rows, _ = await ranks.rows(client, topics, slice(5))
    assert [row.topic.name for row in rows] == ["t29", *NAMES[:4]]
    assert calls == {"describe_topics": 1, "stats": 1, "list_workers": 1}


async def test_an_unreadable_topic_hides_no_other_row_or_chart(server, client):
    server.store.sync.hset("ddq:control:{t00}", "n:ready", "damaged")
    series = Series()
    sampler = asyncio.create_task(sample_topics(client, series))
    try:
        await eventually(lambda: series.of("t01"), TIMEOUT_S)
    finally:
        sampler.cancel()
        await asyncio.wait([sampler])
    assert not series.of("t00")
    async with console(server.address) as visitor:
        reply = await visitor.get("/?filter=t0")
    assert listed(reply) == NAMES[:10]
    assert reply.body.count('data-label="Ready"') == 9


async def test_the_texts_of_a_worker_stay_text(server, client, monkeypatch):
    texts = dict.fromkeys(("name", "address", "library", "library_version"), HOSTILE)
    named = worker(busy=1, **texts)
    named = replace(named, tasks=(replace(named.tasks[0], id=HOSTILE),))
    unnamed = worker(None, None, name="", address="10.0.0.7:41234", gone=True)
    found = WorkerList((named, unnamed), truncated=True, list_time=NOW + timedelta(seconds=30))
    monkeypatch.setattr(Client, "list_workers", returning(found))
    async with console(server.address) as visitor:
        for page in ("/workers?filter=t29", "/topic?name=t29&view=workers"):
            reply = await visitor.get(page)
            assert reply.body.count("&lt;script&gt;alert(1)&lt;/script&gt;\\u{202e}") == 5
            assert "1 of 4 30s ago" in words(reply)
            assert "10.0.0.7:41234 gone unknown unknown" in words(reply)
            assert "Not all workers are listed" in words(reply)
        assert listed(await visitor.get("/workers?page=2")) == NAMES[25:]


async def test_a_worker_of_a_missing_topic_is_listed(server, client):
    await client.report_worker(ReportWorkerRequest(worker_id="w", topics=["typo"], name="mailer"))
    async with console(server.address) as visitor:
        shown = words(await visitor.get("/workers"))
    assert "typo topic does not exist" in shown
    assert "mailer" in shown


@pytest.mark.parametrize(
    ("used", "most", "text"),
    [
        (2**29, 2**31, "512.0 MiB of 2.0 GiB maxmemory (25%) Write"),
        (2**20, 2**20, "(100%) full: new tasks are rejected"),
        (2**20, 0, "1.0 MiB with no maxmemory limit"),
        (0, 0, "m:1 unknown"),
    ],
)
async def test_memory_is_shown_against_maxmemory(server, monkeypatch, used, most, text):
    master = replace(store(2).masters[0], used_memory_bytes=used, max_memory_bytes=most)
    monkeypatch.setattr(Client, "store_status", returning(replace(store(2), masters=(master,))))
    async with console(server.address) as visitor:
        assert text in words(await visitor.get("/store"))


@pytest.mark.parametrize("masters", [store(1).masters, ()], ids=["a master", "no master"])
async def test_a_sick_node_is_named(server, monkeypatch, masters):
    sick = StoreSickNode("r1", "no-writes", "cannot write to its disk", "free some space")
    status = replace(store(1), masters=masters, sick_nodes=(sick,))
    monkeypatch.setattr(Client, "store_status", returning(status))
    async with console(server.address) as visitor:
        said = words(await visitor.get("/store"))
    assert "r1 cannot write to its disk. Remedy: free some space." in said
    assert "not connected" not in said
