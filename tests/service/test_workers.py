"""ListWorkers: what servers note about workers, and how they share it through the store."""

import asyncio
import os
import re
import socket
import time
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
import redis
from prometheus_client.parser import text_string_to_metric_families

from ddq import __version__
from ddq.client import Client
from ddq.config import Settings
from ddq.errors import InvalidArgument, StoreUnreachable
from ddq.server.workers import tracker
from ddq.store import sightings, worker_directory
from ddq.store.schema.keys import WORKERS
from ddq.store.sightings import GONE_AFTER_S, KEPT_S, Held, Sighting, Sightings
from ddq.store.worker_directory import PROCESSES_MAX_COUNT, WRITE_COMMANDS_COUNT, WorkerDirectory
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.worker import Worker, reporter
from tests.support.server import serving
from tests.support.store import run_store
from tests.topology.test_permissions import documented

SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    monkeypatch.setattr(reporter, "INTERVAL_S", 0.05)
    monkeypatch.setattr(tracker, "INTERVAL_MIN_S", 0.05)
    monkeypatch.setattr(tracker, "INTERVAL_MAX_S", 0.05)
    monkeypatch.setattr(worker_directory, "CACHE_S", 0)
    monkeypatch.setattr(worker_directory, "TIMEOUT_S", 30)


@asynccontextmanager
async def connected(store, **options):
    async with serving(store, **options) as server, Client(server.address) as client:
        yield client


@asynccontextmanager
async def directory_of(store):
    topology = store.topology()
    directory = WorkerDirectory(topology)
    try:
        yield directory
    finally:
        await directory.close()
        await topology.close()


async def until(read, condition):
    async with asyncio.timeout(60):
        while True:
            if condition(found := await read()):
                return found
            await asyncio.sleep(0.02)


async def listed(client, topic, condition=bool):
    found = await until(lambda: client.list_workers(topic), lambda each: condition(each.workers))
    return found.workers


async def report(client, worker_id="w", topics=("mail",), **fields):
    request = pb.ReportWorkerRequest(worker_id=worker_id, topics=topics, **fields)
    await client.report_worker(request)


def seen(worker_id, ago_s=0.0, topics=("mail",), **fields):
    seen_s = time.monotonic() - ago_s
    return Sighting(worker_id, "10.0.0.7:1", topics, seen_s, seen_s + GONE_AFTER_S, **fields)


def age_the_writes(store, by_s):
    for field, value in store.sync.hgetall(WORKERS).items():
        process, written_ms = field.split()
        store.sync.hdel(WORKERS, field)
        store.sync.hset(WORKERS, b"%b %d" % (process, int(written_ms) - by_s * 1_000), value)


# Workers that report


async def test_another_server_follows_a_worker_from_its_start_to_its_stop(store_server):
    finish = asyncio.Event()

    async def handle(job):
        await finish.wait()

    async with connected(store_server) as client, connected(store_server) as other:
        worker = Worker(client, ["mail", "sms"], handle, concurrency=2, lease=HOUR, grace=HOUR)
        running = asyncio.create_task(worker.run())
        try:
            (idle,) = await listed(other, "mail")
            assert idle.name == f"{socket.gethostname()}:{os.getpid()}"
            assert re.fullmatch(r"127\.0\.0\.1:\d+", idle.address)
            assert (idle.library, idle.library_version) == ("ddq-python", __version__)
            assert (idle.slots, idle.busy_slots, idle.full, idle.gone) == (2, 0, False, False)

            await client.enqueue("mail", b"", task_id="letter")
            await client.enqueue("sms", b"", task_id="text")
            (full,) = await listed(other, "mail", lambda found: found[0].full)
            assert [task.id for task in full.tasks] == ["letter"]

            # It now sends neither a request for tasks nor an extension.
            await client.pause_topic("mail")
            worker.stop()
            await listed(other, "mail", lambda found: found[0].draining)
            later = full.last_seen_time + timedelta(seconds=0.3)
            (still,) = await listed(other, "mail", lambda found: found[0].last_seen_time > later)
            assert (still.id, still.busy_slots, still.gone) == (idle.id, 2, False)
        finally:
            finish.set()
            worker.stop()
            await running
        await listed(other, "mail", lambda found: not found)


