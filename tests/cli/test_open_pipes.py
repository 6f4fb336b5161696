"""ddq enqueue on a pipe that stays open."""

import json
import signal
import subprocess
from threading import Event

import pytest

from ddq.cli.batches import Batches
from ddq.cli.sources import Source
from tests.cli.conftest import TIMEOUT_S, spawn


@pytest.mark.parametrize(
    ("number", "writer_exits"),
    [(signal.SIGINT, True), (signal.SIGTERM, False), (signal.SIGHUP, False)],
)
def test_lines_are_sent_as_they_arrive_and_at_a_signal(live, topic, number, writer_exits):
    command = ("enqueue", topic, "--lines", "-", "--json")
    with spawn(*command, stdin=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"one\n")
        assert json.loads(process.stdout.readline())["source"] == "-:1"
        process.stdin.write(b"two\nthree\nfou")
        process.send_signal(number)
        if writer_exits:
            process.stdin.close()
        assert process.wait(TIMEOUT_S) == 128 + number
        assert process.stderr.read() == b"ddq: interrupted; any input after -:3 was not enqueued\n"
    listed = live.ok("list", topic, "-s", "ready", "--payloads", "--json", "--utf8").documents
    assert sorted(each["payload"] for each in listed) == ["one", "three", "two"]


@pytest.mark.parametrize(("size_bytes", "counts"), [(1, [1000, 1000, 1]), (2**20, [3, 3, 1])])
async def test_input_that_keeps_coming_fills_its_batches(monkeypatch, size_bytes, counts):
    monkeypatch.setattr("ddq.cli.batches._FILL_S", TIMEOUT_S)
    batches = Batches(iter([Source("a", bytes(size_bytes))] * sum(counts)), Event())
    assert [len(await batches.take()) for _ in range(4)] == [*counts, 0]


def test_a_closed_stdout_names_the_input_that_was_left_out(live, topic):
    command = ("enqueue", topic, "--lines", "-", "--json")
    with spawn(*command, stdin=subprocess.PIPE, bufsize=0) as process:
        process.stdout.close()
        process.stdin.write(b"one\ntwo\n")
        assert process.wait(TIMEOUT_S) == 141
        said = process.stderr.read().decode()
    assert "after enqueueing 2 tasks, and left out the input after -:2" in said
    assert said.endswith("ddq: stdout was closed\n")
