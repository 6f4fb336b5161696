"""Random programs as tasks, against the same programs in a plain application context."""

import asyncio
import itertools
import os
import random
from dataclasses import dataclass

import pytest

from tests.app.flask_programs import Run, Shop, imports_program, own_program
from tests.app.test_flask import work

__all__ = ["work"]

FIRST_SEED = int(os.environ.get("FIRST_SEED", "0"))
LONG = [pytest.mark.slow, pytest.mark.long]
BATCHES = [0, *(pytest.param(each, marks=LONG) for each in range(1, 5))]
BATCH_COUNT = 100
# SQLAlchemy warns of some random programs, in both runs.
pytestmark = pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")


@dataclass
class Outcome:
    contents: list
    error: type | None


def programs(make, batch):
    first = FIRST_SEED + batch * BATCH_COUNT
    return {seed: make(random.Random(seed)) for seed in range(first, first + BATCH_COUNT)}


def plainly(shop, seed, steps):
    run, error = Run(shop, f"plain-{seed}", steps), None
    with shop.web.app_context():
        try:
            run()
        except Exception as failure:  # noqa: BLE001 - the task has to fail in the same way
            error = type(failure)
    outcome = Outcome(shop.contents(), error)
    run.close()
    return outcome


def as_function(run, kind):
    async def in_loop():
        await asyncio.sleep(0)
        run()

    return [lambda: run() or None, in_loop, lambda: in_loop() or None][kind % 3]


def as_tasks(shop, work, drawn, *, has_import):
    runs = [Run(shop, f"task-{seed}", steps) for seed, steps in drawn.items()]
    for run in runs if has_import else ():
        run.import_()
    errors, outcomes = {}, []
    work(
        *(as_function(run, at) for at, run in enumerate(runs)),
        on_error=lambda job, error: errors.update({int(job.id): type(error)}),
    )
    for at, run in enumerate(runs):
        shop.use(run.name)
        outcomes.append(Outcome(shop.contents(), errors.get(at)))
        run.close()
    return outcomes


def both_runs(tmp_path, work, drawn, *, has_import):
    shop = Shop(tmp_path)
    with shop.web.app_context():
        plain = [plainly(shop, *each) for each in drawn.items()]
        tasks = as_tasks(shop, work, drawn, has_import=has_import)
    return zip(drawn.items(), plain, tasks, strict=True)


@pytest.mark.parametrize("batch", BATCHES)
@pytest.mark.parametrize("has_import", [False, True], ids=["alone", "beside rows of the import"])
def test_a_program_with_its_own_sessions_ends_as_without_ddq(tmp_path, work, batch, has_import):
    drawn = programs(own_program, batch)
    runs = list(both_runs(tmp_path, work, drawn, has_import=has_import))
    assert [(program, task.error) for program, plain, task in runs if task != plain] == []
    assert len({str(plain.contents) for _, plain, _ in runs}) > 10


@pytest.mark.parametrize("batch", BATCHES)
def test_a_program_fails_at_its_first_use_of_the_imports_session(tmp_path, work, batch):
    drawn, shop = programs(imports_program, batch), Shop(tmp_path)
    expected = []
    with shop.web.app_context():
        for seed, steps in drawn.items():
            before = list(itertools.takewhile(lambda step: step[0] != "import", steps))
            expected.append(plain := plainly(shop, seed, before))
            plain.error = plain.error or (None if before == steps else RuntimeError)
        tasks = as_tasks(shop, work, drawn, has_import=True)
    assert dict(zip(drawn, tasks, strict=True)) == dict(zip(drawn, expected, strict=True))
    assert {None, RuntimeError} <= {each.error for each in tasks}
