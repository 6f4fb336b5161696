"""Saving a series again neither drops nor repeats an occurrence."""

from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa
import time_machine

from ddq.app import current_job
from ddq.client import OnConflict, RetryPolicy
from ddq.outbox.sqlalchemy import outbox_table
from tests.outbox.shop import Shop

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop")
    outbox_table(sa.MetaData()).create(engine)
    yield engine
    engine.dispose()


@pytest.mark.parametrize("by_outbox", [False, True], ids=["direct", "outbox"])
@pytest.mark.parametrize("text", ["same", "changed"])
@pytest.mark.parametrize("stage", ["overdue", "retried", "ran early", "postponed"])
def test_each_occurrence_runs_once(ddq_queue, engine, stage, text, by_outbox):
    shop = Shop(engine, ddq_queue.client)
    app, runs = shop.app, []

    @app.task(retry_policy=RetryPolicy(2, initial_backoff=HOUR, max_backoff=HOUR))
    def digest(text: str):
        if stage == "retried" and not has_saved:
            raise KeyError(text)
        runs.append((current_job().occurrence, text))

    start = datetime.now(UTC).replace(microsecond=0) + (HOUR if stage == "ran early" else -MINUTE)
    series = digest.options(
        task_id="7", every=DAY, due=start, on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW
    )

    def save(text):
        if by_outbox:
            with engine.begin() as connection:
                series.options(using=connection).enqueue_on_commit(text)
            shop.relay()
        else:
            series.enqueue(text)

    def run_due():
        ddq_queue.run(app, within=timedelta(0), raise_errors=False)

    has_saved = False
    with time_machine.travel(start - HOUR):
        first = series.prepare("same")
    app.enqueue_many([first])
    if stage == "postponed":
        digest.options(delay=HOUR).reschedule("7")
    elif stage == "ran early":
        digest.reschedule("7")
    if stage in {"retried", "ran early"}:
        run_due()
    save(text)
    has_saved = True
    ddq_queue.run(app, within=3 * HOUR)
    assert runs == [(start, "same" if stage == "ran early" else text)]
    assert [task.due_time for task in ddq_queue.tasks("shop")] == [start + DAY]
    app.close()
