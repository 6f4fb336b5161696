"""ddq loses no task that Redis keeps, under the same stops, kills, stalls and revokes.

`make test-celery-differential SEED=7 POOL=solo` plays one plan, and prints it.
"""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.celery_broker.site import Site
from tests.celery_ecosystem.differential import brokers, oracle
from tests.celery_ecosystem.differential.plan import POOLS, draw
from tests.celery_ecosystem.differential.player import Player

SEEDS = {"prefork": 1, "solo": 0, "threads": 0, "gevent": 2, "eventlet": 2}
"""Each of these plans ends a container during a stall, while acks are in flight."""


def plans():
    seed, pool = os.environ.get("DIFFERENTIAL_SEED"), os.environ.get("DIFFERENTIAL_POOL")
    if pool and pool not in POOLS:
        raise pytest.UsageError(f"POOL is {pool!r}; give one of {', '.join(POOLS)}")
    if seed and not seed.isdecimal():
        raise pytest.UsageError(f"SEED is {seed!r}; give a whole number")
    return [draw(int(seed or SEEDS[each]), each) for each in ([pool] if pool else POOLS)]


@pytest.fixture(scope="module")
def ddq(tmp_path_factory):
    with brokers.Ddq() as broker:
        broker.start(tmp_path_factory.mktemp("ddq"))
        yield broker


@pytest.fixture
def ddq_address(ddq):
    """Give the fixture `site` the server that can be stalled."""
    return ddq.address


def play_on_redis(plan, folder):
    with brokers.Redis() as broker:
        broker.start(folder)
        with Site(folder, None, broker.url, "disabled") as site:
            return Player(plan, broker, site).play()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("plan", plans(), ids=lambda plan: f"{plan.pool}-{plan.seed}")
def test_ddq_loses_no_task_that_redis_keeps(plan, ddq, site, tmp_path_factory):
    print(plan)
    with ThreadPoolExecutor() as threads:
        playing = threads.submit(play_on_redis, plan, tmp_path_factory.mktemp("redis"))
        runs = {"ddq": Player(plan, ddq, site).play(), "Redis": playing.result()}
    for broker, events in runs.items():
        print(f"lost on {broker}: {oracle.losses(plan, events) or 'nothing'}")
    lines = []
    for name, text in oracle.faults(plan, runs["Redis"], runs["ddq"]):
        lines.append(f"FAULT of ddq with the {plan.pool} pool: {plan.tasks[name]} {text}")
        for broker, events in runs.items():
            lines += [f"  on {broker}:", *oracle.story(name, events)]
    if lines:
        replay = f"Replay: make test-celery-differential SEED={plan.seed} POOL={plan.pool}"
        pytest.fail("\n".join([str(plan), *lines, replay]), pytrace=False)
