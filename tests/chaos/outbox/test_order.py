"""The checker finds requests for one id that apply out of order, though the end is right."""

import pytest
from msgspec.structs import replace

from chaos.outbox.checker import Violation, check, has_met_all_situations
from chaos.outbox.evidence import FAR_MS, Evidence, Request, Sample
from tests.chaos.outbox.test_checker import correct_run, ran


def findings(delay_ms, remover, *, runs=(), samples=None):
    """Check a debounce at 0 ms, its remover at 500 ms, and a debounce that runs at 1,000 ms."""
    requests = [
        Request("old", "1", "debounce", "timer", "key", 0, delay_ms),
        Request("remover", "2", remover, "timer", "key", 500, FAR_MS),
        Request("last", "3", "debounce", "timer", "key", 900, 0),
    ]
    names = [each.name for each in requests]
    evidence = Evidence(requests, [*runs, ran("last", 9)], names, {}, samples=samples)
    return [each.promise for each in check(evidence).anomalies]


def sample(at_ms, *committed, waiting=(), **scheduled):
    return Sample([*committed], [*waiting], at_ms, at_ms + 10, scheduled)


@pytest.mark.parametrize("remover", ["debounce", "cancel", "cancel by key"])
@pytest.mark.parametrize(
    ("delay_ms", "runs", "samples", "is_wrong"),
    [
        (1_500, [ran("old", at_ms=9_000)], None, True),
        (0, [ran("old", at_ms=1_100)], None, True),
        (0, [replace(ran("old", at_ms=1_100), expire_ms=950)], None, False),
        (700, [ran("old", at_ms=800)], [sample(600, "remover")], True),
        (300, [ran("old", at_ms=800)], [sample(600, "remover")], False),
        (FAR_MS, [], [sample(900, "remover", old=1)], True),
        (FAR_MS, [], [sample(600, "remover", waiting=["timer"], old=1)], False),
        (FAR_MS, [], [sample(600, "remover", waiting=["key"], old=1)], False),
    ],
)
def test_a_task_must_not_outlive_its_relayed_remover(remover, delay_ms, runs, samples, is_wrong):
    kind = Violation.STALE if remover == "debounce" else Violation.NOT_CANCELLED
    assert findings(delay_ms, remover, runs=runs, samples=samples) == [kind] * is_wrong


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([sample(100, "old", old=1), sample(600, "remover", remover=2)], []),
        ([sample(100, "old", waiting=["timer"]), sample(495)], []),
        ([sample(100, "old")], [Violation.LOST]),
        ([sample(100, old=1), sample(200, old=2)], [Violation.TWICE]),
        ([sample(100, old=9)], [Violation.STALE]),
    ],
)
def test_a_timer_is_scheduled_once_until_its_remover_is_requested(samples, expected):
    assert findings(FAR_MS, "debounce", samples=samples) == expected


def test_a_run_that_samples_must_have_listed_tasks():
    assert has_met_all_situations(correct_run())
    assert not has_met_all_situations(replace(correct_run(), samples=[]))
