"""Servers find the next leader after the Sentinels have promoted a node with an empty disk."""

import random

import pytest

from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup

pytestmark = pytest.mark.long


def draw(seed):
    """While the empty node copies, both other nodes are away. A server may start meanwhile."""
    pick = random.Random(seed)
    between = pick.uniform
    setup = Setup(down_after_s=2.0, copy_s=between(3, 6), leader_lease_s=1.0)
    leader_fault = pick.choice(["kill", "kill-host", "pause"])
    faults = [
        Fault("empty-disk", "replica", hold_s=0.1),
        Fault("pause", "successor", begin_s=between(0.8, 1.2), hold_s=between(5.5, 7), number=1),
        Fault(leader_fault, begin_s=between(1.3, 2.5), hold_s=between(3.5, 5), number=2),
    ]
    if seed % 2:
        restart = {"begin_s": between(3, 4), "hold_s": between(1.5, 2.5), "number": 3}
        faults.append(Fault("kill", "server", pick=pick.randrange(2), **restart))
    return Plan(seed, setup, [Round(faults, is_storm=True)])


@pytest.mark.parametrize("seed", range(20))
def test_writes_resume_in_time(engine, tmp_path, seed):
    outcome = play(engine, draw(seed), tmp_path)
    assert not outcome.findings, "\n".join(map(str, [*outcome.timeline, *outcome.findings]))
