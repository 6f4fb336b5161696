"""The terminal shows each round of a storm."""

import re

import pytest
from rich.console import Console

from chaos.checker.judge import judge
from chaos.history.synthetic import write_run
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.scenario import DEFAULT_MODE
from chaos.runner.campaign import run_one
from tests.chaos.report.test_report import with_a_fault_left_in_place

ROUNDS = [
    {
        "round": number,
        "lasting_fault": "a disk stays full",
        "target": "d2",
        "began_ns": (2 * number - 2) * 10**9,
        "healed_ns": (2 * number - 1) * 10**9,
        "ended_ns": 2 * number * 10**9,
        "writes_s": writes_s,
        "delivery_s": delivery_s,
        "limit_s": 9.0,
        "postponed": postponed,
        "outcome": outcome,
    }
    for number, writes_s, delivery_s, postponed, outcome in [
        (1, 0.0, 0.5, [{"reason": "TILT", "seconds": 0.02}], "recovered"),
        (2, 0.7, None, [], "late"),
        (3, None, None, [], "not judged"),
    ]
]


@pytest.mark.parametrize("verbose", [False, True])
def test_a_run_prints_each_round_once(tmp_path, monkeypatch, capsys, verbose):
    judgement = judge(write_run(tmp_path, with_a_fault_left_in_place()))
    judgement.results.rounds = ROUNDS
    monkeypatch.setattr("chaos.runner.campaign._perform", lambda *_, **__: [])
    monkeypatch.setattr("chaos.runner.campaign.conclude", lambda *_: judgement)
    run_one(RunPlan("master-killed", 1, DEFAULT_MODE), Console(), tmp_path, verbose=verbose)
    rest = "limit 9.0 s; lasting fault: a disk stays full (d2)"
    assert re.findall(r"round \d.*", capsys.readouterr().out) == [
        f"round 1 recovered: writes no stall, delivery 0.5 s, {rest}; postponed by <0.1 s (TILT)",
        f"round 2 late: writes 0.7 s, delivery never, {rest}",
        f"round 3 not judged: writes -, delivery -, {rest}",
    ]