async def test_each_run_has_its_own_identity_under_the_given_name(store_server):
    async with connected(store_server) as client:
        workers = [Worker(client, "mail", print, name="mailer\udc80") for _ in range(2)]
        running = [asyncio.create_task(worker.run()) for worker in workers]
        found = await listed(client, "mail", lambda found: len(found) == 2)
        for worker in workers:
            worker.stop()
        await asyncio.gather(*running)
        assert [each.name for each in found] == ["mailer?", "mailer?"]
        with pytest.raises(TypeError, match="name"):
            Worker(client, "mail", print, name=7)


async def test_a_worker_works_when_its_reports_fail(store_server, monkeypatch):
    def reject(*_):
        raise InvalidArgument("no reports")

    monkeypatch.setattr(tracker.WorkerTracker, "report", reject)
    async with connected(store_server) as client:
        await client.enqueue("mail", b"")
        await Worker(client, "mail", lambda _: None, max_jobs=1).run()
        assert (await client.stats("mail")).counts.succeeded == 1
        assert not (await client.list_workers("mail")).workers


async def test_a_silent_worker_is_gone_and_later_leaves_the_list(store_server):
    async with connected(store_server) as client, directory_of(store_server) as directory:
        await directory.write(Sightings([seen("old", 100), seen("killed"), seen("back")]))
        assert [each.id for each in (await client.list_workers("mail")).live] == ["back", "killed"]
        age_the_writes(store_server, 21)
        await report(client, "back", name="z")
        found = (await client.list_workers("mail")).workers
        assert [(each.id, each.gone) for each in found] == [
            ("back", False), ("killed", True), ("old", True),
        ]  # fmt: skip
        await directory.write(Sightings([seen("old", KEPT_S + 1)]))
        assert [each.id for each in (await client.list_workers("mail")).workers] == ["back"]


async def test_a_delayed_report_does_not_bring_back_a_stopped_worker(store_server):
    async with connected(store_server) as client, directory_of(store_server) as directory:
        await report(client, stopped=True)
        await report(client)
        await directory.write(Sightings([seen("w")]))
        assert not (await client.list_workers("mail")).workers


async def test_a_report_is_cut_to_the_limits(store_server):
    tasks = [{"topic": "mail", "id": f"t{age}", "held_for": {"seconds": age}} for age in range(7)]
    tasks += [
        {"topic": "mail", "id": "x" * 999, "held_for": {"seconds": 2**62}},
        {"topic": "other", "id": "foreign", "held_for": {"seconds": 99}},
    ]
    async with connected(store_server) as client:
        await report(client, name="a" + "é" * 999, library="l" * 999, tasks=tasks)
        (found,) = (await client.list_workers("mail")).workers
        assert (found.name, found.library) == ("a" + "é" * 63, "l" * 64)
        assert [task.id for task in found.tasks] == ["x" * 256, "t6", "t5", "t4", "t3"]
        assert (found.slots, found.busy_slots, found.full) == (None, None, False)
        for wrong in ({"worker_id": ""}, {"worker_id": "w" * 65}, {"topics": ["a b"]}):
            with pytest.raises(InvalidArgument, match=next(iter(wrong))):
                await report(client, **wrong)


async def test_a_list_says_when_a_limit_has_cut_it(store_server, monkeypatch):
    monkeypatch.setattr(tracker, "WORKERS_MAX_COUNT", 3)
    async with connected(store_server) as client, connected(store_server) as other:
        for name in "abc":
            await report(client, name)
        assert not (await client.list_workers("mail", limit=3)).truncated
        cut = await client.list_workers("mail", limit=2)
        assert (len(cut.workers), cut.truncated) == (2, True)
        await report(client, "d")
        found = await until(lambda: other.list_workers("mail"), lambda each: each.truncated)
        assert [each.id for each in found.workers] == ["b", "c", "d"]


# Clients that do not report


