"""What a seed turns on, and what the default scenarios cover."""

import importlib
import pkgutil
from dataclasses import replace
from unittest import mock

import pytest

from chaos import workloads
from chaos.clusters import NotAvailableError
from chaos.faults import Mode
from chaos.plan.features import FEATURES, REQUEST_AGE_MS, SLOW_COPIES
from chaos.plan.generator import complete
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.scenarios.catalogue import CORE, scenario
from chaos.plan.variants import with_variant
from chaos.runner.application import application_topics

PLAN = RunPlan("master-killed", 1, Mode.QUORUM)


def test_seeds_turn_each_feature_on_and_off_and_keep_a_default_topic():
    plans = [with_variant(replace(PLAN, seed=seed)) for seed in range(20)]
    for feature in FEATURES:
        assert {feature in plan.variant for plan in plans} == {True, False}
    assert all(application_topics(plan)["application"] is None for plan in plans)
    assert plans[1] == with_variant(PLAN)


def test_a_replay_has_the_variant_of_its_run(tmp_path):
    plan = with_variant(PLAN, "tls,limits")
    save_plan(tmp_path / "plan", plan, {}, [])
    assert read_plan(tmp_path / "plan").variant == ("tls", "limits")
    assert "--variant tls,limits" in plan.command
    assert with_variant(plan, "plain") == PLAN


@pytest.mark.parametrize(("asked", "words"), [("ssl", "no 'ssl'"), ("processes", "parent")])
def test_a_variant_that_cannot_be_tested_is_rejected(asked, words):
    with pytest.raises(NotAvailableError, match=words):
        with_variant(replace(PLAN, scenario="scheduler-leader-stopped"), asked)


def test_only_long_timeouts_waits_longer_than_short_retention_allows():
    too_long = {
        module.name
        for module in pkgutil.iter_modules(workloads.__path__)
        for name, value in vars(importlib.import_module(f"chaos.workloads.{module.name}")).items()
        if name.endswith(("TIMEOUT_S", "TIMEOUTS_S"))
        and max(value if isinstance(value, tuple) else [value]) * 1_000 > REQUEST_AGE_MS
    }
    assert too_long == {"long_timeouts"}


def steps(name, down_after_ms=2_000):
    schedule = scenario(name).schedule(1, down_after_ms, Mode.QUORUM, lambda *_: True)
    return [step for track in schedule.tracks for step in track]


def test_default_scenarios_cut_off_schedulers_and_race_cancels_with_a_failover():
    played = {(s.kind, s.target, scenario(name).workload) for name in CORE for s in steps(name)}
    assert ("cut", "scheduler-store") in {each[:2] for each in played}
    assert ("kill", "master", "cancel-race") in played


@pytest.mark.parametrize("backend", ["docker", "process"])
def test_a_scenario_with_a_cluster_keeps_its_backend(backend):
    plan = replace(PLAN, scenario="retries-under-resets", cluster=backend)
    assert with_variant(plan).cluster == backend


def test_a_quarter_of_the_storms_and_no_other_run_draws_slow_copies():
    storm = complete(RunPlan("storm", 1, Mode.QUORUM, cluster="docker"))
    storm = replace(storm, schedules=(storm.schedules[0].only(lambda step: step.round == 1),))

    def count(plan):
        return sum(SLOW_COPIES in with_variant(replace(plan, seed=n)).variant for n in range(200))

    assert 40 <= count(storm) <= 60
    assert count(PLAN) == count(replace(storm, mutation="any")) == 0


def test_slow_copies_shift_no_other_draw_and_are_replayed(tmp_path):
    storm = RunPlan("storm", 4, Mode.QUORUM, cluster="docker")
    slow = complete(storm)
    with mock.patch("chaos.plan.variants.SLOW_COPIES_SHARE", 0):
        fast = complete(storm)
    assert fast.variant == ("large-payloads", "short-retention")
    assert slow == replace(fast, variant=(*fast.variant, SLOW_COPIES))
    save_plan(tmp_path / "plan", slow, {}, [])
    assert read_plan(tmp_path / "plan").variant == slow.variant
    assert complete(storm, variant=",".join(slow.variant)) == slow
