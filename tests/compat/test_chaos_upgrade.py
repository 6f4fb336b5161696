"""Processes of earlier releases, upgraded one after the other under traffic."""

from __future__ import annotations

from pathlib import Path

import pytest
from rich.console import Console

from chaos.faults import Mode
from chaos.runner.procedures.procedure import ProcedurePlan, failed_lines
from chaos.runner.procedures.upgrade import UPGRADES
from chaos.runner.run import conclude, perform
from chaos.systems.ddq.previous_release import wheel
from tests.chaos.runner.test_failover import explanation
from tests.compat.previous import by_age


@pytest.mark.timeout(400)
@pytest.mark.parametrize("release", [by_age(each) for each in UPGRADES])
async def test_a_rolling_upgrade_loses_nothing_and_fails_no_request(tmp_path: Path, release):
    plan = ProcedurePlan("upgrade", 1, Mode.QUORUM, rate=40).with_terms(False)
    problems = await perform(UPGRADES[release].experiment, plan, tmp_path, Console(quiet=True))
    results = conclude(plan, tmp_path, problems).results
    assert results.verdict == "VALID", explanation(results)
    assert failed_lines(tmp_path) == []
    for name in ("api1", "scheduler1"):
        first, *later = (tmp_path / "ddq" / f"{name}.log").read_text().splitlines()
        assert str(wheel(release)) in first
        assert sum(line.startswith("ddq ") for line in later) == 2
        assert not any(line.startswith("running ") for line in later)
