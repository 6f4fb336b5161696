"""The order of lists, and the triage of dead tasks by function and error."""

import asyncio
import shlex
import subprocess
import sys
import time
from dataclasses import replace
from datetime import timedelta

import pytest

from ddq.cli import triage
from ddq.client import Client, ItemResult, NewTask, SyncClient, TaskState
from ddq.config import LIMITS, MIB
from ddq.errors import StoreUnreachable
from ddq.ops.diagnosis.causes import Selection
from tests.support.dead import bury, call_of, fail

DEAD = {
    **{f"c{n}": (call_of("charge"), f"Declined: card {n}\nTraceback") for n in range(5)},
    "c-key": (call_of("charge"), "KeyError: 'it's $HOME'"),
    "m0": (call_of("mail"), "Declined: card 77"),
    "raw": (b"\xff", ""),
    "odd": (call_of("a\x1b[2J  b"), "-x\t[bold]" + "long " * 99),
}
DECLINED = ("--function", "charge", "--error", "Declined: card <*>")


@pytest.fixture
def client(live, topic):
    with SyncClient(live.address) as made:
        made.create_topic(topic, shards=4)
        yield made


def ids(ran):
    return [task["id"] for task in ran.documents]


def dead_ids(client, topic):
    return {task.id for task in client.list_dead(topic)}


def advice(ran, start):
    """Return the words of the command or the flags that stderr suggests."""
    return shlex.split(ran.err.partition(start)[2].splitlines()[0])


@pytest.mark.parametrize("key", [(), ("--key", "k")])
def test_scheduled_tasks_come_soonest_first(live, client, topic, key):
    names = [f"t{99 - n}" for n in range(20)]
    client.enqueue_batch(
        topic,
        [
            NewTask(id=name, payload=name.encode(), key="k", delay=timedelta(hours=1 + at))
            for at, name in enumerate(names)
        ],
    )
    ran = live.ok("list", topic, "--limit", "5", "--json", "--payloads", "--utf8", *key)
    assert ids(ran) == [task["payload"] for task in ran.documents] == names[:5]


@pytest.mark.parametrize("only", [(), ("--key", "k"), ("--function", "f")])
def test_dead_tasks_come_oldest_or_newest_first(live, client, topic, only):
    for n in range(8):
        bury(client, topic, {f"t{9 - n}": (call_of("f"), "e")}, key="k")

    def times(*flags):
        return [
            task["update_time"]
            for task in live.ok("dead", "list", topic, "--json", *flags).documents
        ]

    every = sorted(times())
    assert times("-n", "3", *only) == every[:3]
    assert times("-n", "3", "--newest-first", *only) == every[:-4:-1]


def test_each_row_of_the_summary_selects_exactly_its_tasks(live, client, topic):
    bury(client, topic, DEAD)
    client.enqueue(topic, call_of("mail"), task_id="late", expire_after=timedelta(seconds=1))
    end_s = time.monotonic() + 60
    while client.get_task(topic, "late").state is not TaskState.DEAD:
        assert time.monotonic() < end_s
        time.sleep(0.05)
    (summary,) = live.ok("dead", "summary", topic, "--json").documents
    assert (summary["scanned"], summary["complete"]) == (10, True)
    shown = live.ok("dead", "summary", topic)
    found = {}
    for group, line in zip(summary["groups"], shown.out.splitlines()[1:], strict=True):
        function, error = group["function"], group["error"]
        assert line.endswith(f"  {error}")
        assert (int(line.split()[0]), function in line) == (group["count"], True)
        ran = live.ok("dead", "list", topic, "--json", "--function", function, "--error", error)
        found[function, error] = ids(ran)
        assert len(ids(ran)) == group["count"]
    assert found["mail", "expired"] == ["late"]
    assert found["(none)", "(none)"] == ["raw"]
    assert len(found) == 6
    assert sorted(ids(live.ok(*advice(shown, "row: ddq "), "--json"))) == list(DEAD)[:5]


