"""ddq workers, and ddq work --name."""

import signal
import time
from dataclasses import replace
from datetime import timedelta

from ddq.client import Client, SyncClient
from ddq.errors import TransportError
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.cli.conftest import TIMEOUT_S, spawn


def test_a_worker_is_listed_by_its_name(live, topic):
    live.ok("topics", "create", topic)
    assert "has no workers" in live.ok("workers", topic).out
    with spawn("work", topic, "--print", "--name", "mailer", "-c", "3") as worker:
        try:
            end_s = time.monotonic() + TIMEOUT_S
            while not (found := live.ok("workers", topic, "--json").documents[0]["workers"]):
                assert time.monotonic() < end_s
                time.sleep(0.05)
            assert [(each["name"], each["slots"]) for each in found] == [("mailer", 3)]
            assert "mailer" in live.ok("workers").out
        finally:
            worker.send_signal(signal.SIGTERM)
            worker.communicate(timeout=TIMEOUT_S)


def test_the_texts_of_a_worker_stay_text(live, topic):
    text = "[bold]\x1b[2J\x9b\n"
    report = pb.ReportWorkerRequest(
        worker_id="w", topics=[topic], name=text, library=text, library_version=text, slots=2,
        busy_slots=2, tasks=[{"topic": topic, "id": text}, {"topic": topic, "id": "second"}],
    )  # fmt: skip
    with SyncClient(live.address) as client:
        client.report_worker(report)
    shown = live.ok("workers", topic).out
    assert shown.replace("\n", "").isprintable()
    assert all(part in shown for part in ("[bold]\\x1b[2J", "2/2", "second"))
    assert live.ok("workers", topic, "--json").documents[0]["workers"][0]["name"] == text


def test_a_misspelled_topic_is_an_error(live):
    ran = live("workers", "no-such-topic")
    assert (ran.status != 0, "does not exist" in ran.err) == (True, True)


def test_topics_with_and_without_workers_share_a_table(live, topic):
    for name in (topic, f"{topic}-idle"):
        live.ok("topics", "create", name)
    tasks = [{"topic": topic, "id": "first"}, {"topic": topic, "id": "second"}]
    with SyncClient(live.address) as client:
        client.report_worker(
            pb.ReportWorkerRequest(worker_id="w", topics=[topic], name="mailer", tasks=tasks)
        )
    rows = [row.split() for row in live.ok("workers").out.splitlines() if row.startswith(topic)]
    assert [row[1] for row in rows] == ["mailer", "mailer", "-"]
    assert rows[-1] == [f"{topic}-idle", "-", "no", "worker"]


def test_the_tasks_of_a_gone_worker_do_not_age(live, topic, monkeypatch):
    list_workers = Client.list_workers

    async def an_hour_later(self, name):
        found = await list_workers(self, name)
        gone = tuple(replace(each, gone=True) for each in found.workers)
        return replace(found, workers=gone, list_time=found.list_time + timedelta(hours=1))

    tasks = [{"topic": topic, "id": "t", "held_for": {"seconds": 60, "nanos": 500_000_000}}]
    with SyncClient(live.address) as client:
        client.report_worker(pb.ReportWorkerRequest(worker_id="w", topics=[topic], tasks=tasks))
    monkeypatch.setattr(Client, "list_workers", an_hour_later)
    assert "t (1m when last seen)" in live.ok("workers", topic).out


def test_a_store_that_does_not_answer_is_named(live, topic, monkeypatch):
    store_status = Client.store_status

    async def timed_out(*_):
        raise TransportError("Stream removed", metadata={"code": "DEADLINE_EXCEEDED"})

    async def without_a_master(self, **options):
        return replace(await store_status(self, **options), error="no answer in time")

    monkeypatch.setattr(Client, "list_workers", timed_out)
    monkeypatch.setattr(Client, "store_status", without_a_master)
    assert "restart or reconnect the nodes" in live("workers", topic).err


def test_a_worker_of_a_missing_topic_is_listed_until_it_stops(live, topic):
    live.ok("topics", "create", topic)
    typo = f"{topic}-typo"
    report = pb.ReportWorkerRequest(worker_id="misled", topics=[topic, typo], name="mailer")
    with SyncClient(live.address) as client:
        client.report_worker(report)
        assert {topic, typo} & {*client.awaited_topics()} == {typo}
        ran = live.ok("workers")
        assert [typo, "mailer"] in [row.split()[:2] for row in ran.out.splitlines()]
        assert f"topic {typo} has workers but does not exist" in ran.err
        assert "does not exist" in live.ok("workers", typo).err
        assert "does not exist" not in live.ok("workers", topic).err
        report.stopped = True
        client.report_worker(report)
        assert typo not in client.awaited_topics()
