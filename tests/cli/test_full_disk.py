"""Output to a full disk is one error, also with Python's default buffering."""

from pathlib import Path

import pytest

from tests.cli.conftest import TIMEOUT_S, spawn


@pytest.mark.slow
@pytest.mark.parametrize("command", ["--version", "get {} a", "work {} --print --count 1"])
def test_buffered_output_fails_with_status_1(command, live, topic, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    live.ok("enqueue", topic, "x", "--id", "a")
    with Path("/dev/full").open("wb") as full:
        process = spawn(*command.format(topic).split(), stdout=full)
    _, said = process.communicate(timeout=TIMEOUT_S)
    assert (process.returncode, said.count(b"No space left")) == (1, 1), said
