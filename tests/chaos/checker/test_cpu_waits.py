"""CPU waits count once, and only for the processes that a task needed."""

import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.end_to_end import Calm, Kind
from chaos.checker.facts.timeline import MS
from chaos.checker.view import RunView
from chaos.history.application import Ready
from chaos.history.notes import FaultNote, LeaderNote, MetricNote, RoleNote, RunNote
from chaos.history.reader import History, Note
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.history.waits import WaitSample
from tests.chaos.checker.test_end_to_end_rules import enqueue, kinds, run
from tests.chaos.checker.test_promises import broken, g14, judged
from tests.chaos.runner.test_processor_waits import write_stall

SECOND = 11_000 * MS, 12_000 * MS


def starved(kind, name, since_ms=11_000, length_ms=400):
    return [
        WaitSample(at_ms, kind, name, min(max(at_ms - since_ms, 0), length_ms), 0, name)
        for at_ms in range(10_000, 13_000, 50)
    ]


def waits_of(samples, *more, durability="quorum"):
    notes = [
        ("harness", "run", RunNote(durability=durability)),
        ("d1", "role", RoleNote("master")),
        ("d2", "role", RoleNote("replica")),
        ("scheduler1", "leader", LeaderNote("2 shards")),
        ("scheduler2", "metric", MetricNote("shards_led")),
        *more,
    ]
    history = History([], [Note(0, 0, *each) for each in notes], [], end_ns=30_000 * MS)
    return RunView(history, None, None, Bounds(), waits=samples).waits


@pytest.mark.parametrize("other", [("store", "d1"), ("timer", "")])
@pytest.mark.parametrize(("since_ms", "expected"), [(11_000, 400), (11_200, 600), (11_500, 800)])
def test_simultaneous_waits_count_once_except_for_the_gate(other, since_ms, expected):
    waits = waits_of(starved("scheduler", "scheduler1") + starved(*other, since_ms))
    assert waits.promotion_ms(*SECOND) == waits.start_ms(*SECOND) == expected
    assert waits.free_share(*SECOND) == 0.2


@pytest.mark.parametrize(
    ("kind", "name", "durability", "expected"),
    [
        ("scheduler", "scheduler1", "quorum", (400, 0)),
        ("scheduler", "scheduler2", "quorum", (0, 0)),
        ("scheduler", "", "quorum", (400, 0)),
        ("store", "d1", "fast", (400, 400)),
        ("store", "d2", "quorum", (0, 400)),
        ("store", "d2", "fast", (0, 0)),
        ("server", "api1", "quorum", (0, 400)),
        ("server", "api2", "quorum", (0, 0)),
    ],
)
def test_the_waits_of_a_bystander_do_not_count(kind, name, durability, expected):
    waits = waits_of(starved(kind, name), durability=durability)
    assert (waits.promotion_ms(*SECOND), waits.delivery_ms(*SECOND, ["w0"])) == expected


def test_after_a_fault_a_worker_may_use_any_server():
    waits = waits_of(starved("server", "api2"), ("nemesis", "fault", FaultNote("kill", "api")))
    assert waits.delivery_ms(*SECOND, ["w0"]) == 400


def test_a_cpu_wait_while_no_worker_asked_excuses_no_delivery(tmp_path):
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    history.wait(3.0)
    history.ack(history.lease())
    g14(history)
    write_stall(write_run(tmp_path, history), 1_500, 1_000)
    results = judged(tmp_path, history)
    assert broken(results) == {"G14"}
    assert "worker waited for it" in str(results)


@pytest.mark.parametrize(
    ("kind", "name", "leased_ms", "late"),
    [
        ("driver", "w", 11_790, False),
        ("driver", "other", 11_790, True),
        ("driver", "producer", 11_790, True),
        ("scheduler", "scheduler1", 11_790, False),
        ("scheduler", "scheduler1", 11_020, True),
        ("scheduler", "scheduler2", 11_790, True),
    ],
)
def test_a_late_start_is_excused_only_by_a_process_on_its_path(kind, name, leased_ms, late):
    waits = waits_of(starved(kind, name, 11_200))

    def waited_ms(begin_ms, end_ms, *needed):
        return waits.start_ms(begin_ms * MS, end_ms * MS, *needed)

    other = [Ready(slots=1, process="other", at_ms=1)], enqueue("b", 50), run("b", 70, by="other")
    task = enqueue(), run(at=11_800, due_ms=11_000, leased_ms=leased_ms)
    calm = Calm(10_000, 30_000, 250, waits_of=waited_ms)
    assert kinds(*other, *task, calm=calm) == ({Kind.LATE} if late else set())
