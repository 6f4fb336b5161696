"""ddq recovers in time from the single faults whose handling is the most delicate."""

import logging

import pytest

from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup

pytestmark = pytest.mark.long
RUNBOOK = Setup(down_after_s=5.0, leader_lease_s=10.0)


@pytest.fixture
def single(engine, tmp_path):
    def play_single(setup, *fault, seed=0, **options):
        rounds = [Round([Fault(*fault, begin_s=0.37 * seed % 1, **options)])]
        outcome = play(engine, Plan(seed, setup, rounds), tmp_path)
        assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))
        return outcome

    return play_single


def test_a_slow_leader_is_replaced_by_a_sentinel_on_another_disk(single):
    outcome = single(Setup(down_after_s=5.0), "slow-disk", strength=0.5)
    assert outcome.failovers_count == 1
    assert not [line for line in outcome.timeline if "sentinel 10.0.0.1 begins" in line.text]


@pytest.mark.parametrize("seed", range(4))
def test_one_stall_below_down_after_deposes_no_leader(single, seed):
    assert not single(RUNBOOK, "disk-stall", strength=0.99, seed=seed).failovers_count


@pytest.mark.parametrize("hosts_count", [3, 5])
@pytest.mark.parametrize("target", ["leader", "replica"])
def test_silently_dropped_links_are_renewed(single, target, hosts_count):
    outcome = single(Setup(hosts_count, down_after_s=5.0), "dropped-links", target)
    assert outcome.virtual_s < 40, "the nodes have waited for repl-timeout"


@pytest.mark.parametrize("kind", ["kill", "silent-host", "full-disk"])
def test_tasks_are_on_time_right_after_a_long_failover(single, kind):
    assert single(RUNBOOK, kind).failovers_count == 1


@pytest.mark.parametrize("kind", ["silent-host", "partition-host"])
def test_the_guards_replace_a_lost_leader_that_the_sentinels_cannot_replace(engine, tmp_path, kind):
    """The replicas keep their links to a silent leader for a minute."""
    logging.disable(logging.NOTSET)  # The timeline gets the guards' terms from their log.
    faults = [
        Fault("sentinel-crash", "replica", hold_s=17.0),
        Fault(kind, begin_s=1.0, hold_s=16.0, number=1),
    ]
    outcome = play(engine, Plan(0, RUNBOOK, [Round(faults, is_storm=True)]), tmp_path)
    lost_s = next(line.at_s for line in outcome.timeline if "FAULT 1" in line.text)
    terms_s = [line.at_s for line in outcome.timeline if "started term" in line.text]
    waited_s = min(at_s for at_s in terms_s if at_s > lost_s) - lost_s
    assert RUNBOOK.down_after_s + 5 <= waited_s < RUNBOOK.down_after_s + 7.5
