"""What the durability matrix plays and concludes; a real one is `make durability-matrix`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from rich.console import Console

from chaos.cli.app import main
from chaos.cli.matrix import exit_code
from chaos.clusters import ClusterError, NodeKind, StoreNode
from chaos.faults import DidNotHappenError, FaultContext, Mode, disks, kind
from chaos.faults.model import QUORUM
from chaos.measure.matrix import run
from chaos.measure.matrix.columns import COLUMNS, TERMS, Column
from chaos.measure.matrix.rows import ROWS, row
from chaos.measure.matrix.run import MatrixPlan, measure_matrix
from chaos.measure.matrix.step import StepResult
from chaos.measure.matrix.table import cells, markdown, read_cells, write_cells
from ddq import __version__
from tools.repo import ROOT

MATRIX = ROOT / "docs" / "durability-matrix.json"


def step(
    name: str = "pause", mode: str = "all", number: int = 0, *, rule: bool = True, **more: object
) -> StepResult:
    seen: dict[str, object] = {"happened": True, "acked": 100, "outage_s": 1.0, **more}
    return StepResult(name, mode, rule, number, 2, **seen)  # type: ignore[arg-type]


def test_pauses_and_cuts_go_evenly_from_one_to_three_times_down_after() -> None:
    for name in ("pause", "pause-blind", "cut", "cut-blind"):
        holds = [row(name).schedule(n, 5, 1_000).tracks[0][0].hold_ms for n in range(5)]
        assert holds == [1_000, 1_500, 2_000, 2_500, 3_000]
    # Those who are blind stay so until the old master has stepped down.
    assert row("pause-blind").schedule(4, 5, 2_000).tracks[1][0].hold_ms == 14_000


def test_quorum_and_all_cover_every_row_but_a_disk_lost_without_ddq_node() -> None:
    assert {each.name for each in ROWS if not each.claimed >= QUORUM} == {"empty-disk-unguarded"}
    with pytest.raises(ValueError, match="no row is called 'x'"):
        row("x")


def test_a_cell_counts_the_steps_that_happened_or_lost_something() -> None:
    found = cells(
        [
            step(number=0, outage_s=2.0, back_s=0.5),
            step(number=1, lost=7, outage_s=5.0, back_s=1.5),
            step(number=0, happened=False),
            step(number=1, happened=False, problem="the cluster did not start"),
            step(mode="quorum", rule=False, lost=3),
            step("empty-disk-unguarded", lost=9),
        ]
    )
    pause, control, unguarded = found
    assert (pause.steps, pause.acked, pause.lost, pause.lossy_steps) == (2, 200, 7, 1)
    assert (pause.outage_p50_s, pause.outage_max_s, pause.back_p95_s) == (2.0, 5.0, 1.5)
    assert (pause.did_not_happen, pause.failed, pause.broken) == (1, 1, True)
    assert not control.broken
    assert not unguarded.broken
    text = markdown(found, "make durability-matrix")
    assert f"**lost 7 of 200 in 1 of 2 steps**; 2.0 s, 5.0 s; back 1.5 s; {__version__} |" in text
    assert "| lost 3 of 100 in 1 of 1 steps; 1.0 s, 1.0 s; " in text


def test_a_claim_that_is_lost_is_invalid_and_a_control_that_loses_nothing_proves_nothing() -> None:
    control, blind = step(mode="quorum", rule=False, lost=3), step(mode="quorum", rule=False)
    assert exit_code(cells([step(), control])) == 0
    assert exit_code(cells([step(lost=1), control])) == 1
    assert exit_code(cells([step(), blind])) == 2
    assert exit_code(cells([step(happened=False)])) == 2
    assert exit_code(cells([step(happened=False, problem="no cluster")])) == 3


QUIET = Console(quiet=True)


class FakeDeployments:
    """Stands for the deployments of a matrix, and for the steps on them.

    Attributes:
        asked: row and number of each step that was run.
        outcomes: fields of the result of such a step, once.
    """

    def __init__(self) -> None:
        self.asked: list[tuple[str, int]] = []
        self.outcomes: dict[tuple[str, int], dict[str, Any]] = {}
        self.started_count = self.open_count = self.most_open_count = 0
        self.fail_to_end = False
        self.plans: list[Any] = []

    @asynccontextmanager
    async def open(self, plan: Any, *_: object) -> AsyncIterator[object]:
        self.plans.append(plan)
        self.started_count += 1
        self.open_count += 1
        self.most_open_count = max(self.most_open_count, self.open_count)
        deployment = mock.Mock()
        deployment.system.connect.return_value = nullcontext()
        yield deployment
        self.open_count -= 1
        if self.fail_to_end:
            raise ClusterError("a node did not end")

    async def run_step(self, _plan: MatrixPlan, job: Any, *_: object) -> StepResult:
        key = job.row.name, job.number
        self.asked.append(key)
        await asyncio.sleep(0)
        return run._named(step(**self.outcomes.pop(key, {})), job)


@pytest.fixture
def deployments(monkeypatch: pytest.MonkeyPatch) -> FakeDeployments:
    fake = FakeDeployments()
    monkeypatch.setattr(run, "open_deployment", fake.open)
    monkeypatch.setattr(run, "_run_step", fake.run_step)
    return fake


@pytest.fixture
def plan(tmp_path: Path) -> MatrixPlan:
    rows = [row("pause"), row("cut"), row("kill")]
    return MatrixPlan(rows, [Column(Mode.ALL)], tmp_path, "make durability-matrix", 2)


def test_every_claimed_cell_has_twenty_steps_by_default(plan: MatrixPlan) -> None:
    whole = replace(plan, steps=0)
    assert {whole.of(each, c) for each in ROWS for c in COLUMNS if each.is_claimed_by(c)} == {20}
    assert whole.of(row("kill"), Column(Mode.FAST)) == 3


async def test_a_matrix_continues_with_the_steps_that_failed_or_did_not_happen(
    plan: MatrixPlan, deployments: FakeDeployments
) -> None:
    deployments.outcomes = {("cut", 0): {"problem": "it failed"}, ("kill", 0): {"happened": False}}
    await measure_matrix(plan, QUIET)
    assert deployments.asked == [(each.name, n) for each in plan.rows for n in (0, 1)]
    # One for each cell, and a new one after the failure.
    assert deployments.started_count == 4
    deployments.asked.clear()
    await measure_matrix(plan, QUIET)
    assert deployments.asked == [("cut", 0), ("kill", 0)]
    assert "| pause: " in (plan.folder / "matrix.md").read_text()


async def test_a_loss_counts_also_if_a_fault_of_its_step_was_not_verified(
    plan: MatrixPlan, deployments: FakeDeployments
) -> None:
    deployments.outcomes = {("kill", 0): {"happened": False, "lost": 3}}
    assert exit_code(await measure_matrix(plan, QUIET)) == 1
    assert exit_code(await measure_matrix(plan, QUIET)) == 1


async def test_as_many_cells_as_jobs_are_measured_at_a_time(
    plan: MatrixPlan, deployments: FakeDeployments
) -> None:
    found = await measure_matrix(replace(plan, jobs=2), QUIET)
    assert deployments.most_open_count == 2
    assert [cell.steps for cell in found] == [2, 2, 2]


async def test_a_deployment_that_does_not_end_costs_no_step(
    plan: MatrixPlan, deployments: FakeDeployments
) -> None:
    deployments.fail_to_end = True
    found = await measure_matrix(plan, QUIET)
    assert [(cell.steps, cell.failed) for cell in found] == [(2, 1)] * 3


def test_a_cold_start_varies_the_first_two_boots_and_keeps_the_current_replica_late() -> None:
    steps = [row("cold-start").schedule(n, 5, 1_000).tracks[0][0] for n in range(5)]
    assert [(each.strength["order"], each.strength["gap_ms"]) for each in steps] == [
        ("master,stale,current", 3_000), ("master,stale,current", 1_500),
        ("master,stale,current", 0),
        ("stale,master,current", 1_500), ("stale,master,current", 3_000),
    ]  # fmt: skip
    assert {each.hold_ms for each in steps} == {30_000}


def test_a_row_that_was_measured_in_one_mode_says_so_for_the_others() -> None:
    text = markdown(cells([step(mode="fast"), step(), step("kill")]), "make")
    (line,) = (line for line in text.splitlines() if line.startswith("| kill: "))
    assert line.endswith(
        f"| **kept (100 in 1 steps)**; 1.0 s, 1.0 s; {__version__} | not measured |"
    )
    assert "silent-host" not in text


def test_an_update_replaces_only_the_cells_that_were_asked_for_and_measured(
    tmp_path: Path, deployments: FakeDeployments
) -> None:
    saved, folder = tmp_path / "saved.json", tmp_path / "run"
    old = cells([step(), step(mode="fast"), step("cut"), step("kill"), step("clock-ahead")])
    write_cells(saved, old)
    options = ["--column=all", "--steps=2", f"--folder={folder}"]
    assert main(["durability-matrix", "kill", *options]) == 0
    deployments.outcomes = {("cut", n): {"happened": False} for n in (0, 1)}
    rows = ["silent-host", "pause", "cut"]
    assert main(["durability-matrix", *rows, *options, f"--update={saved}"]) == 2
    assert [(cell.row, cell.mode, cell.steps) for cell in read_cells(saved)] == [
        ("pause", "all", 2), ("pause", "fast", 1), ("cut", "all", 1), ("kill", "all", 1),
        ("silent-host", "all", 2), ("clock-ahead", "all", 1),
    ]  # fmt: skip


@pytest.mark.parametrize("text", [None, "| fault |", '{"row": "pause"}'])
def test_a_file_that_cannot_be_updated_is_rejected_before_any_step(
    tmp_path: Path,
    deployments: FakeDeployments,
    capsys: pytest.CaptureFixture[str],
    text: str | None,
) -> None:
    saved = tmp_path / "saved.json"
    if text is not None:
        saved.write_text(text)
    assert main(["durability-matrix", "kill", f"--folder={tmp_path}", f"--update={saved}"]) == 3
    assert f"cannot read {saved} as a durability matrix" in capsys.readouterr().err
    assert not deployments.asked


def test_terms_cover_every_row_whose_store_can_have_them():
    uncovered = {each.name for each in ROWS if not each.is_claimed_by(TERMS)}
    assert uncovered == {"empty-disk-unguarded", "cluster-cut"}


def test_only_the_column_for_terms_starts_a_store_with_terms(tmp_path, deployments):
    main(["durability-matrix", "kill", "--steps=1", f"--folder={tmp_path}"])
    expected = [True, False, False, False]
    assert [each.has_terms for each in deployments.plans] == expected
    assert [cell.terms for cell in read_cells(tmp_path / "matrix.json")] == expected


def test_a_row_whose_store_cannot_have_terms_is_not_measured_with_them(
    tmp_path, deployments, capsys
):
    command = ["durability-matrix", "cluster-cut", "--steps=1", f"--folder={tmp_path}"]
    assert main([*command, "--column=terms"]) == 3
    assert "these columns: all, rule-off, fast" in capsys.readouterr().err
    assert main([*command, "--column=all"]) == 0
    assert main([*command, "kill", "--column=terms"]) == 0
    assert deployments.asked == [("cluster-cut", 0), ("kill", 0)]
    assert "node-timeouts | no terms | **kept" in (tmp_path / "matrix.md").read_text()


def test_a_lost_or_older_disk_is_covered_only_under_ddq_node():
    for name in ("disk-image", "empty-disk", "truncated-log"):
        assert [column for column in COLUMNS if row(name).is_claimed_by(column)] == [TERMS]
    found = cells([step("disk-image", "quorum", lost=1, terms=True), step()])
    assert [cell.broken for cell in found] == [False, True]
    assert "| needs `ddq node` |" in markdown(found, "make")


async def test_a_full_disk_counts_only_if_a_write_has_failed(monkeypatch):
    monkeypatch.setattr(disks, "_SLOW_TIMEOUT_S", 0.01)
    cluster = mock.AsyncMock()
    cluster.wait_for_master.return_value = StoreNode("d1", NodeKind.DATA, "h1", "127.0.0.1", 1)
    (full,) = row("full-disk").schedule(0, 1, 1_000).steps
    fault = kind(full.kind).make(FaultContext(cluster), full.target, full.strength)
    cluster.alive = lambda _: True
    with pytest.raises(DidNotHappenError, match="no write of d1 failed"):
        await fault.inject()
    cluster.alive = lambda _: False
    assert await fault.inject() == {"node": "d1"}


def test_the_published_table_has_every_cell_and_no_broken_promise():
    published = {(cell.row, cell.column): cell for cell in read_cells(MATRIX) if cell.steps}
    assert {key: cell.claimed for key, cell in published.items()} == {
        (each.name, column): each.is_claimed_by(column)
        for each in ROWS
        for column in COLUMNS
        if each.applies_to(column)
    }
    assert not any(cell.broken for cell in published.values())
