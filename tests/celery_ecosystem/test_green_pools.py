"""Stops and hangs with gevent and eventlet: `make test-celery` installs those."""

import pytest

from tests.celery_broker import test_stops as stops
from tests.celery_broker.site import until
from tests.celery_broker.test_workers import assert_an_outage_repeats_nothing, assert_features_work

green = pytest.mark.parametrize("pool", ["gevent", "eventlet"])


def test_the_eventlet_pool(site):
    assert_features_work(site, "eventlet")


def test_the_eventlet_pool_in_an_outage(site, route):
    assert_an_outage_repeats_nothing(site, route, "eventlet")


@green
def test_a_stop_starts_nothing_and_keeps_the_order(site, pool):
    stops.assert_a_stop_starts_nothing_and_keeps_the_order(site, pool)


@green
def test_a_stop_runs_the_task_whose_ack_is_in_doubt(site, route, pool):
    stops.assert_a_stop_runs_the_task_whose_ack_is_in_doubt(site, route, pool)


@green
def test_a_hung_worker_hands_on_its_waiting_tasks(site, pool):
    stops.assert_a_hung_worker_hands_on_its_waiting_tasks(site, pool)


def test_a_task_that_blocks_eventlets_loop_loses_no_other_task(site):
    for number in range(10):
        site.send("note", number)
        if number == 4:
            site.send("block", 37)  # beyond the timeout of a call to the helper
    site.worker("--concurrency", "20", pool="eventlet")
    until(lambda: len(site.runs) == 10)
    assert sorted(site.runs) == [*"0123456789"]
