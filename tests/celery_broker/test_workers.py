"""Real Celery workers."""

import os
import signal
import sys
import time
from datetime import timedelta

import pytest
from celery import chain, chord

from ddq.celery.start_gate import FRESH_S
from ddq.client import TaskState
from tests.celery_broker.site import PATIENCE_S, until

LONG = pytest.mark.long
POOLS = ["prefork", pytest.param("solo", marks=LONG), pytest.param("threads", marks=LONG)]
SHORT_LEASE = {"broker_transport_options": {"lease_s": 2}}


def value(result):
    until(result.ready)
    return result.get()


def assert_features_work(site, pool):
    app, add = site.app, lambda *numbers: site.app.signature("add", numbers)
    revoked = site.send("note", "revoked", countdown=3_600)
    broken = chord([add(1, 2).set(countdown=3_600, task_id="part"), add(3, 4)], add(), app=app)()
    app.control.revoke([revoked.id, "part"])
    worker = site.worker("--concurrency", "2", "--max-tasks-per-child", "3", pool=pool)
    assert value(site.send("flaky")) == [2, False]
    assert value(chain(add(1, 2), add(3), app=app)()) == 6
    assert value(chord([add(1, 2), add(3, 4).set(countdown=0.2)], add(), app=app)()) == 10
    assert value(site.send("note", "mail", queue="mail out/ü")) == "mail"
    assert site.state(revoked) == "REVOKED"
    assert site.state(broken) == "FAILURE"
    for _ in range(2):
        inspect = app.control.inspect(["one@host"], timeout=PATIENCE_S)
        assert inspect.ping() == {"one@host": {"ok": "pong"}}
    assert len(site.helpers) == 1
    site.send("late", "last", "go")
    until(lambda: "last" in site.runs)
    worker.terminate()
    (site.folder / "go").touch()
    assert worker.wait() == 0
    counts = site.counts()
    assert (counts.leased, counts.ready, counts.scheduled, site.runs) == (0, 0, 0, ["mail", "last"])
    assert site.counts(f"{site.namespace}._listeners").scheduled == 0
    until(lambda: not site.helpers)


@pytest.mark.parametrize("pool", POOLS)
def test_tasks_canvas_revokes_inspect_and_a_warm_shutdown(site, pool):
    assert_features_work(site, pool)


def assert_an_outage_repeats_nothing(site, route, pool):
    site.worker("--concurrency", "1", pool=pool, url=route.url, **SHORT_LEASE)
    site.send("note", "first", "go")
    until(lambda: site.runs)
    for name in "ab":
        site.send("note", name)
    until(lambda: site.counts().leased == 2)
    with route.closed():
        site.worker(name="two")
        until(lambda: len(site.runs) == 3)
        (site.folder / "go").touch()
        until(lambda: "left to a later delivery" in site.log)
    until(lambda: site.log.count("left to a later delivery") == 2)
    assert sorted(site.runs) == ["a", "b", "first"]


@LONG
@pytest.mark.parametrize("pool", ["prefork", "solo", "threads"])
def test_an_outage_beyond_the_lease_runs_no_prefetched_task_twice(site, route, pool):
    assert_an_outage_repeats_nothing(site, route, pool)


@LONG
def test_a_task_whose_ack_arrives_too_late_to_start_is_published_again(site, route):
    site.worker("--concurrency", "1", pool="threads", url=route.url)
    site.send("note", "first", "go")
    until(lambda: site.runs)
    result = site.send("note", "second", time_limit=1)
    until(lambda: site.counts().leased == 1 and result.id in site.log)
    with route.closed():
        (site.folder / "go").touch()
        until(lambda: "has not confirmed its ack" in site.log)
    assert (value(result), site.runs) == ("second", ["first", "second"])


