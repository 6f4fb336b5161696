"""Random histories of the specification, with lost replies and requests, are found valid."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.random_histories.generator import with_retries
from tests.chaos.random_histories.judging import Outcome, false_alarm, judge_wrong

SEEDS = range(25)
ACCUSED = (7100, 7283, 14553, 14903, 18952, 100081, 100111, 100233)
"""Right histories that a judge has found INVALID, or that were not right."""
MISSED = (32, 146, 167, 1252, 1415, 1552, 2413, 2512, 3439, 4044, 5463, 13942, 18898, 20290, 38568)
"""Wrong histories that a judge has found VALID."""
UNTIMELY = (6211126, 6216138)
"""Wrong histories that only an enqueue from another time would explain."""
UNSENT = (1798514855, 1798515422)
"""Wrong histories in which a reap gives back the attempt of a lease that no client received."""


@pytest.mark.parametrize("seed", [*SEEDS, *ACCUSED])
def test_histories_of_the_specification_are_valid(tmp_path: Path, seed: int) -> None:
    assert not false_alarm(tmp_path, seed)


@pytest.mark.parametrize("seed", range(10))
def test_histories_with_expiry_and_keys_are_valid(tmp_path: Path, seed: int) -> None:
    assert not false_alarm(tmp_path, seed, options=True)


@pytest.mark.parametrize("seed", [*range(8), 7714, 6116092])
def test_histories_with_successors_are_valid(tmp_path: Path, seed: int) -> None:
    assert not false_alarm(tmp_path, seed, options=seed % 2 == 0, follows=True)


@pytest.mark.parametrize("seed", [5, 35, 45, 70, 71, 76, 101, 6113870])
def test_histories_with_retries_within_a_call_are_valid(tmp_path: Path, seed: int) -> None:
    assert not false_alarm(tmp_path, seed, **with_retries(seed))


@pytest.mark.slow
@pytest.mark.long
def test_a_task_with_many_incarnations_does_not_exhaust_the_search(tmp_path: Path) -> None:
    assert not false_alarm(tmp_path, 8313080, **with_retries(8313080))


@pytest.mark.parametrize("seed", [*MISSED, *UNTIMELY, *UNSENT])
def test_wrong_histories_that_were_missed_are_named(tmp_path: Path, seed: int) -> None:
    assert judge_wrong(tmp_path, seed).outcome is Outcome.NAMED
