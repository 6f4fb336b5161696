"""--key-limit, and what the commands show of a full key."""

from __future__ import annotations

import re
import shlex
from datetime import timedelta

import pytest
import typer

from ddq.cli.enqueue_report import Report
from ddq.cli.sources import Source
from ddq.client import ItemResult, NewTask, SyncClient
from ddq.errors import OptionIgnored, OutcomeUnknown
from ddq.ops.diagnosis import late_evidence
from tests.cli.test_stats_causes import until_cause

WAIT, HOUR = timedelta(seconds=30), timedelta(hours=1)


@pytest.fixture
def three(tmp_path):
    """The flags that enqueue three tasks with a limit of 1."""
    (tmp_path / "rows").write_text("a\nb\nc\n")
    return "--lines", str(tmp_path / "rows"), "--key-limit", "1"


def test_every_source_of_payloads_gets_the_limit(live, topic, three, tmp_path):
    live.ok("enqueue", topic, "--key", "k", *three, "--dir", str(tmp_path), "--file", three[1])
    listed = live.ok("list", topic, "--key", "k", "--json").documents
    assert [each["key_limit"] for each in listed] == [1] * 5
    live.ok("enqueue", topic, "x", "--id", "one", "--key", "k", "--key-limit", "1000")
    assert re.search(r"^key limit +1000$", live.ok("get", topic, "one").out, re.MULTILINE)


@pytest.mark.parametrize(
    ("flags", "message"),
    [(["1"], "requires --key"), (["0", "--key", "k"], "to 1"), (["1001", "--key", "k"], "1000")],
)
def test_a_bad_limit_is_a_usage_error(live, topic, flags, message):
    ran = live("enqueue", topic, "x", "--key-limit", *flags)
    assert ran.status == 2
    assert message in ran.err


def test_the_total_includes_tasks_whose_limit_a_server_ignored(capsys):
    report = Report("mail", as_json=False, single=False)
    for error in (OptionIgnored("no key_limit"), OutcomeUnknown("no reply")):
        report.done(Source("row", b"x"), NewTask(), ItemResult("id", error=error))
    with pytest.raises(typer.Exit) as ended:
        report.finish()
    assert ended.value.exit_code == 6
    assert capsys.readouterr().out == "enqueued 1 task in mail\n"


def test_stats_names_the_full_keys_and_its_advice_frees_a_slot(live, topic, three, monkeypatch):
    monkeypatch.setattr(late_evidence, "SILENT_MIN", HOUR)
    with SyncClient(live.address) as client:
        for key in ("a", "b"):
            live.ok("enqueue", topic, "--key", key, *three)
            (stuck,) = client.retrieve(topic, wait=WAIT, lease=HOUR)
        found = until_cause(live, topic, "key_limit")
        assert (found["counts"]["ready"], found["waiting_for_key"], found["late_s"]) == (4, 4, 0)
        assert found["full_keys"] == [
            {"key": key, "key_limit": 1, "slots_taken": 1, "waiting": 2} for key in "ab"
        ]
        ran = live.ok("stats", topic)
        assert ran.out.splitlines()[1].split() == [topic, *"604200000-"]
        assert re.findall(r"the key '(.)' is full", ran.err) == ["a", "b"]
        (command,) = re.findall(r"`ddq (.*?)`", ran.err)
        assert stuck.id in live.ok(*shlex.split(command)).out
        live.ok("cancel", topic, stuck.id, "--revoke-lease")
        assert [each.task.key for each in client.retrieve(topic, wait=WAIT)] == ["b"]


def test_replacing_the_waiting_tasks_raises_their_limit(live, topic, three):
    live.ok("enqueue", topic, "--key", "k", *three)
    with SyncClient(live.address) as client:
        assert client.retrieve(topic, wait=WAIT, lease=HOUR)
        live.ok("topics", "pause", topic)
        for task in live.ok("list", topic, "--key", "k", "--state", "ready", "--json").documents:
            live.ok(
                "enqueue", topic, "x", "--id", task["id"], "--key", "k", "--key-limit", "3",
                "--on-conflict", "debounce", "--debounce-limit", "1s",
            )  # fmt: skip
        live.ok("topics", "resume", topic)
        assert [len(client.retrieve(topic, wait=WAIT, lease=HOUR)) for _ in range(2)] == [1, 1]


@pytest.mark.slow
def test_a_worker_is_not_idle_while_tasks_wait_for_their_key(live, topic, three):
    live.ok("enqueue", topic, "--key", "k", *three, "--max-attempts", "1")
    with SyncClient(live.address) as client:
        assert client.retrieve(topic, wait=WAIT, lease=timedelta(seconds=2))
    assert "2 acked" in live.ok("work", topic, "--print", "--until-idle", "100ms").err