@LONG
def test_a_revoke_reports_only_a_task_that_has_not_run(site):
    # Without control commands, only the store tells this worker of a revoke.
    site.worker("--concurrency", "1", pool="threads", worker_enable_remote_control=False)
    running = site.send("late", "running", "go")
    until(lambda: site.runs)
    prefetched = [site.send(name, "prefetched") for name in ("note", "late", "latecomer")]
    until(lambda: site.counts().leased == 4)
    site.app.control.revoke([each.id for each in (running, *prefetched)])
    time.sleep(FRESH_S)
    (site.folder / "go").touch()
    assert [site.state(each) for each in (*prefetched, running)] == [*["REVOKED"] * 3, "SUCCESS"]
    assert site.runs == ["running"]


@LONG
def test_a_later_worker_reports_the_revoked_task_of_a_killed_worker(site):
    worker = site.worker("--concurrency", "1", pool="threads", worker_enable_remote_control=False)
    site.send("note", "running", "go")
    until(lambda: site.runs)
    prefetched = site.send("note", "prefetched")
    until(lambda: site.counts().leased == 1)
    site.app.control.revoke(prefetched.id)
    site.kill(worker)
    site.worker()
    assert (site.state(prefetched), site.runs) == ("REVOKED", ["running"])


@LONG
def test_a_task_keeps_its_own_kind_of_before_start(site):
    site.worker()
    assert [site.state(site.send(name, name)) for name in ("Static", "OfClass")] == ["SUCCESS"] * 2
    assert site.runs == ["before-Static", "Static", "before-OfClass", "OfClass"]


@LONG
def test_a_killed_worker_leaves_its_task_its_inbox_and_no_process(site):
    listeners = f"{site.namespace}._listeners"
    worker = site.worker("--concurrency", "1", pool="prefork", **SHORT_LEASE)
    site.send("late", "slow", "go")
    until(lambda: site.runs)
    (task,) = site.client.list_tasks(site.topic, TaskState.LEASED)
    until(lambda: site.client.get_task(site.topic, task.id).revision > task.revision)
    os.kill(*site.helpers, signal.SIGKILL)
    site.kill(worker)
    site.app.control.broadcast("ping")
    # One inbox is for control commands, and one for the Broadcast queue.
    for number in "01":
        site.client.reschedule(listeners, number, delay=timedelta(0))
    until(lambda: site.counts(listeners).ready == 2)
    worker = site.worker("--concurrency", "1", pool="prefork")
    until(lambda: site.runs == ["slow", "slow+"])
    topics = {
        each.name for each in site.client.list_topics() if f"{site.namespace}._in" in each.name
    }
    assert [site.counts(each).cancelled for each in topics] == [1]
    site.kill(worker)
    until(lambda: not site.helpers)
    until(lambda: site.counts().ready == 1)
    assert site.counts(listeners).scheduled == 0


@LONG
def test_a_worker_replaces_its_helper_and_its_lost_inbox(site):
    site.worker("--concurrency", "1", pool="prefork")
    os.kill(*site.helpers, signal.SIGKILL)
    assert value(site.send("note", "after")) == "after"
    listeners = f"{site.namespace}._listeners"
    until(lambda: site.app.control.ping(["one@host"], timeout=2))
    for claim in [*site.client.list_tasks(listeners, TaskState.SCHEDULED)]:
        site.client.cancel(listeners, claim.id)
    until(lambda: site.app.control.ping(["one@host"], timeout=2))


@LONG
def test_beat_broadcasts_and_events(site):
    for name in ("one", "two"):
        site.worker("--task-events", name=name)
    seen = []
    with site.app.connection() as connection:
        receiver = site.app.events.Receiver(connection, handlers={"task-succeeded": seen.append})
        site.start(sys.executable, "-c", BROADCAST)
        site.celery("beat")
        for _ in receiver.itercapture(timeout=PATIENCE_S, wakeup=False):
            if seen:
                break
    until(lambda: site.runs.count("all") == 2 and "tick" in site.runs)


BROADCAST = "from tests.celery_broker.shop import note; note.apply_async(['all'], queue='everyone')"