def test_only_the_selection_is_redriven_or_deleted(live, client, topic):
    bury(client, topic, DEAD)
    asked = live("dead", "delete", topic, *DECLINED)
    assert (asked.status, "Delete 5 tasks with --function charge" in asked.err) == (2, True)
    assert dead_ids(client, topic) == set(DEAD)
    assert "deleted 5 tasks" in live.ok("dead", "delete", topic, *DECLINED, "--yes").out
    ran = live.ok("dead", "redrive", topic, "--function", "mail", "--function", "(none)", "--json")
    assert ran.documents[0]["redriven"] == 2
    assert dead_ids(client, topic) == {"c-key", "odd"}


def test_a_task_that_died_again_after_the_scan_is_not_deleted(live, client, topic, monkeypatch):
    def meanwhile(*_, **__):
        client.redrive(topic, ["c0"])
        fail(client, topic, {"c0": "something else"})

    bury(client, topic, DEAD)
    monkeypatch.setattr("ddq.cli.dead.sure", meanwhile)
    ran = live.ok("dead", "delete", topic, *DECLINED)
    assert ("deleted 4 tasks" in ran.out, "skipped 1 task" in ran.err) == (True, True)
    assert client.get_task(topic, "c0").state is TaskState.DEAD


def test_nothing_is_deleted_in_a_topic_that_was_created_again(live, client, topic, monkeypatch):
    def meanwhile(*_, **__):
        client.delete_topic(topic)
        bury(client, topic, DEAD)

    bury(client, topic, DEAD)
    monkeypatch.setattr("ddq.cli.dead.sure", meanwhile)
    ran = live("dead", "delete", topic, *DECLINED)
    assert (ran.status, "deleted since the scan" in ran.err) == (3, True)
    assert dead_ids(client, topic) == set(DEAD)


def test_a_failure_says_how_many_tasks_were_deleted(live, client, topic, monkeypatch):
    delete = Client.delete_dead_batch

    async def partly(self, topic, revisions, **options):
        others = {task_id: each for task_id, each in revisions.items() if task_id != "c3"}
        results = await delete(self, topic, others, **options) if others else []
        return [*results, ItemResult("c3", error=StoreUnreachable("the master is down"))]

    bury(client, topic, DEAD)
    monkeypatch.setattr(Client, "delete_dead_batch", partly)
    ran = live("dead", "delete", topic, *DECLINED, "--yes")
    assert (ran.status, "deleted 4 tasks" in ran.out, "1 task left" in ran.err) == (6, True, True)
    assert live("dead", "delete", topic, *DECLINED, "--yes").status == 5


@pytest.mark.parametrize(
    ("method", "words"),
    [
        ("redrive", ("dead", "redrive", "{topic}", "c0", "c1")),
        ("delete_dead_tasks", ("dead", "delete", "{topic}", "c0", "c1", "--yes")),
        ("cancel_by_key", ("cancel", "{topic}", "--key", "k", "--key", "other")),
    ],
)
def test_an_outage_after_the_first_request_does_not_deny_its_effect(
    live, client, topic, monkeypatch, method, words
):
    calls = [getattr(Client, method)]

    async def once(*arguments, **options):
        if not calls:
            raise StoreUnreachable("the master is down")
        return await calls.pop()(*arguments, **options)

    bury(client, topic, DEAD)
    client.enqueue(topic, key="k", delay=timedelta(hours=1))
    monkeypatch.setattr("ddq.cli.dead.LIMITS", replace(LIMITS, batch_max_items=1))
    monkeypatch.setattr(Client, method, once)
    ran = live(*(word.format(topic=topic) for word in words))
    assert (ran.status, "after 1 task" in ran.err) == (6, True)


