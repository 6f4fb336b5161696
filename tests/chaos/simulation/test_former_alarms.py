"""The situations in which drawn seeds have raised alarms, as explicit plans named by the seeds."""

import random

import pytest

from chaos.simulation.plan import Fault, Moment, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup

pytestmark = pytest.mark.long


def singles(seed, setup, *faults):
    return Plan(seed, setup, [Round([fault]) for fault in faults])


def storm(seed, setup, *faults):
    return Plan(seed, setup, [Round(faults, is_storm=True)])


PLANS = {
    # A killed server cannot confirm the writes of its own producer.
    "303204919": singles(0, Setup(copy_s=0.1), Fault("kill", "server")),
    # The same holds for the other server.
    "7700076": singles(0, Setup(down_after_s=1.0), Fault("kill", "server", pick=1)),
    # A round that ends before its repair has not waited for a CPU.
    "7700059": singles(0, Setup(), Fault("full-disk", "replica"), Fault("kill", "server")),
    # A Sentinel points the replica at the new leader before the term's user exists there.
    "6620420": singles(11, Setup(), Fault("one-way-cut", begin_s=0.9)),
    # The scheduler retries while the new leader still lacks a replica.
    "88142090009": singles(3, Setup(down_after_s=1.0), Fault("kill-host", begin_s=0.9)),
    # A scheduler returns from a cut, and asks for the shard before it has subscribed to hints.
    "88142090031": singles(
        5,
        Setup(durability="all", down_after_s=1.0, leader_lease_s=10.0),
        Fault("cut", "scheduler", pick=1, begin_s=0.33),
    ),
    # A failover returns to the old master while the previous failover's Sentinel still awaits a
    # replica. That Sentinel keeps its choice in the new epoch, so the guards order a failover.
    "7700003-7700020-947329695": storm(
        0,
        Setup(down_after_s=5.0, copy_s=0.1),
        Fault("pause", "replica", pick=1, hold_s=4.8),
        Fault("priorities", "replica", hold_s=0.5, number=1),
        Fault("priorities", hold_s=4.5, number=2),
        Fault("failover-plain", begin_s=0.1, hold_s=0.1, number=3),
        Fault("failover-plain", pick=1, begin_s=3.5, hold_s=0.1, number=4),
    ),
    # A coordinated failover pauses the leader, which then rejects a target that is still copying.
    "7700081": storm(
        0,
        Setup(down_after_s=5.0, copy_s=6.0),
        Fault("empty-disk", "replica", hold_s=0.1),
        Fault("priorities", "replica", begin_s=0.6, hold_s=3.2, number=1),
        Fault("failover", begin_s=3.5, hold_s=0.1, number=2),
    ),
    # A Sentinel's late report on the former master counts as a report that the new master is down.
    "303204933": singles(
        3,
        Setup(down_after_s=1.0, copy_s=0.1),
        Fault("slow-disk", strength=0.94, begin_s=0.11),
        Fault("cable", pick=1, number=1),
    ),
    # The leader dies before it gets a Sentinel's FAILOVER, and that Sentinel awaits the promotion.
    "100517": storm(
        100517,
        Setup(down_after_s=1.0, copy_s=3.0, runs_worker=True),
        Fault("failover-plain", pick=1402409996, begin_s=0.666, hold_s=1.594),
        Fault("failover-lagging", "replica", 1057213221, 0.27, 2.76, 2.262, number=1),
        Fault("cable", pick=1784407877, begin_s=6.002, hold_s=1.622, number=2),
        Fault("failover", pick=2706430103, begin_s=6.022, hold_s=1.552, number=3),
        Fault("kill", begin_s=7.023, hold_s=1.551, number=4),
    ),
    # A new leader is cut off with the only Sentinel that names it, so no election replaces it.
    "100989": storm(
        100989,
        Setup(down_after_s=5.0, leader_lease_s=10.0, copy_s=0.1),
        Fault("failover", pick=1903410677, begin_s=0.554, hold_s=1.351),
        Fault("cut", begin_s=2.905, hold_s=6.535, number=1),
    ),
    # A paused server notices a dropped connection only after its next request.
    "101202": storm(
        101202,
        Setup(down_after_s=1.0, copy_s=0.1, shares_disk=False),
        Fault("dropped-links", "server", pick=1, begin_s=2.779, hold_s=1.33),
        Fault("pause", "server", pick=1, begin_s=2.779, hold_s=5.244, number=1),
    ),
    # A scheduler takes the shard on a master that is cut off, and the failover undoes that.
    "120133": storm(
        120133,
        Setup(down_after_s=5.0, leader_lease_s=10.0, copy_s=0.1),
        Fault("cut", begin_s=9.41, hold_s=7.143),
    ),
    # The leader is cut off while one Sentinel names another node, so no election replaces it.
    "200007": storm(
        200007,
        Setup(down_after_s=1.0, leader_lease_s=1.0),
        Fault("failover-plain", pick=2113624936, begin_s=0.786, hold_s=1.321),
        Fault("failover-plain", pick=2113624936, begin_s=3.312, hold_s=1.678, number=1),
        Fault("cut", "successor", pick=2113624936, begin_s=4.89, hold_s=2.879, number=2),
        Fault("failover-plain", pick=1427667848, begin_s=5.04, hold_s=1.871, number=3),
        Fault("cut", pick=2113624936, begin_s=7.911, hold_s=2.937, number=4),
    ),
    # A firewall drops the connection of a copy, behind which the other replica waits for its own.
    "405019": storm(
        1,
        Setup(down_after_s=1.0, copy_s=12.0),
        Fault("kill", "replica", begin_s=0.3, hold_s=0.2),
        Fault("promote", "replica", pick=1, begin_s=3.4, hold_s=0.2, number=1),
        Fault("dropped-links", "copier", begin_s=5.6, hold_s=0.2, number=2),
    ),
    # The leader runs, and still lists the silent host for which the store waits.
    "7110502000244": storm(
        7110502000244,
        Setup(down_after_s=1.0, leader_lease_s=1.0, shards_count=2),
        Fault("kill-host", begin_s=0.844),
        Fault("silent-host", "replica", pick=2801139985, begin_s=4.498, number=1),
    ),
    # The leader's clock is wrong only while no write is confirmed, so no reply shows the error.
    "8160101000028": storm(
        8160101000028,
        Setup(down_after_s=1.0, leader_lease_s=1.0, copy_s=0.5, shares_disk=True, runs_worker=True),
        Fault("cut", pick=1447553393, begin_s=0.871079, hold_s=2.952787, number=1),
        Fault(
            "pause", pick=1447553393, begin_s=0.871079, hold_s=3.242949, number=2, after=Moment.COPY
        ),
        Fault("cable", pick=1447553393, begin_s=4.803866, hold_s=1.844902, number=3),
        Fault("failover", pick=1447553393, begin_s=4.823866, hold_s=1.924902, number=4),
        Fault("cut", pick=1447553393, begin_s=6.798768, hold_s=2.788581, number=5),
        Fault("clock-jump", strength=0.3, begin_s=6.798768, hold_s=2.731871, number=6),
    ),
}


