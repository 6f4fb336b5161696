"""Long commands show their progress on a terminal, and keep pipes free of it."""

import io
import sys

import pytest

from ddq.cli.common.progress import shard_progress


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def on_terminal(monkeypatch):
    def run(work):
        with monkeypatch.context() as patch:
            patch.setenv("TERM", "xterm")
            patch.setenv("COLUMNS", "200")
            patch.setattr(sys, "stderr", terminal := Terminal())
            return work(), terminal.getvalue()

    return run


@pytest.fixture
def lines(tmp_path):
    path = tmp_path / "lines"
    path.write_text("x\n" * 1_001)
    return str(path)


def test_enqueue_counts_on_a_terminal_and_leaves_stdout_alone(live, topic, lines, on_terminal):
    ran, screen = on_terminal(lambda: live.ok("enqueue", topic, "--lines", lines, "--json"))
    assert "1,000 confirmed" in screen
    assert "1,001 confirmed" in screen
    assert len(ran.documents) == 1_001
    ran, screen = on_terminal(lambda: live.ok("topics", "purge", topic, "--yes"))
    assert f"purging {topic}" in screen
    assert ran.out == f"purged 1001 tasks in {topic}\n"


def test_a_pipe_and_a_single_task_get_no_progress(live, topic, lines, on_terminal):
    assert live.ok("enqueue", topic, "--lines", lines).err == ""
    assert on_terminal(lambda: live.ok("enqueue", topic, "x"))[1] == ""


def test_shards_are_counted_in_one_line_that_is_erased(on_terminal):
    def save():
        with shard_progress("starting") as report:
            report("saved", 2, 3)

    _, screen = on_terminal(save)
    assert "\x1b[2K" in screen.partition("saved 2 of 3 shards")[2]