def test_two_rows_of_a_summary_cannot_select_a_third(live, client, topic):
    bury(client, topic, DEAD)
    other = ("--function", "mail", "--error", "KeyError: 'it's $HOME'")
    ran = live("dead", "delete", topic, *DECLINED, *other, "--yes")
    assert (ran.status, "once for each function" in ran.err) == (2, True)
    assert dead_ids(client, topic) == set(DEAD)
    live.ok("dead", "delete", topic, *DECLINED, *other[2:], "--yes")
    assert dead_ids(client, topic) == {"m0", "raw", "odd"}


def test_a_list_shows_the_exception_of_a_python_command(live, client, topic):
    error = "exit status 1: Traceback (most recent call last):\n  File x\nZeroDivisionError\n"
    bury(client, topic, {"t": (b"", error)})
    assert "exit status 1: ZeroDivisionError" in live.ok("dead", "list", topic).out


def test_a_scan_states_its_limit_and_every_command_sees_the_same_tasks(
    live, client, topic, monkeypatch
):
    monkeypatch.setattr("ddq.cli.triage.SCAN_DEFAULT_COUNT", 4)
    monkeypatch.setattr("ddq.cli.triage.INTERVAL_S", 0)
    bury(client, topic, {f"t{n}": (b"", "e") for n in range(9)})
    newest = {*ids(live.ok("dead", "list", topic, "--newest-first", "-n", "4", "--json"))}
    cut = live.ok("dead", "summary", topic, "--json")
    assert cut.documents[0]["complete"] is False
    assert "scanned 0 of 4 dead tasks" in cut.err
    assert "only the newest 4 of 9 dead tasks were read; --scan-limit 0 reads all" in cut.err
    for limit in ("0", "9"):
        whole = live.ok("dead", "summary", topic, "--json", "--scan-limit", limit)
        assert (whole.documents[0]["groups"][0]["count"], "limit" in whole.err) == (9, False)
    assert {*ids(live.ok("dead", "list", topic, "--error", "e", "--json"))} == newest
    assert "newest 4 of 9" in live.ok("dead", "delete", topic, "--error", "e", "--yes").err
    assert dead_ids(client, topic) == {f"t{n}" for n in range(9)} - newest


def test_an_error_with_its_numbers_selects_nothing_and_names_its_group(live, client, topic):
    bury(client, topic, DEAD)
    ran = live.ok("dead", "delete", topic, "--function", "mail", "--error", "Declined: card 77")
    assert "deleted 0 tasks" in ran.out
    assert ids(live.ok("dead", "list", topic, "--json", *advice(ran, "so try "))) == ["m0"]


def test_large_payloads_are_not_all_kept_in_memory(live, client, topic, monkeypatch):
    async def scanned():
        async with Client(live.address) as reader:
            scan = await triage.begin(reader, topic, Selection(("big",)), None)
            return [task.payload async for task in triage.run(reader, scan)]

    for n in range(4):
        bury(client, topic, {f"t{n}": (call_of("big", MIB - 100), "e")})
    assert asyncio.run(scanned()) == [None] * 4
    monkeypatch.setattr("ddq.cli.listing.TABLE_MAX_BYTES", MIB)
    out = live.ok("dead", "list", topic, "--function", "big", "--payloads").out
    assert (out.count("last error"), out.count('{"function": "big"')) == (2, 4)


@pytest.mark.parametrize(
    "arguments",
    [
        ("delete", "--error", ""),
        ("redrive", "--function", " "),
        ("delete", "--all", "--error", "e"),
        ("redrive", "a", "--function", "f"),
        ("delete", "--all", "--scan-limit", "5"),
    ],
)
def test_an_ambiguous_selection_is_rejected(live, arguments):
    ran = live("dead", arguments[0], "unknown-topic", *arguments[1:])
    assert (ran.status, "--yes" in ran.err) == (2, False)


def test_the_commands_do_not_import_the_consoles_extra():
    code = "import sys, ddq.cli.dead; sys.exit(bool({'starlette', 'jinja2'} & {*sys.modules}))"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
