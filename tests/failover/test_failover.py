"""Three APIs and three schedulers on Sentinel, while everything else dies or hangs."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.faults import Mode
from chaos.plan.plan import RunPlan
from tests.chaos.runner.test_failover import ALWAYS, explanation, judged

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("mode", [Mode.FAST, Mode.QUORUM, Mode.ALL])
async def test_the_master_is_killed_five_times(mode: Mode, tmp_path: Path) -> None:
    results = await judged(RunPlan("failover", 5, mode, rate=80), tmp_path)
    explained = explanation(results)
    assert results.failovers >= 5, explained
    if mode is Mode.FAST:
        kept = {promise.id for promise in results.promises if promise.verdict == "VALID"}
        assert kept >= ALWAYS, explained
    else:
        assert results.verdict == "VALID", explained


@pytest.mark.parametrize(
    "scenario",
    [
        "master-paused", "replica-lost", "sentinel-lost", "api-killed", "scheduler-leader-stopped",
        "scheduler-leader-killed", "everything",
    ],
)  # fmt: skip
async def test_whatever_else_dies_or_hangs(scenario: str, tmp_path: Path) -> None:
    results = await judged(RunPlan(scenario, 6, Mode.QUORUM, rate=80), tmp_path)
    assert results.verdict == "VALID", explanation(results)
