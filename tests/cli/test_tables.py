"""No table crops or drops a value, on a terminal of any width or in a pipe."""

import contextlib
import os
import pty
import re
import sys
import termios
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace

import pytest
from rich.cells import cell_len

from ddq.cli import main
from ddq.cli.common.output import facts, table
from ddq.client import NewTask, SyncClient, TaskCounts
from ddq.node.first_start import requests
from ddq.node.first_start.survey import Survey
from ddq.node.position import Position, State
from ddq.ops.demo import summary
from ddq.ops.demo.screen import DemoScreen
from ddq.ops.demo.worker_pool import Member, WorkerPool
from tests.cli.conftest import serving

TOPIC = "reminders-for-the-customers-of-the-northern-region"
WIDE = "注文番号" * 9


def on_terminal(columns, work):
    """Return what `work` prints on a pseudo-terminal of that width, without styles."""
    near, far = pty.openpty()
    termios.tcsetwinsize(far, (24, columns))

    def read():
        shown = b""
        with contextlib.suppress(OSError):
            while data := os.read(near, 65_536):
                shown += data
        os.close(near)
        return shown.decode()

    with ThreadPoolExecutor() as pool, pytest.MonkeyPatch.context() as patch:
        shown = pool.submit(read)
        with os.fdopen(far, "w", encoding="utf-8") as terminal:
            patch.setenv("TERM", "xterm")
            # Rich asks the descriptors of the test process for the width, unless this is set.
            patch.setenv("COLUMNS", str(columns))
            patch.setattr(sys, "stdout", terminal)
            work()
    return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]|\r", "", shown.result())


def words(text):
    """Count the words of a text, without the distances from now, which change."""
    return Counter(re.sub(r"\((in \S+|\S+ ago)\)|: ", " ", text).split())


@pytest.fixture(scope="module")
def places(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tables")
    with serving(folder / "data") as (address, _), SyncClient(address) as client:
        client.enqueue(TOPIC, b"", task_id=WIDE, key="key-" * 20)
        (lease,) = client.retrieve(TOPIC, wait=timedelta(seconds=30))
        client.nack(lease, error="KeyError: 1", dead_letter=True)
        client.enqueue_batch(TOPIC, [NewTask(delay=timedelta(days=9))] * 1_234)
        access = str(folder / "access.json")
        assert main(["token", "create", TOPIC, "-s", f"{TOPIC}:read", "--access-file", access]) == 0
        yield {"address": address, "store": f"unix://{folder}/data/valkey.sock", "access": access}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "value"),
    [
        ("stats -a {address}", "1234"),
        ("topics list -a {address}", TOPIC),
        (f"topics get {TOPIC} -a {{address}}", TOPIC),
        (f"list {TOPIC} -n 2 -a {{address}}", "SCHEDULED"),
        (f"dead list {TOPIC} -a {{address}}", WIDE),
        (f"get {TOPIC} {WIDE} -a {{address}}", "key-" * 20),
        ("token list --access-file {access}", f"{TOPIC}:read"),
        (f"config show --store redis://{TOPIC}:6379/0", "max_clock_skew_ms"),
        ("store reset-clock --store {store}", "ms"),
        ("cold-start status --sentinels 127.0.0.1:1", "123456789"),
    ],
)
def test_a_terminal_shows_every_value_that_a_pipe_gets(cli, places, monkeypatch, command, value):
    node = "[2001:db8:aaaa:bbbb:cccc:dddd:eeee:1]:6379"
    position = Position({"a": (123_456_789, 1_700_000_000_000)}, followed=node)

    async def survey(*_):
        return Survey(node, {node: position, "10.0.0.2:6379": next(iter(State))})

    monkeypatch.setattr(requests, "survey", survey)
    arguments = command.format(**places).split()
    piped = cli.ok(*arguments).out
    assert value in words(piped)
    for columns in (60, 80):
        shown = on_terminal(columns, lambda: main(arguments))
        # A row in several lines leaves out the headings of its empty cells.
        assert not words(piped.partition("\n")[2]) - words(shown)


def test_the_demo_shows_every_figure():
    counts = TaskCounts(*range(10_001, 10_010))
    member = Member("worker-with-a-long-name", SimpleNamespace(returncode=None), started=77_777)

    def show():
        with DemoScreen() as screen:
            screen.show(counts, WorkerPool("", [member], retries=88_888))
        summary.show([summary.Check("no cancelled task ran", "1234 cancelled", holds=True)])

    expected = {*map(str, range(10_001, 10_008)), member.name, "77777", "88888", "1234"}
    for columns in (60, 80):
        assert expected <= set(words(on_terminal(columns, show)))


@pytest.mark.parametrize("columns", [1, 20, 60, 80, 86, 87])
def test_wide_characters_count_double(columns):
    shown = on_terminal(columns, lambda: table(["id", "n>", "note"], [[WIDE, 12_500, "[b]x\x1b"]]))
    shown += on_terminal(columns, lambda: table(["id", "n>", "note"], [[WIDE, 12_500, "[b]x.."]]))
    assert {WIDE, "12500", r"[b]x\x1b"} <= set(words(shown))
    assert all(cell_len(line) <= columns or len(line.split()) == 2 for line in shown.splitlines())
    assert ("id  " in shown) == (columns == 87)


def test_a_row_that_is_too_wide_names_its_values():
    shown = on_terminal(
        24, lambda: table(["topic", "a>", "b", "c", "d"], [["t", 0, None, 1, "x" * 20]])
    )
    assert shown == f"topic: t\n  a: 0  c: 1\n  d: {'x' * 20}\n"


def test_a_pipe_gets_one_line_for_each_row_of_any_length(capsys):
    table(["id", "n>"], [["x" * 300, 12_500], ["y", 1]])
    facts([("id", "x" * 300)])
    assert capsys.readouterr().out.splitlines() == [
        f"{'id':300}      n",
        f"{'x' * 300}  12500",
        f"{'y':300}      1",
        f"id  {'x' * 300}",
    ]
