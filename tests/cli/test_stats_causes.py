"""`ddq stats` says why a topic is late."""

from __future__ import annotations

import re
import shlex
import time
from dataclasses import replace
from datetime import timedelta

import pytest

from ddq.client import Client, SyncClient, TopicSettings
from ddq.errors import NotEnoughReplicas, StoreMalformed
from ddq.ops.diagnosis import late_evidence
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.cli.conftest import TIMEOUT_S


def until_cause(live, name, cause):
    end_s = time.monotonic() + TIMEOUT_S
    while (found := live.ok("stats", "--json", "--", name).documents[0])["late_cause"] != cause:
        assert time.monotonic() < end_s, found
    return found


@pytest.mark.parametrize(("name", "cause"), [("sms", "lease_limit"), ("-sms", "paused")])
def test_the_command_in_the_sentence_removes_the_cause(live, name, cause, monkeypatch):
    monkeypatch.setattr(late_evidence, "SILENT_MIN", timedelta(hours=1))
    with SyncClient(live.address) as client:
        settings = TopicSettings(max_leased=1, default_lease_duration=timedelta(hours=1))
        client.create_topic(name, settings=settings)
        client.enqueue(name)
        if cause == "paused":
            client.pause_topic(name)
        else:
            (lease,) = client.retrieve(name, wait=timedelta(seconds=20))
            client.enqueue(name)
            assert "`" not in until_cause(live, name, cause)["late_message"], "no slot is free"
            held = [pb.ReportedTask(topic=name, id=lease.id)]
            client.report_worker(
                pb.ReportWorkerRequest(
                    worker_id="w", topics=[name], slots=4, busy_slots=1, tasks=held
                )
            )
        found = until_cause(live, name, cause)
        assert found["late_s"] > 0
        ran = live.ok("stats", "--", name)
        assert len(ran.out.splitlines()) == 2, "stdout has only the table"
        assert ran.err.startswith(f"ddq: {name}: Late by ")
        (command,) = re.findall(r"`ddq (.*?)`", found["late_message"])
        live.ok(*shlex.split(command.replace(" N", " 9")))
        assert client.retrieve(name, wait=timedelta(seconds=20))
        assert until_cause(live, name, None)["late_message"] is None
        assert live.ok("stats", "--", name).err == ""


def test_a_store_that_does_not_confirm_is_named(live, monkeypatch):
    async def rejected(*_arguments):
        raise NotEnoughReplicas("too few replicas")

    monkeypatch.setattr(Client, "stats", rejected)
    ran = live("stats", "mail", "--json")
    assert ran.status == 5
    assert ran.documents[0]["late_cause"] == "store_not_confirming"
    assert "mail: Deliveries are held up because the store is not confirming" in ran.err


def test_a_topic_that_is_deleted_meanwhile_is_left_out(live, topic, monkeypatch):
    async def listing(client, **_options):
        await client.create_topic(topic)
        found = await client.get_topic(topic)
        yield replace(found, name="deleted-meanwhile")
        yield found

    monkeypatch.setattr(Client, "list_topics", listing)
    assert [each["topic"] for each in live.ok("stats", "--json").documents] == [topic]


@pytest.mark.parametrize(
    ("error", "status"), [(NotEnoughReplicas("too few"), 5), (StoreMalformed("damaged"), 1)]
)
def test_an_unreadable_topic_does_not_hide_the_others(live, topic, monkeypatch, error, status):
    first, broken, last = names = [f"{topic}-{index}" for index in range(3)]
    read, describe = Client.stats, Client.describe_topics

    async def listing(client, **_options):
        for name in names:
            await client.create_topic(name)
            yield await client.get_topic(name)

    async def stats(client, name):
        if name == broken:
            raise error
        return await read(client, name)

    monkeypatch.setattr(Client, "list_topics", listing)

    def without_broken(client, names, **options):
        return describe(client, [name for name in names if name != broken], **options)

    monkeypatch.setattr(Client, "stats", stats)
    monkeypatch.setattr(Client, "describe_topics", without_broken)
    text, as_json = live("stats"), live("stats", "--json")
    assert [line.split()[0] for line in text.out.splitlines()[1:]] == [first, last]
    assert ["counts" in each for each in as_json.documents] == [True, False, True]
    assert as_json.documents[1]["error"] == str(error)
    for ran in (text, as_json):
        assert ran.status == status
        assert ran.err.startswith(f"ddq: {broken}: ")
        assert error.message in ran.err
