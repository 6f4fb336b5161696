"""Level 3: no order of events breaks a promise; and without the barrier, some do."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ddq.store.pipeline.term_sender import TermSender
from tests.profiles import LONG, seeds
from tests.stateful.find import find_by_simulations, replay, shorten
from tests.stateful.simulate import ONE_NODE, ROLLBACK, SAFE_SCENARIOS, WITHOUT_BARRIER, simulate

pytestmark = LONG

FAILOVERS = dict(zip(("plain", "terms"), SAFE_SCENARIOS[1:], strict=True))
through_failovers = pytest.mark.parametrize("scenario", FAILOVERS.values(), ids=list(FAILOVERS))
CHOICES = st.binary(min_size=600, max_size=600)
"""More choices than most simulations make."""

_BOTH_SIDES = (
    "cancel came in time",
    "cancel got TASK_FINISHED",
    "cancel got TASK_LEASED",
    "successor stored",
    "cancel got SUCCESSOR_REMOVED",
    "ack accepted before its expiry",
    "ack accepted after its expiry",
    "ack LEASE_LOST",
    "a deposed leader was refused",
    "two schedulers assumed that they lead",
    "leader deposed in the middle of a batch",
    "outcome unknown",
)
"""Sides of races that must all be reached, each at least RACES_MIN_COUNT times."""
RACES_MIN_COUNT = 3


def simulations(engine, scenario, share):
    """Run as many simulations as the profile allows, times ``share``; return their races."""
    races = Counter()

    @settings(max_examples=max(RACES_MIN_COUNT, round(settings().max_examples * share)))
    @given(CHOICES)
    def run(choices):
        races.update(simulate(engine, None, scenario, replay(choices)).races)
        races["simulations"] += 1

    run()
    return races


@pytest.mark.parametrize("scenario", SAFE_SCENARIOS, ids=["one node", *FAILOVERS])
def test_promises_hold_in_a_short_search(engine, scenario):
    """The share of the searches below that `make test` runs."""
    races = simulations(engine, scenario, 0.02 if scenario.failovers_max_count else 0.04)
    assert bool(races["failover"]) == bool(scenario.failovers_max_count)


@pytest.mark.slow
def test_promises_hold_on_one_node(engine):
    """Lost replies, broken connections, lost hints, two schedulers: nothing breaks a promise."""
    print(simulations(engine, ONE_NODE, 0.7))


@pytest.mark.slow
@through_failovers
def test_promises_hold_through_failovers(engine, scenario):
    """The store forks. Replies wait for every replica, or for a majority in the leader's term."""
    races = simulations(engine, scenario, 0.25)
    assert races["failover"] > races["simulations"] / 4


@pytest.mark.search
@through_failovers
def test_key_limits_and_results_hold_through_failovers(engine, scenario):
    races = simulations(engine, replace(scenario, key_limit=1), 0.1)
    assert races["failover"] >= RACES_MIN_COUNT


@pytest.mark.search
def test_a_store_that_lost_what_it_confirmed_is_not_served(engine):
    """All nodes come back without the end of what they had: a server notices the loss."""
    simulations(engine, ROLLBACK, 0.3)


@pytest.mark.slow
def test_both_sides_of_each_race_are_reached(engine):
    """A race of which only one side is ever run proves nothing."""
    races = Counter()
    for seed in seeds(250):
        races.update(simulate(engine, None, ONE_NODE, Random(seed).randrange).races)
    for side in sorted(races):
        print(f"{races[side]:>6}  {side}")
    assert {side: races[side] for side in _BOTH_SIDES if races[side] < RACES_MIN_COUNT} == {}


@pytest.mark.slow
@pytest.mark.parametrize("promise", ["G2", "G3", "G4"])
def test_without_the_barrier_the_promise_breaks(engine, promise):
    """A lost enqueue (G2), a double promotion (G3), a delivery after a cancel (G4): the fork that
    makes them is really there, and the judge sees it."""
    found = find_by_simulations(
        engine, None, WITHOUT_BARRIER, 2_000, shrink=False, wanted=(promise,)
    )
    assert found is not None, f"no simulation broke {promise} without the barrier"
    print(found.report)


@pytest.mark.slow
def test_with_terms_a_reply_that_waits_for_no_replica_breaks_g2(engine, monkeypatch):
    """The guards keep only what a majority has."""
    monkeypatch.setattr(TermSender, "_needed_count", lambda _: 0)
    assert find_by_simulations(engine, None, FAILOVERS["terms"], 200, shrink=False, wanted=("G2",))


_TRACES = """
import logging
from random import Random
from chaos.simulation.store.engine import started_engine
from tests.stateful.simulate import SAFE_SCENARIOS, simulate
logging.disable()
with started_engine() as engine:
    for seed, scenario in enumerate(2 * SAFE_SCENARIOS):
        print(simulate(engine, None, scenario, Random(seed).randrange).trace)
"""


@pytest.mark.slow
def test_same_choices_same_trace():
    """Two processes whose sets and dicts are ordered differently run the same simulations."""
    traces = []
    for hash_seed in ("1", "4242"):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        done = subprocess.run(
            [sys.executable, "-c", _TRACES],
            env=environment,
            cwd=Path(__file__).parents[2],
            capture_output=True,
            text=True,
            check=True,
        )
        traces.append(done.stdout.splitlines())
    assert traces[0] == traces[1]
    assert len(set(traces[0])) == 6, "different choices must give different traces"


def test_a_simulation_is_replayed_and_shortened(engine):
    """The choices determine the simulation: they replay it, and can be shortened."""
    found = shorten([3, 0, 7, 1, 5], lambda choices: 7 in choices)
    assert found == [7]
    traces = {
        simulate(engine, None, ONE_NODE, replay([5, 3, 2, 7, 1, 0, 4])).trace for _ in range(2)
    }
    assert len(traces) == 1
