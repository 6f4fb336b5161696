"""Each rule of the outbox's checker finds a planted fault, and accepts what the outbox may do."""

import msgspec
import pytest
from msgspec.structs import replace

from chaos.checker.verdict import Verdict
from chaos.cli.app import main
from chaos.outbox.checker import MIN_COUNT, Violation, check
from chaos.outbox.evidence import EVIDENCE_FILE, FAR_MS, Evidence, Fault, HandlerRun, Request
from tools import nightly


def ran(name, incarnation=1, attempt=1, at_ms=1_000, is_visible=True):
    return HandlerRun(name, incarnation, attempt, at_ms, is_visible)


def correct_run(accounts=MIN_COUNT):
    run = Evidence(held={}, faults=[*Fault])
    for n in range(accounts):
        for name, transaction, kind, task_id, key, delay_ms in [
            ("mail", 1, "enqueue", "mail", "other", 1_000),
            ("by-key", 2, "enqueue", "keyed", "key", FAR_MS),
            ("cancel-key", 3, "cancel by key", "none", "key", 0),
            ("by-id", 4, "debounce", "timer", "key", FAR_MS),
            ("cancel", 5, "cancel", "timer", "key", 0),
            ("dropped", 6, "debounce", "timer", "key", 0),
            ("old", 6, "debounce", "timer", "key", FAR_MS),
            ("raced", 7, "debounce", "timer", "key", 0),
            ("last", 8, "debounce", "timer", "key", FAR_MS),
            ("undone", 9, "debounce", "timer", "key", 0),
        ]:
            names = f"{name}{n}", f"{transaction}/{n}"
            run.requests.append(Request(*names, kind, f"{task_id}{n}", f"{key}{n}", 0, delay_ms))
        run.runs.append(ran(f"mail{n}"))
        run.held[f"last{n}"] = 5
    run.committed = [each.name for each in run.requests if "undone" not in each.name]
    return run


def with_run(*args, **kwargs):
    return lambda run: run.runs.append(ran(*args, **kwargs))


def with_timer(name):
    return lambda run: run.held.update({name: 2})


PLANTED = [
    (Violation.LOST, lambda run: run.runs.pop()),
    (Violation.LOST, lambda run: run.held.pop("last0")),
    (Violation.ROLLED_BACK, with_run("undone0")),
    (Violation.ROLLED_BACK, with_timer("undone0")),
    (Violation.INVISIBLE, with_run("mail0", is_visible=False)),
    (Violation.EARLY, with_run("mail0", at_ms=990)),
    (Violation.TWICE, with_run("mail0", incarnation=2)),
    (Violation.TWICE, with_timer("mail0")),
    (Violation.STALE, with_timer("old0")),
    (Violation.STALE, with_run("raced0", incarnation=6)),
    (Violation.STALE, with_run("dropped0")),
    (Violation.NOT_CANCELLED, with_timer("by-id0")),
    (Violation.NOT_CANCELLED, with_timer("by-key0")),
    (Violation.LEFT, lambda run: run.outbox.append("7 rejected enqueue mail0")),
    (Violation.CRASHED, lambda run: run.crashes.append("api1 exited with status 1")),
]


@pytest.mark.parametrize(("kind", "plant"), PLANTED)
def test_a_planted_fault_breaks_exactly_its_rule(kind, plant):
    plant(run := correct_run())
    assert [each.promise for each in check(run).anomalies] == [kind]


def test_every_rule_has_a_planted_fault():
    assert {kind for kind, _ in PLANTED} == set(Violation)


@pytest.mark.parametrize("change", [with_run("mail0", attempt=2), with_run("raced0")])
def test_a_redelivery_and_a_start_before_the_next_debounce_are_valid(change):
    change(run := correct_run())
    assert check(run).verdict is Verdict.VALID


@pytest.mark.parametrize(
    "run",
    [
        *(replace(correct_run(), faults=[*set(Fault) - {missing}]) for missing in Fault),
        replace(correct_run(), held=None),
        replace(correct_run(), problems=["worker1 exited by itself"]),
        correct_run(MIN_COUNT - 1),
    ],
)
def test_a_run_that_proves_too_little_is_unknown(run):
    assert check(run).verdict is Verdict.UNKNOWN


@pytest.mark.parametrize(
    ("changes", "status"), [({}, 0), ({"held": {}}, 1), ({"faults": []}, 2), ({"runs": 7}, 3)]
)
def test_a_saved_run_has_its_exit_status_and_only_a_loss_passes_the_nightly_control(
    changes, status, tmp_path, capsys
):
    (tmp_path / EVIDENCE_FILE).write_bytes(msgspec.json.encode(replace(correct_run(), **changes)))
    assert main(["check", str(tmp_path)]) == status
    (control,) = nightly.JOBS["outbox-control"][1](nightly.Budget(1, 7, "", tmp_path))
    step = nightly.Step(("echo", capsys.readouterr().out), control.defect, control.passes)
    assert nightly.run_step(step, tmp_path / "log", 60) == ("passed" if status == 1 else "harness")
