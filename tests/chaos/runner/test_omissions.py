"""A campaign's last line names a fault as not tested only if no run has injected it."""

import io
import random

import pytest
from rich.console import Console

from chaos.cli.runs import default_plans
from chaos.faults import Mode, kind
from chaos.history.notes import FaultNote, LeftOutNote
from chaos.history.synthetic import write_run
from chaos.plan import preflight
from chaos.plan.generator import playable
from chaos.plan.plan import RunPlan, save_plan
from chaos.plan.shrink import faults
from chaos.runner.campaign import run_all
from tests.chaos.checker.test_promises import once


def full_set(seed, *, quick_cluster=False):
    template = RunPlan("exploratory", seed, Mode.QUORUM, cluster="docker")
    plans = default_plans(template, None, Console(file=io.StringIO()), quick_cluster=quick_cluster)
    return [playable(plan) for plan in plans if plan.scenario == "exploratory"]


@pytest.fixture
def not_tested(monkeypatch, tmp_path):
    """Play synthetic runs in which these steps take effect, and return the last line's names."""

    def play(plans, takes_effect):
        def perform(plan, folder, _console, **_):
            history = once()
            for what in preflight.left_out(plan):
                history.note("harness", "left_out", LeftOutNote(what))
            for step in faults(plan.schedules):
                if not takes_effect(step):
                    history.note("harness", "left_out", LeftOutNote(f"{name_of(step)} (why)"))
                for phase in ("inject", "heal"):
                    note = FaultNote(step.kind, step.target, phase, takes_effect(step))
                    history.note("nemesis", "fault", note)
            save_plan(write_run(folder, history).schedule, plan, {}, list(plan.schedules))
            return []

        monkeypatch.setattr("chaos.runner.campaign._perform", perform)
        console = Console(file=io.StringIO())
        run_all(plans, console, runs=tmp_path)
        names = console.file.getvalue().splitlines()[-1].partition("; not tested: ")[2]
        return set(filter(None, names.split(", ")))

    return play


def name_of(step):
    return f"{step.kind} {step.target}"


def test_the_full_set_in_containers_lacks_only_power_faults(not_tested):
    assert not_tested(full_set(5), lambda _: True) == {"power faults"}


@pytest.mark.parametrize("seed", range(8))
def test_the_last_line_names_what_no_run_has_injected(not_tested, seed):
    rng = random.Random(seed)
    plans = rng.sample(full_set(seed), rng.randint(1, 4))
    steps = [step for plan in plans for step in faults(plan.schedules)]
    effective = rng.sample(steps, rng.randint(0, len(steps)))
    expected = {name_of(step) for step in steps} - {name_of(step) for step in effective}
    of_store = [step for step in effective if not step.target.startswith(("api", "sched", "work"))]
    rows = {f"the store's {kind(step.kind).row.name.lower()} faults" for step in of_store}
    expected |= {what.split(" (")[0] for plan in plans for what in preflight.left_out(plan)} - rows
    assert not_tested(plans, effective.__contains__) == expected


@pytest.mark.parametrize("quick_cluster", [False, True])
def test_no_generated_run_counts_as_testing_what_it_leaves_out(quick_cluster):
    for plan in (
        plan for seed in range(12) for plan in full_set(seed, quick_cluster=quick_cluster)
    ):
        pairs = [(step.kind, step.target) for step in faults(plan.schedules)]
        left = {what.split(" (")[0] for what in preflight.left_out(plan)}
        assert left.isdisjoint(preflight.tested_by(plan, pairs)), plan.name
