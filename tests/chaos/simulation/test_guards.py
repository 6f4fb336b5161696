"""The guards neither fight each other nor the Sentinels, on a store whose copies take long."""

import logging
import random

import pytest

from chaos.simulation.draw import copy_causes
from chaos.simulation.plan import Fault, Moment, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup
from tests.chaos.simulation import cuts
from tests.profiles import seeds

pytestmark = pytest.mark.long
LARGE = Setup(down_after_s=5.0, leader_lease_s=10.0, copy_s=25.0)
SHORTER = Setup(copy_s=8.0)
RESTART = Fault("kill", "replica", begin_s=0.5, hold_s=0.2)
"""The replica then needs a full copy."""


def cut(paths, hosts_count=3, **options):
    """Return a lasting cut of paths such as "02"; 0 is the leader, and 1 the copying node."""
    pairs = [f"{a}{b}" for a in range(hosts_count) for b in range(hosts_count) if a != b]
    return Fault("cut-links", pick=sum(1 << pairs.index(p) for p in paths.split()), **options)


@pytest.fixture
def storm(engine, tmp_path):
    logging.disable(logging.NOTSET)  # The timeline gets the guards' actions from their log.

    def play_storm(*faults, setup=LARGE, watch_s=3.0, seed=0):
        outcome = play(engine, Plan(seed, setup, [Round(faults, True, watch_s)]), tmp_path)
        assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))
        return [line.text for line in outcome.timeline]

    return play_storm


def count(lines, text):
    return sum(text in line for line in lines)


@pytest.mark.parametrize("cause", copy_causes(LARGE)[:2], ids=lambda fault: fault.kind)
def test_no_guard_takes_a_copying_node_from_its_leader(storm, cause):
    lines = storm(cause, cut("02 20", begin_s=cause.hold_s + 4.0))
    loaded = next(number for number, line in enumerate(lines) if "has loaded its copy" in line)
    assert count(lines[:loaded], "begins a full copy") == 1


@pytest.mark.parametrize("number", seeds(3)[:3])
def test_writes_resume_after_a_cut_during_a_copy(engine, tmp_path, number):
    outcome = play(engine, random.Random(number).choice(cuts.plans()), tmp_path)
    assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))


@pytest.mark.parametrize("seed", range(3))
def test_a_late_election_chooses_the_guards_leader(storm, seed):
    lines = storm(
        Fault("sentinel-crash", "replica", begin_s=0.2, hold_s=20.0),
        Fault("silent-host", begin_s=0.5),
        watch_s=10.0,
        seed=seed,
    )
    assert count(lines, "promotes") == 1


def test_no_guard_hands_over_to_a_node_that_the_sentinels_are_giving_up(storm):
    """That node has copied for 25 s. An election after the hand-over would cost another copy."""
    unseen = cut("10", begin_s=1.2, after=Moment.PROMOTION)
    lines = storm(copy_causes(LARGE)[1], unseen, seed=3)
    first_loaded = next(line for line in lines if "has loaded its copy" in line)
    assert first_loaded.startswith("node 10.0.0.2"), "choose a seed that copies to that node first"
    assert count(lines, "a full copy") == 3


def test_a_copy_outlasts_a_stall_of_its_receivers_disk(storm):
    lines = storm(RESTART, Fault("disk-stall", "copier", begin_s=4.0, hold_s=14.0))
    assert count(lines, "begins a full copy") == 1


@pytest.mark.parametrize("seed", range(2))
def test_a_receiver_whose_disk_hangs_holds_up_no_other_replica(storm, seed):
    hang = Fault("disk-stall", "copier", begin_s=3.0, hold_s=50.0)
    # A restart would need a new term, which cannot start without the hanging node.
    second = Fault("promote", "replica", pick=1, begin_s=6.0 + 3 * seed, hold_s=0.2)
    lines = storm(RESTART, hang, second, setup=SHORTER, seed=seed)
    assert count(lines, "holds up the other copies") == 1


def test_a_copy_whose_link_is_silently_dropped_begins_again(storm):
    lines = storm(RESTART, Fault("dropped-links", "copier", begin_s=4.0, hold_s=0.1), setup=SHORTER)
    assert count(lines, "nothing passes between") == 1


def test_a_coordinated_failover_beside_a_missing_replica_needs_no_copy(storm):
    lines = storm(Fault("kill", "replica", begin_s=0.5), Fault("failover", begin_s=8.0, hold_s=4.0))
    assert count(lines, "node 10.0.0.1 begins a full copy") == 0


def test_a_leader_of_five_that_reaches_only_one_node_is_replaced(storm):
    star = cut("02 20 03 30 04 40 24 42 34 43", 5, begin_s=0.5)
    assert count(storm(star, setup=Setup(5), watch_s=15.0), "leads term") >= 2
