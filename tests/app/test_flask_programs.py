"""Random programs as tasks, against the same programs in a plain application context."""

import logging
import os
import random
from dataclasses import dataclass

import pytest

from ddq.worker import DeadLetter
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
    leaves_changes: bool = False
    has_warned: bool = False


def programs(make, batch):
    first = FIRST_SEED + batch * BATCH_COUNT
    return {seed: make(random.Random(seed)) for seed in range(first, first + BATCH_COUNT)}


def plainly(shop, seed, steps, *, has_import):
    run, error = Run(shop, f"plain-{seed}", steps), None
    if has_import:
        run.import_()
    with shop.web.app_context():
        try:
            run()
        except Exception as failure:  # noqa: BLE001 - the task has to fail in the same way
            error = type(failure)
    outcome = Outcome(shop.contents(), error)
    if has_import and error is None:
        run.sessions["import"].commit()
        outcome.leaves_changes = shop.contents() != outcome.contents
    run.close()
    return outcome


def as_function(run):
    def task():
        run()

    return task


def as_tasks(shop, work, drawn, *, has_import):
    runs = [Run(shop, f"task-{seed}", steps) for seed, steps in drawn.items()]
    for run in runs if has_import else ():
        run.import_()
    errors, warned, outcomes = {}, set(), []
    listener = logging.Handler()
    listener.emit = lambda line: "never be committed" in line.getMessage() and warned.add(shop.name)
    logging.getLogger("ddq.worker").addHandler(listener)
    try:
        work(
            *(as_function(run) for run in runs),
            on_error=lambda job, error: errors.update({int(job.id): type(error)}),
        )
    finally:
        logging.getLogger("ddq.worker").removeHandler(listener)
    for at, run in enumerate(runs):
        shop.use(run.name)
        outcomes.append(Outcome(shop.contents(), errors.get(at), has_warned=run.name in warned))
        run.close()
    return outcomes


def both_runs(tmp_path, work, drawn, *, uses_import, has_import):
    shop = Shop(tmp_path)
    with shop.web.app_context():
        plain = [plainly(shop, *each, has_import=uses_import) for each in drawn.items()]
        tasks = as_tasks(shop, work, drawn, has_import=has_import)
    return zip(drawn.items(), plain, tasks, strict=True)


@pytest.mark.parametrize("batch", BATCHES)
@pytest.mark.parametrize("has_import", [False, True], ids=["alone", "beside rows of the import"])
def test_a_program_with_its_own_sessions_ends_as_without_ddq(tmp_path, work, batch, has_import):
    drawn = programs(own_program, batch)
    runs = list(both_runs(tmp_path, work, drawn, uses_import=False, has_import=has_import))
    assert [(program, task.error) for program, plain, task in runs if task != plain] == []
    assert len({str(plain.contents) for _, plain, _ in runs}) > 10


def must_be_dead(steps):
    """Return whether a program changes only the import's session, and then commits its own."""
    own = {name for where, name, _ in steps if where == "db"}
    # The previous task's error hook may still be running, and could be the author of a deletion.
    deletes = any(name == "delete" for _, name, _ in steps)
    return own <= {"read", "commit"} and steps[-1][:2] == ("db", "commit") and not deletes


@pytest.mark.parametrize("batch", BATCHES)
def test_no_change_in_the_imports_session_is_lost_silently(tmp_path, work, batch):
    drawn, wrong, dead_count = programs(imports_program, batch), [], 0
    for program, plain, task in both_runs(tmp_path, work, drawn, uses_import=True, has_import=True):
        is_dead = task.error is DeadLetter
        dead_count += is_dead
        if not plain.leaves_changes:
            is_right = task.error is plain.error
        elif must_be_dead(program[1]):
            is_right = is_dead
        else:
            is_right = is_dead or (task.error is None and task.has_warned)
        if not is_right or task.contents != plain.contents:
            wrong.append((program, plain.leaves_changes, task.error, task.has_warned))
    assert wrong == []
    assert 10 < dead_count < BATCH_COUNT - 10