async def test_a_polling_client_is_listed_by_address_with_the_leases_it_extends(store_server):
    async with connected(store_server) as client:
        await client.enqueue("mail", b"", task_id="letter")
        (lease,) = await client.retrieve("mail", wait=timedelta(seconds=60), lease=HOUR)
        await client.extend(lease, HOUR)
        (first,) = (await client.list_workers("mail")).workers
        assert (first.id, first.name, first.slots, first.full) == ("", "", None, True)
        assert first.address.startswith("127.0.0.1:")
        assert [task.id for task in first.tasks] == ["letter"]
        await client.ack(lease)
        (after,) = (await client.list_workers("mail")).workers
        assert (after.tasks, after.full) == ((), False)


async def test_a_silent_client_is_not_gone_while_it_has_a_lease_or_a_stream(
    store_server, monkeypatch
):
    monkeypatch.setattr("ddq.server.workers.anonymous.GONE_AFTER_S", 0.5)
    async with connected(store_server) as client, connected(store_server) as other:
        await client.enqueue("mail", b"")
        (lease,) = await client.retrieve("mail", wait=timedelta(seconds=60), lease=HOUR)
        silent = await until(
            lambda: client.list_workers("mail"),
            lambda found: found.list_time - found.workers[0].last_seen_time > SECOND,
        )
        assert silent.live
        await client.ack_batch([lease])
        await listed(other, "mail", lambda found: found and found[0].gone)

        async with client.stream_retrieve("sms", lease=HOUR) as stream:
            stream.add_credit(1)
            await listed(other, "sms", lambda found: found and not found[0].full)
            await client.enqueue("sms", b"")
            (full,) = await listed(other, "sms", lambda found: found[0].full)
            later = full.last_seen_time + SECOND
            await listed(other, "sms", lambda it: it[0].last_seen_time > later and not it[0].gone)
        await listed(other, "sms", lambda found: found[0].gone)


# The store


async def test_200_workers_on_many_topics_cost_a_few_commands_per_write(store_server):
    workers = [
        seen(f"w{at}", topics=tuple(f"t{at}-{each}" for each in range(16))) for at in range(200)
    ]
    async with directory_of(store_server) as directory, directory_of(store_server) as reader:
        await directory.write(Sightings(workers))
        store_server.reset_stats()
        await directory.write(Sightings(workers))
        commands = store_server.commandstats()
        assert sum(commands.values()) - commands["config resetstat"] == WRITE_COMMANDS_COUNT
        assert len((await reader.read()).items) == 200
    assert store_server.sync.keys() == [WORKERS.encode()]
    assert 0 < store_server.sync.ttl(WORKERS) <= KEPT_S


def test_the_writes_of_64_processes_stay_within_50_commands_a_second(monkeypatch):
    monkeypatch.undo()
    for count in range(1, 65):
        interval_s = tracker.write_interval_s(count)
        assert count * WRITE_COMMANDS_COUNT / interval_s <= 50
        assert interval_s + 2 * reporter.INTERVAL_S < GONE_AFTER_S


async def test_reports_and_tasks_cause_no_write_before_the_interval(store_server, monkeypatch):
    monkeypatch.setattr(tracker, "write_interval_s", lambda _: 3_600)
    async with connected(store_server) as client:
        await report(client)
        await until(lambda: asyncio.to_thread(store_server.sync.exists, WORKERS), bool)
        written = store_server.sync.hgetall(WORKERS)
        for number in range(200):
            await report(client, f"w{number}", [f"t{number}"])
        await client.enqueue("mail", b"")
        await client.ack_batch(await client.retrieve("mail", wait=timedelta(seconds=60)))
        assert store_server.sync.hgetall(WORKERS) == written


async def test_a_write_prunes_old_and_excess_processes(store_server):
    now_ms = store_server.sync.time()[0] * 1_000
    fields = {f"{at:x} {now_ms - at}": "{}" for at in range(PROCESSES_MAX_COUNT + 9)}
    store_server.sync.hset(WORKERS, mapping=fields | {"junk": ""})
    async with directory_of(store_server) as directory:
        assert await directory.write(Sightings()) == PROCESSES_MAX_COUNT
        assert store_server.sync.hlen(WORKERS) == PROCESSES_MAX_COUNT
        age_the_writes(store_server, KEPT_S)
        assert await directory.write(Sightings()) == store_server.sync.hlen(WORKERS) == 1


