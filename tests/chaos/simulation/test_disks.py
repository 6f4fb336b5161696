"""A power loss or an older disk image loses a task without ddq's defence, and none with it."""

from contextlib import nullcontext
from unittest import mock

import pytest

from chaos.clusters.resp import ReplyError
from chaos.mutants.disks import DISKS
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup
from chaos.simulation.store.valkey import Valkey

pytestmark = pytest.mark.long
WITH_EMPTY_DISK = 13

REVIVAL = (
    Setup(down_after_s=1.0, copy_s=0.1),
    Fault("partition-host", begin_s=0.5, hold_s=4.5),
    Fault("older-disk", "successor", begin_s=4.7, hold_s=0.1, number=1),
    Fault("partition-host", pick=1, begin_s=4.9, hold_s=6.0, number=2),
)
FRESH_COPY = (
    Setup(down_after_s=5.0, copy_s=4.0, rewrites_copy=True),
    Fault("kill", "replica", begin_s=0.5, hold_s=0.2),
    Fault("cable", pick=1, begin_s=4.5, hold_s=2.3, number=1),
    Fault("power-loss-everywhere", pick=WITH_EMPTY_DISK, begin_s=6.7, hold_s=0.5, number=2),
)


def without_waitaof():
    return mock.patch.object(Valkey, "do_waitaof", return_value=ReplyError("ERR unknown command"))


@pytest.mark.parametrize("is_defended", [True, False])
@pytest.mark.parametrize(
    ("case", "mistake"),
    [(REVIVAL, DISKS["promise-kept"][-1]), (FRESH_COPY, without_waitaof)],
    ids=["no promise at the start", "WAITAOF"],
)
def test_only_the_defence_keeps_the_tasks(engine, tmp_path, case, mistake, is_defended):
    setup, *faults = case
    with nullcontext() if is_defended else mistake():
        outcome = play(engine, Plan(0, setup, [Round(faults, is_storm=True)]), tmp_path)
    story = "\n".join(map(str, [*outcome.timeline, *outcome.findings]))
    if is_defended:
        assert not outcome.findings, story
    else:
        assert "G2" in {each.rule for each in outcome.findings}, story
