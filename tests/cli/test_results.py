"""`ddq get` shows a result, and waits for it."""

from __future__ import annotations

import base64
from datetime import timedelta

import pytest

from ddq.client import Client, RetryPolicy, SyncClient
from ddq.config import LIMITS
from ddq.errors import TaskDead


@pytest.fixture
def client(live):
    with SyncClient(live.address) as made:
        yield made


@pytest.fixture
def lease(client, topic):
    client.enqueue(topic, b"tea", task_id="a", retry_policy=RetryPolicy(max_attempts=1))
    return client.retrieve(topic, wait=timedelta(seconds=30), lease=timedelta(hours=1))[0]


@pytest.mark.parametrize(
    ("result", "text"),
    [(b"", ""), (b"x" * 99, "x" * 99), (b"\xff\0\x1b[2J\n[b]", r"\xff\x00\x1b[2J\n[b]")],
    ids=["empty", "long", "binary"],
)
def test_a_result_is_shown_whole_and_escaped(live, topic, client, lease, result, text):
    client.ack(lease, result=result)
    assert live.ok("get", topic, "a").out.endswith(f" {len(result)} bytes: {text}\n")
    (found,) = live.ok("get", topic, "a", "--json", "--wait", "0s").documents
    assert (found["result_status"], base64.b64decode(found["result_base64"])) == ("KEPT", result)
    (found,) = live.ok("get", topic, "a", "--json", "--utf8").documents
    assert found.get("result") == (text if result.isascii() else None)
    (listed,) = live.ok("list", topic, "--state", "succeeded", "--json").documents
    assert not [name for name in listed if name.startswith("result")]


def test_raw_prints_the_result_only_with_wait(live, topic, client, lease):
    client.ack(lease, result=b"\0done\n")
    ran = live("get", topic, "a", "--raw")
    assert (ran.status, ran.out) == (3, "")
    assert "add --wait 0s" in ran.err
    assert live.ok("get", topic, "a", "--raw", "--wait", "0s").out == "\0done\n"


def test_wait_returns_a_result_that_is_stored_later(live, topic, lease, monkeypatch):
    read = Client.get_task

    async def read_then_ack(client, *arguments, **options):
        task = await read(client, *arguments, **options)
        await client.ack(lease, result=b"later")
        return task

    monkeypatch.setattr(Client, "get_task", read_then_ack)
    assert live.ok("get", topic, "a", "--wait", "30s", "--raw").out == "later"


ENDS = {
    "pending": (lambda _client, _lease: None, 9, "pending"),
    "dead": (lambda client, lease: client.nack(lease, error="no tea\x1b[2J"), 10, "no tea"),
    "cancelled": (
        lambda client, lease: client.cancel(lease.topic, lease.id, revoke_lease=True),
        11,
        "cancelled",
    ),
    "dropped": (
        lambda client, lease: client.ack(lease, result=bytes(LIMITS.result_max_bytes + 1)),
        12,
        "dropped",
    ),
}


@pytest.mark.parametrize(("end", "status", "message"), ENDS.values(), ids=ENDS)
def test_wait_says_why_there_is_no_result(live, topic, client, lease, end, status, message):
    end(client, lease)
    shown = live.ok("get", topic, "a", "--json").out
    for flag, out in (("--json", shown), ("--raw", "")):
        ran = live("get", topic, "a", "--wait", "0s" if status == 9 else "1h", flag)
        assert (ran.status, ran.out) == (status, out)
        assert message in ran.err.replace(topic, "")
        assert ran.err.rstrip("\n").isprintable()


def test_the_error_of_a_dead_task_has_no_traceback_in_its_line(live, topic, client, lease):
    client.nack(lease, error="no tea\nTraceback:\n  in brew")
    ran = live("get", topic, "a", "--wait", "1h")
    assert ran.err.endswith("is dead: no tea\n")
    assert "in brew" in ran.out
    with pytest.raises(TaskDead) as raised:
        client.wait(topic, "a", timeout_s=60)
    assert raised.value.__notes__ == ["Traceback:\n  in brew"]


def test_a_success_without_a_result_fails_only_with_raw(live, topic, client, lease):
    client.ack(lease)
    assert "SUCCEEDED" in live.ok("get", topic, "a", "--wait", "1h").out
    assert live("get", topic, "a", "--wait", "1h", "--raw").status == 13


def test_wait_does_not_wait_for_an_unknown_task(live, lease):
    assert live("get", lease.topic, "unknown", "--wait", "1h").status == 3


@pytest.mark.parametrize("wait", ["0s", "2s"])
def test_wait_limits_every_step(live, topic, client, lease, monkeypatch, wait):
    limits_s = []

    def recording(method):
        async def call(*arguments, **options):
            limits_s.append(options.get("timeout_s") or 3600)
            return await method(*arguments, **options)

        return call

    client.ack(lease, result=b"done")
    for name in ("connect", "get_task"):
        monkeypatch.setattr(Client, name, recording(getattr(Client, name)))
    live.ok("get", topic, "a", "--wait", wait, "--timeout", "1h")
    assert max(limits_s) <= 2
