"""A --dead-retention that would purge tasks at once asks first, on a terminal."""

import io
import sys
from datetime import timedelta

import pytest

from ddq.client import Client, NewTask, SyncClient
from ddq.errors import PermissionDenied


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def update(live, topic, monkeypatch):
    """Sets the retention of a sharded topic that has three dead tasks and a scheduled one."""
    with SyncClient(live.address) as client:
        client.create_topic(topic, shards=2)
        client.enqueue_batch(topic, [NewTask()] * 3 + [NewTask(delay=timedelta(days=1))])
        for _ in range(3):
            (lease,) = client.retrieve(topic, wait=timedelta(seconds=30))
            client.nack(lease, dead_letter=True)

    def run(stdin, retention, *flags):
        monkeypatch.setattr(sys, "stdin", stdin)
        ran = live("topics", "update", topic, "--dead-retention", retention, *flags)
        settings = live.ok("topics", "get", topic, "--json").documents[0]["settings"]
        return ran, settings["dead_retention_s"]

    return run


def test_it_asks_with_the_count_and_obeys(update, topic):
    ran, retention_s = update(Terminal("n\n"), "1ms")
    assert f"this purges 3 dead tasks in {topic}, dead for over 1ms" in ran.err
    assert (ran.status, retention_s) == (1, 0)
    ran, retention_s = update(Terminal("y\n"), "1ms")
    assert (ran.status, retention_s) == (0, 0.001)


@pytest.mark.parametrize(
    ("stdin", "arguments", "expected_s"),
    [
        (Terminal, ["1d"], 86_400),
        (Terminal, ["0s"], 0),
    ],
)
def test_it_does_not_ask_otherwise(update, stdin, arguments, expected_s):
    ran, retention_s = update(stdin(), *arguments)
    assert (ran.status, ran.err, retention_s) == (0, "", expected_s)


@pytest.mark.parametrize(("stdin", "flags"), [(Terminal, ["--yes"]), (io.StringIO, [])])
def test_it_gives_the_count_also_without_a_question(update, stdin, flags):
    ran, retention_s = update(stdin(), "1ms", *flags)
    assert (ran.status, "this purges 3 dead tasks" in ran.err, retention_s) == (0, True, 0.001)


def test_it_asks_if_it_cannot_count_all(update, monkeypatch):
    monkeypatch.setattr("ddq.ops.diagnosis.retention.SCAN_MAX_COUNT", 2)
    assert "purges up to 3 dead tasks" in update(Terminal("n\n"), "1ms")[0].err

    async def denied(*_):
        raise PermissionDenied("no read scope")

    monkeypatch.setattr(Client, "stats", denied)
    assert "purges an unknown number of dead tasks" in update(Terminal("n\n"), "1d")[0].err
