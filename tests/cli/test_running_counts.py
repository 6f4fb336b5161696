"""Every command that cancels or discards tasks says how many of them had started."""

from datetime import timedelta

import pytest

from ddq.client import SyncClient

COMMANDS = [
    "cancel TOPIC a b c --revoke-lease",
    "cancel TOPIC --key k",
    "cancel TOPIC --key k --revoke-lease",
    "topics purge TOPIC --yes",
    "topics delete TOPIC --yes",
]


@pytest.fixture
def run(live, topic):
    """Runs a command on a topic with two running tasks and a scheduled one."""
    with SyncClient(live.address) as client:
        client.create_topic(topic, shards=2)
        for task_id in "ab":
            client.enqueue(topic, task_id=task_id, key="k")
            client.retrieve(topic, wait=timedelta(seconds=30), lease=timedelta(minutes=5))
        client.enqueue(topic, task_id="c", key="k", delay=timedelta(hours=1))
    return lambda command: live(*command.replace("TOPIC", topic).split())


@pytest.mark.parametrize("command", [*COMMANDS, "cancel TOPIC a b c"])
def test_the_running_tasks_are_counted(run, command):
    assert "2 tasks had started and may still finish" in run(command).err


@pytest.mark.parametrize("command", COMMANDS)
def test_json_has_the_count(run, command):
    ran = run(f"{command} --json")
    assert (ran.status, sum(each["running"] for each in ran.documents)) == (0, 2)


@pytest.mark.parametrize("command", ["purge", "delete"])
def test_the_question_has_the_count(run, command):
    assert "3 tasks (2 running)" in run(f"topics {command} TOPIC").err


def test_a_repeated_id_counts_once(run):
    ran = run("cancel TOPIC a c a --revoke-lease --json")
    assert [(each["id"], each["running"]) for each in ran.documents] == [("a", True), ("c", False)]
    assert run("dead redrive TOPIC c c").err == run("dead redrive TOPIC c").err