@pytest.mark.parametrize("name", PLANS)
def test_the_plan_has_no_findings(engine, tmp_path, name):
    outcome = play(engine, PLANS[name], tmp_path)
    assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))


def test_a_fault_of_the_active_scheduler_hits_the_scheduler_that_leads(engine, tmp_path_factory):
    """Both picks must hit the same scheduler, since only one leads the topic's only shard."""
    victims = set()
    for pick in range(2):
        fault = Fault("kill", "active-scheduler", pick, begin_s=2.0, hold_s=0.1)
        plan = storm(120133, Setup(leader_lease_s=10.0), fault)
        timeline = play(engine, plan, tmp_path_factory.mktemp("run")).timeline
        victims |= {line.text for line in timeline if "active-scheduler" in line.text}
    assert len(victims) == 1


@pytest.mark.parametrize("seed", range(12))
def test_a_paused_server_does_not_wait_anew_for_a_stuck_sentinel(engine, tmp_path, seed):
    """As in 8150202000112, the Sentinel of a coordinated failover never sees its promotion."""
    between = random.Random(seed).uniform
    pauses = [
        Fault("pause", "server", pick=pick, begin_s=0.79, hold_s=between(2.5, 4), number=2 + pick)
        for pick in ([0], [1], [0, 1])[seed % 3]
    ]
    plan = storm(
        seed,
        Setup(down_after_s=1.0, leader_lease_s=1.0, copy_s=3.0, shares_disk=True, runs_worker=True),
        Fault("failover", pick=2495144496, begin_s=0.79, hold_s=2.0),
        *pauses,
        Fault("cut", "replica", pick=0, begin_s=between(2.1, 2.6), hold_s=4.0, number=1),
    )
    outcome = play(engine, plan, tmp_path)
    assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))
