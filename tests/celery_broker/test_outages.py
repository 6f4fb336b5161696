"""Workers whose server, store or helper fails at a bad moment."""

import os
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from celery import signature

from ddq.client import TopicSettings
from tests.celery_broker.site import until

pytestmark = pytest.mark.long
IMPATIENT = {"broker_transport_options": {"timeout_s": 1}}
SHORT = {"broker_transport_options": {"lease_s": 5, "hung_s": 600}}


def test_a_task_with_acks_late_comes_again_if_its_retry_was_not_published(site, route):
    site.worker(url=route.url, **IMPATIENT)
    site.send("again", "go")
    until(lambda: site.runs)
    with route.closed():
        (site.folder / "go").touch()
        until(lambda: "reject requeue=False" in site.log)
    until(lambda: site.runs == ["try0", "try0", "try1"])


@pytest.mark.parametrize("kind", ["retry", "chain", "link"])
def test_a_task_without_acks_late_waits_until_its_next_step_is_published(site, route, kind):
    site.worker(url=route.url, **{**IMPATIENT, "task_publish_retry": False})
    then = signature("note", ["then"], immutable=True)
    if kind == "retry":
        site.send("early_again", "go")
    else:
        site.send("note", "first", "go", **{kind: [then]})
    until(lambda: site.runs)
    with route.muted():
        (site.folder / "go").touch()
        until(lambda: "waits until ddq has confirmed" in site.log)
    until(lambda: len(site.runs) == 2 and site.log.count("succeeded") == 1 + (kind != "retry"))
    assert site.runs in (["try0", "try1"], ["first", "then"])


@pytest.mark.parametrize("task", ["swap", "fail"])
def test_a_task_waits_for_its_replacement_and_its_error_callback(site, route, task):
    site.worker(url=route.url, **{**IMPATIENT, "task_publish_retry": False})
    site.send(task, "go", link_error=[signature("rescue")] if task == "fail" else None)
    until(lambda: site.runs)
    with route.muted():
        (site.folder / "go").touch()
        until(lambda: "waits until ddq has confirmed" in site.log)
    until(lambda: site.runs == ["first", "then"])


@pytest.mark.parametrize(
    ("task", "limit"),
    [
        ("early_again", "soft_time_limit"),
        ("again", "time_limit"),
        ("note", "time_limit"),
        ("late", "soft_time_limit"),
    ],
)
def test_a_next_step_is_published_after_a_time_limit_has_ended_its_task(site, route, task, limit):
    flags = "--concurrency", "1"
    settings = {"broker_transport_options": {"timeout_s": 6}}
    site.worker(*flags, pool="prefork", url=route.url, **settings)
    # The pool's process makes its first connection here.
    site.send("forward", None)
    until(lambda: "forwarded" in site.runs)
    if task.endswith("again"):
        site.send(task, "go", **{limit: 4})
    else:
        site.send(
            task, "try0", "go", chain=[signature("note", ["try1"], immutable=True)], **{limit: 4}
        )
    until(lambda: "try0" in site.runs)
    with route.closed():
        (site.folder / "go").touch()
        until(lambda: "cannot publish a task's next step, retrying" in site.log)
    assert "time limit (4s) exceeded" in site.log
    until(lambda: "try1" in site.runs)
    until(lambda: site.counts().succeeded == site.counts().enqueued)
    assert site.runs.count("try1") == 1


def test_a_tasks_own_publish_still_fails_in_an_outage(site, route):
    site.worker(url=route.url, **IMPATIENT)
    site.send("forward", "go")
    until(lambda: site.runs)
    with route.muted():
        (site.folder / "go").touch()
        until(lambda: "outage" in site.runs)
    site.send("note", "afterwards")
    until(lambda: "afterwards" in site.runs)


def test_a_retry_does_not_wait_for_room_that_only_its_worker_can_make(site):
    site.worker("--concurrency", "1", "--prefetch-multiplier", "1", **IMPATIENT)
    site.send("early_again", "go")
    until(lambda: site.runs)
    site.send("note", "timer", countdown=600)
    site.client.update_topic(f"{site.namespace}.celery", TopicSettings(max_tasks=1))
    (site.folder / "go").touch()
    until(lambda: "reject requeue=False" in site.log)


def test_a_helper_outlasts_its_worker_for_a_task_whose_ack_is_in_doubt(site, route):
    worker = site.worker("--concurrency", "1", pool="threads", url=route.url, **IMPATIENT)
    site.send("note", "first", "go")
    until(lambda: site.runs)
    result = site.send("note", "second", time_limit=1)
    until(lambda: site.counts().leased == 1 and result.id in site.log)
    with route.closed():
        (site.folder / "go").touch()
        until(lambda: "has not confirmed its ack" in site.log)
        worker.terminate()
        until(lambda: f"or these are lost: the task {result.id}" in site.log)
    until(lambda: not site.helpers)
    counts = site.counts()
    assert (counts.leased, counts.scheduled + counts.ready) == (0, 1)


def test_a_worker_whose_socket_is_removed_loses_no_task(site, tmp_path_factory):
    folder = tmp_path_factory.mktemp("t")
    flags = "--concurrency", "1", "--max-tasks-per-child", "1"
    site.worker(*flags, pool="prefork")
    (helper,) = site.helpers
    inodes = {each.readlink().name[8:-1] for each in Path(f"/proc/{helper}/fd").iterdir()}
    rows = (line.split() for line in Path("/proc/net/unix").read_text().splitlines())
    (path,) = {row[7] for row in rows if row[6] in inodes and row[7:]}
    Path(path).rename(folder / "socket")
    for name in "abc":
        site.send("note", name)
    until(lambda: sorted(site.runs) == [*"abc"])


def test_a_worker_starts_although_the_store_takes_no_new_task(site):
    result = site.send("note", "backlog")
    own = [f"{site.namespace}._{name}" for name in ("queues", "listeners")]
    site.client.enqueue(own[1], task_id="filler", delay=timedelta(days=1))
    for topic in own:
        site.client.update_topic(topic, TopicSettings(max_tasks=1))
    site.worker(**IMPATIENT)
    assert site.state(result) == "SUCCESS"
    for topic in own:
        site.client.update_topic(topic, TopicSettings(max_tasks=100))
    until(lambda: site.app.control.ping(["one@host"], timeout=2))


def test_tasks_that_start_at_once_share_few_connections(site, route):
    worker = site.worker("--concurrency", "150", pool="threads", url=route.url, **SHORT)
    os.kill(worker.pid, signal.SIGSTOP)
    for _ in range(150):
        site.send("note", "many")
    until(lambda: site.counts().leased == 150)
    with route.closed():
        os.kill(worker.pid, signal.SIGCONT)
        until(lambda: site.log.count("left to a later delivery") == 150)
        # Only sockets: each of Celery's threads also opens files for a moment.
        assert sum(each.is_socket() for each in Path(f"/proc/{worker.pid}/fd").iterdir()) < 100
    until(lambda: len(site.runs) == 150)
