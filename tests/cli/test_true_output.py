"""Commands claim no effect that they did not have."""

import re
from datetime import timedelta

import pytest

from ddq.cli.enqueue import Conflict
from ddq.client import SyncClient
from tests.cli.conftest import TIMEOUT_S, spawn

WAIT = timedelta(seconds=30)


def bring_to(live, topic, state):
    """Enqueue the task `a`, and return the command that did so."""
    command = ("enqueue", topic, "x", "--id", "a", "--delay", "1h")
    live.ok(*command)
    with SyncClient(live.address) as client:
        if state == "CANCELLED":
            client.cancel(topic, "a")
        elif state == "PURGED":
            client.purge_topic(topic)
        elif state != "SCHEDULED":
            client.reschedule(topic, "a")
            (lease,) = client.retrieve(topic, wait=WAIT, lease=timedelta(hours=1))
            if state == "SUCCEEDED":
                client.ack(lease)
            elif state == "DEAD":
                client.nack(lease, dead_letter=True)
    return command


@pytest.mark.parametrize("state", ["CANCELLED", "SUCCEEDED", "DEAD", "PURGED"])
def test_the_id_of_an_ended_task_schedules_nothing_until_the_advice_is_followed(live, topic, state):
    command = bring_to(live, topic, state)
    for policy in ["fail", "return-existing"] if state == "SUCCEEDED" else ["return-existing"]:
        out = live.ok(*command, "--on-conflict", policy).out
        assert out.startswith(f"nothing was scheduled: {topic}/a already exists and is {state};")
        assert "due" not in out
    assert live.ok(*command, *out.partition("; ")[2].split()[:2]).out.startswith("enqueued ")
    assert live.ok("get", topic, "a", "--json").documents[0]["state"] == "SCHEDULED"


@pytest.mark.parametrize("state", ["CANCELLED", "DEAD", "PURGED", "LEASED"])
def test_the_id_of_a_task_that_will_not_run_fails_until_the_advice_is_followed(live, topic, state):
    command = bring_to(live, topic, state)
    if state == "LEASED":
        live("cancel", topic, "a")
    ran = live(*command)
    assert (ran.status, ran.out) == (4, "")
    assert ran.err.startswith(f"ddq: {topic}/a ")
    assert live.ok(*command, *ran.err.partition("; ")[2].split()[:2]).out.startswith("enqueued ")


def test_no_policy_claims_to_replace_a_running_task(live, topic):
    command = bring_to(live, topic, "LEASED")
    for policy in sorted(set(Conflict) - {Conflict.DEBOUNCE_OR_FOLLOW}):
        limit = ("--debounce-limit", "2h") if policy is Conflict.DEBOUNCE else ()
        ran = live(*command, "--on-conflict", policy, *limit)
        kept = f"already enqueued: {topic}/a, running now; nothing new was scheduled\n"
        assert (ran.status, ran.out) in {(0, kept), (4, "")}


def test_a_successor_is_reported_shown_and_cancelled(live, topic):
    command = bring_to(live, topic, "LEASED")
    out = live.ok(*command, "--on-conflict", "debounce-or-follow").out
    assert out.startswith(f"enqueued {topic}/a as the successor of its running attempt, due ")
    assert "when this lease ends" in live.ok("get", topic, "a").out
    assert live.ok("get", topic, "a", "--json").documents[0]["has_successor"]
    for removes in (True, False):
        ran = live("cancel", topic, "a")
        assert (ran.status, ran.out, "successor was removed" in ran.err) == (4, "", removes)
    assert "when this lease ends" not in live.ok("get", topic, "a").out


def test_a_batch_counts_its_successors(live, topic, tmp_path):
    bring_to(live, topic, "LEASED")
    for name in "ab":
        (tmp_path / name).touch()
    command = ("enqueue", topic, "--dir", str(tmp_path), "--id-prefix", "")
    command += ("--on-conflict", "debounce-or-follow", "--debounce-limit", "1h")
    assert live.ok(*command).out.splitlines() == [
        f"enqueued 2 tasks in {topic}",
        "1 of them will follow a running attempt with the same id",
    ]
    assert [each["is_successor"] for each in live.ok(*command, "--json").documents] == [True, False]


def test_a_pending_task_is_kept_with_its_due_time(live, topic):
    out = live.ok(*bring_to(live, topic, "SCHEDULED")).out
    assert out.startswith(f"already enqueued: {topic}/a, due ")
    assert out.endswith("; nothing new was scheduled\n")


def test_an_import_reports_the_lines_of_ended_tasks_and_goes_on(live, topic, tmp_path):
    lines = tmp_path / "lines"
    lines.write_text("a\nb\nc\n")
    command = ("enqueue", topic, "--lines", str(lines), "--id-prefix", "", "--delay", "1h")
    live.ok(*command)
    live.ok("cancel", topic, f"{lines}:1", f"{lines}:3")
    lines.write_text("a\nb\nc\nd\n")
    ran = live(*command)
    assert (ran.status, ran.out) == (4, f"enqueued 1 task in {topic}; 1 task already existed\n")
    *failures, advice = ran.err.splitlines()
    assert failures == [
        f"ddq: {lines}:{n}: {topic}/{lines}:{n} already exists and is CANCELLED" for n in (1, 3)
    ]
    skip, replace = re.findall(r"--on-conflict (\S+)", advice)
    ran = live.ok(*command, "--on-conflict", skip)
    assert (ran.out, ran.err) == (f"enqueued 0 tasks in {topic}; 4 tasks already existed\n", "")
    ran = live.ok("enqueue", topic, "a", "--id", f"{lines}:1", "--on-conflict", replace)
    assert ran.out.startswith("enqueued ")


def test_a_batch_that_is_cut_short_counts_only_new_tasks(live, topic, tmp_path):
    (tmp_path / "lines").write_text("x\n" * 1_001)
    files = ("--lines", str(tmp_path / "lines"), "--lines", str(tmp_path / "missing"))
    command = ("enqueue", topic, *files, "--id-prefix", "p", "--delay", "1h")
    assert "stopped after enqueueing 1001 tasks, " in live(*command).err
    assert "stopped after enqueueing 0 tasks; 1001 tasks already existed" in live(*command).err


def test_a_task_that_has_already_expired_is_reported(live, topic):
    command = ("enqueue", topic, "x", "--expire-after", "1h", "--at")
    assert "1 task will be dead without running" in live.ok(*command, "2020-01-01T00:00Z").err
    assert live.ok("enqueue", topic, "x", "--expire-after", "1h").err == ""


def test_pause_and_resume_say_if_they_changed_nothing(live, topic):
    live.ok("topics", "create", topic)
    said = [live.ok("topics", verb, topic).out for verb in ("resume", "pause", "pause", "resume")]
    assert "".join(said).replace(topic, "t").splitlines() == [
        "t was not paused",
        "paused t",
        "t was already paused",
        "resumed t",
    ]


def test_a_setting_is_shown_in_full(live, topic):
    live.ok("topics", "create", topic, "--dead-retention", "1d12h30m")
    assert "1d12h30m" in live.ok("topics", "get", topic).out


def test_dev_says_how_to_open_the_console(tmp_path):
    process = spawn("dev", "--data", str(tmp_path / "data"), "--listen", "127.0.0.1:0", text=True)
    try:
        assert any(line.startswith("Ready") for line in process.stdout)
    finally:
        process.terminate()
        rest = process.stdout.read()
        process.communicate(timeout=TIMEOUT_S)
    assert " console --address 127.0.0.1:" in rest
    assert "http://127.0.0.1:50080/" in rest
