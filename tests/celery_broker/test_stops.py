"""Workers that stop, hang or die while they hold tasks which they have not started."""

import os
import signal
import time

import pytest

from ddq.celery.start_gate import WAIT_MAX_S
from tests.celery_broker.site import until

pytestmark = pytest.mark.long
POOLS = ["prefork", "solo", "threads"]
LEFT = "left to a later delivery"


def options(**values):
    return {"broker_transport_options": values}


def busy_worker(site, pool, *tasks, kind="late", **settings):
    """Return a worker that runs "first" until the file "go" exists, and has fetched ``tasks``."""
    site.send(kind, "first", "go")
    for task in tasks:
        time.sleep(0.002)  # The store keeps no order within a millisecond.
        site.send(*task)
    until(lambda: site.counts().ready == 1 + len(tasks))
    worker = site.worker("--concurrency", "1", pool=pool, **settings)
    until(lambda: site.runs and site.counts().leased == min(4, len(tasks) + (kind == "late")))
    return worker


def go(site):
    (site.folder / "go").touch()


def assert_a_stop_starts_nothing_and_keeps_the_order(site, pool):
    worker = busy_worker(site, pool, *(("note", name) for name in "abcdef"))
    worker.terminate()
    until(lambda: "Warm shutdown" in site.log)
    go(site)
    assert (worker.wait(), site.runs, site.counts().succeeded) == (0, ["first"], 1)
    site.worker()
    until(lambda: len(site.runs) == 7)
    assert site.runs == ["first", *"abcdef"]


@pytest.mark.parametrize("pool", POOLS)
def test_a_stop_starts_nothing_and_keeps_the_order(site, pool):
    assert_a_stop_starts_nothing_and_keeps_the_order(site, pool)


def test_only_a_task_that_has_started_is_redelivered_after_a_kill(site):
    site.kill(busy_worker(site, "prefork", *(("late", name) for name in "abcd")))
    until(lambda: site.counts().ready == 5)
    go(site)
    site.worker()
    until(lambda: len(site.runs) == 6)
    assert site.runs == ["first", *"abcd", "first+"]


def test_a_solo_worker_acks_a_task_before_it_starts_the_next(site):
    site.send("late", "first")
    site.send("late", "second", "go")
    until(lambda: site.counts().ready == 2)
    site.worker()
    until(lambda: len(site.runs) == 2 and site.counts().succeeded == 1)


def assert_a_stop_runs_the_task_whose_ack_is_in_doubt(site, route, pool):
    tasks = ("note", "doubt"), ("note", "a"), ("note", "b")
    settings = {"url": route.url, **options(lease_s=2, hung_s=600)}
    worker = busy_worker(site, pool, *tasks, kind="note", **settings)
    with route.muted():
        go(site)
        until(lambda: site.counts().succeeded == 2)
        time.sleep(WAIT_MAX_S + 1)  # also beyond the lease
        assert site.runs == ["first"]
        worker.terminate()
        until(lambda: "doubt" in site.runs)
        time.sleep(2)  # for an ack that must not be sent
        site.end_container(worker)
    assert (site.log.count("may run twice"), site.counts().succeeded) == (1, 2)
    site.worker()
    until(lambda: len(site.runs) == 4)
    assert sorted(site.runs) == ["a", "b", "doubt", "first"]


@pytest.mark.parametrize("pool", POOLS)
def test_a_stop_runs_the_task_whose_ack_is_in_doubt(site, route, pool):
    assert_a_stop_runs_the_task_whose_ack_is_in_doubt(site, route, pool)


@pytest.mark.parametrize("end", ["soft shutdown", "death of the helper"])
def test_other_ends_run_the_task_whose_ack_is_in_doubt(site, route, end):
    settings = {"url": route.url, "worker_soft_shutdown_timeout": 600}
    worker = busy_worker(site, "prefork", ("note", "doubt"), kind="note", **settings)
    with route.muted():
        go(site)
        until(lambda: site.counts().succeeded == 2 and "cannot ack" in site.log)
        if end == "soft shutdown":
            worker.send_signal(signal.SIGQUIT)
        else:
            os.kill(*site.helpers, signal.SIGKILL)
        until(lambda: site.runs == ["first", "doubt"])
        site.end_container(worker)  # or its helper would reconnect while the route is removed


def test_a_helper_publishes_the_task_again_whose_worker_died_at_the_gate(site, route):
    worker = busy_worker(site, "prefork", ("note", "doubt"), kind="note", url=route.url)
    with route.muted():
        go(site)
        until(lambda: site.counts().succeeded == 2 and "cannot ack" in site.log)
        site.kill(worker)
        until(lambda: "or these are lost" in site.log)
    site.worker()
    until(lambda: site.runs == ["first", "doubt"])


@pytest.mark.parametrize("outage", ["closed", "muted"])
def test_the_gate_waits_through_an_outage(site, route, outage):
    busy_worker(site, "prefork", ("note", "a"), ("note", "b"), url=route.url)
    with getattr(route, outage)():
        go(site)
        time.sleep(WAIT_MAX_S + 2)
    until(lambda: len(site.runs) == 3)
    assert (site.runs, site.counts().enqueued, LEFT in site.log) == (["first", *"ab"], 3, False)


@pytest.mark.parametrize(("limit_s", "outage_s"), [(4, 5), (40, WAIT_MAX_S + 2)])
def test_an_outage_does_not_use_up_the_workers_time_limit(site, route, limit_s, outage_s):
    site.send("note", "first", "go", time_limit=600)
    result = site.send("note", "a")
    site.worker("-c", "1", "--time-limit", str(limit_s), pool="prefork", url=route.url)
    until(lambda: site.runs and result.id in site.log)
    with route.muted():
        go(site)
        until(lambda: site.counts().succeeded == 2)
        time.sleep(outage_s)
    assert (site.state(result), site.runs) == ("SUCCESS", ["first", "a"])
    assert (site.log.count(LEFT), site.counts().enqueued) == (1, 3)


def assert_a_hung_worker_hands_on_its_waiting_tasks(site, pool):
    tasks = ("note", "a"), ("late", "b"), ("note", "c")
    worker = busy_worker(site, pool, *tasks, **options(lease_s=2, hung_s=2))
    if pool != "solo":
        worker.send_signal(signal.SIGSTOP)
    other = site.worker(name="two")
    until(lambda: len(site.runs) == 4)
    time.sleep(3)  # The running task must keep its lease.
    other.terminate()
    other.wait()
    worker.send_signal(signal.SIGCONT)
    go(site)
    assert site.state(site.send("note", "last")) == "SUCCESS"
    assert (site.runs, site.log.count(LEFT)) == (["first", *"abc", "last"], 3)


@pytest.mark.parametrize("pool", POOLS)
def test_a_hung_worker_hands_on_its_waiting_tasks(site, pool):
    assert_a_hung_worker_hands_on_its_waiting_tasks(site, pool)


def test_a_busy_worker_keeps_its_waiting_tasks(site):
    busy_worker(site, "prefork", ("note", "a"), **options(hung_s=3))
    time.sleep(5)
    go(site)
    until(lambda: site.runs == ["first", "a"])
    assert LEFT not in site.log
