"""The procedure of `make chaos-upgrade`, beside an application with the last release's library."""

import re
import subprocess
from dataclasses import replace
from itertools import pairwise

import pytest
from rich.console import Console

from chaos.clusters import ClusterError
from chaos.faults import Mode
from chaos.runner.procedures.procedure import ProcedurePlan, failed_lines
from chaos.runner.procedures.upgrade import UPGRADE
from chaos.runner.run import conclude, perform
from chaos.systems.ddq import previous_release
from chaos.systems.ddq.previous_release import VERSION, released, wheel
from ddq.client import TaskState
from tests.chaos.runner.test_failover import explanation
from tests.compat.application import Application
from tools.repo import ROOT

pytestmark = pytest.mark.long


async def upgrade_beside_an_application(session):
    folder = session.deployment.folder / "shop"
    folder.mkdir()
    application = Application(folder, wheel())
    try:
        await application.start(DDQ_ADDRESS=f"ipv4:{','.join(session.ddq.addresses)}")
        await UPGRADE.driver(session)
        await application.until_working()
        await application.assert_only_due_tasks_ran()
    finally:
        await application.stop()
    for task_id in application.noted("kept"):
        assert (await session.client.get_task("shop", task_id)).state is TaskState.SCHEDULED


def list_starts(log):
    """Return "old" or "new" for each start of a server, scheduler or data node."""
    marks = re.findall(r"^running (\S+)|^ddq \d|starting as ", log.read_text(), re.MULTILINE)
    # The last release names its zip before it logs the start.
    return [
        "old" if before.startswith(str(wheel())) else "new"
        for before, mark in pairwise(["", *marks])
        if not mark
    ]


@pytest.mark.timeout(900)
async def test_a_rolling_upgrade_and_the_way_back_lose_nothing_and_fail_no_request(tmp_path):
    procedure = replace(UPGRADE, driver=upgrade_beside_an_application, other_topics=("shop",))
    plan = ProcedurePlan("upgrade", 1, Mode.QUORUM, rate=40)
    problems = await perform(procedure.experiment, plan, tmp_path, Console(quiet=True))
    results = conclude(plan, tmp_path, problems).results
    assert results.verdict == "VALID", explanation(results)
    assert failed_lines(tmp_path) == []
    for name in ("ddq/api", "ddq/scheduler", "store/d"):
        for log in (tmp_path / f"{name}{n}.log" for n in (1, 2, 3)):
            assert list_starts(log) == ["old", "new", "old"], log


def test_a_shallow_clone_runs_the_last_release_after_the_advised_command(tmp_path, monkeypatch):
    clone = ["git", "clone", "--quiet", "--depth=1", "--no-checkout", ROOT.as_uri(), tmp_path]
    subprocess.run(clone, check=True)
    monkeypatch.setattr(previous_release, "_ROOT", tmp_path)
    with pytest.raises(ClusterError, match="git fetch --unshallow") as caught:
        wheel()
    subprocess.run(str(caught.value).split("`")[1].split(), cwd=tmp_path, check=True)
    said = subprocess.check_output([*released(), "--version"], text=True)
    source, _, rest = said.partition("\n")
    assert str(wheel()) in source
    assert VERSION in rest