async def test_the_stored_form_drops_tasks_and_gone_workers_before_live_ones(monkeypatch):
    monkeypatch.setattr(sightings, "STORED_MAX_BYTES", 250)
    workers = [seen("gone", 99), seen("a", tasks=(Held("mail", "t" * 200, 0),)), seen("b")]
    now_s = workers[2].seen_s
    fitted = sightings.decode(sightings.encode(Sightings(workers), now_s), now_s)
    assert [(each.id, each.tasks) for each in fitted.items] == [("a", ()), ("b", ())]
    assert not fitted.truncated
    assert sightings.decode(sightings.encode(Sightings(workers * 2), now_s), now_s).truncated


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b'{"truncated":0}\n7', b"{}\n{}"])
def test_unreadable_sightings_count_as_truncated(data):
    assert sightings.decode(data, 0) == Sightings(truncated=True)


@pytest.fixture
def own_store():
    with run_store() as store:
        yield store


async def test_a_full_store_takes_the_write_and_reports_its_memory(own_store):
    async with connected(own_store) as client, directory_of(own_store) as directory:
        await until(client.store_status, lambda found: found.masters[0].used_memory_bytes)
        own_store.sync.config_set("maxmemory", 1_000)
        await directory.write(Sightings([seen("w")]))
        assert (await client.list_workers("mail")).live
        status = await until(client.store_status, lambda found: found.masters[0].max_memory_bytes)
        assert status.masters[0].used_memory_bytes > status.masters[0].max_memory_bytes == 1_000


async def test_the_permissions_are_enough(own_store):
    own_store.read("ACL", "SETUSER", "admin", "on", ">pw", "~*", "+@all")
    own_store.read("ACL", "SETUSER", "default", *documented()[0])
    async with connected(own_store) as client, connected(own_store) as other:
        await report(client)
        await listed(other, "mail")
    path = str(own_store.socket_path)
    with redis.Redis(unix_socket_path=path, username="admin", password="pw") as admin:
        assert admin.ttl(WORKERS) > 0
        assert "pexpire" not in str(admin.acl_log())


async def test_tasks_flow_while_the_write_fails_and_the_write_is_retried(store_server):
    store_server.sync.set(WORKERS, "of another type")
    async with connected(store_server) as client, connected(store_server) as other:
        await client.enqueue("mail", b"")
        await Worker(client, "mail", lambda _: None, max_jobs=1).run()
        await report(client, "late")
        with pytest.raises(StoreUnreachable, match="list of workers"):
            await other.list_workers("mail", timeout_s=2)
        store_server.sync.delete(WORKERS)
        await listed(other, "mail", lambda found: "late" in [each.id for each in found])


# Metrics


async def test_the_gauges_count_workers_and_the_ready_tasks_without_any(store_server):
    settings = Settings(drain_ms=1, sweep_interval_ms=100)

    async def gauges():
        reader, writer = await asyncio.open_connection(*server.metrics.split(":"))
        writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
        text = (await reader.read()).decode().partition("\r\n\r\n")[2]
        writer.close()
        return {
            (family.name.removeprefix("ddq_topic_"), sample.labels["topic"]): sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
            if family.name.startswith("ddq_topic_") and "worker" in family.name
        }

    async def all_ready():
        return [(await client.stats(topic)).counts.ready for topic in topics]

    topics = ("served", "paused", "alone")
    async with (
        serving(store_server, settings, metrics="127.0.0.1:0") as server,
        Client(server.address) as client,
        directory_of(store_server) as directory,
    ):
        for topic in topics:
            await client.enqueue(topic, b"")
        await until(all_ready, all)
        await client.pause_topic("paused")
        await directory.write(Sightings([seen("a", -99, ("served",)), seen("b", 99, ("alone",))]))
        expected = {("workers", topic): topic == "served" for topic in topics}
        expected |= {("ready_tasks_without_worker", topic): topic == "alone" for topic in topics}
        await until(gauges, lambda found: found == expected)
        await client.delete_topic("alone")
        await until(gauges, lambda found: {topic for _, topic in found} == {"served", "paused"})
