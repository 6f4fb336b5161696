"""In the test queue too, saving a series again neither drops nor repeats an occurrence."""

from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa
import time_machine

from ddq.app import App, current_job
from ddq.client import OnConflict, RetryPolicy
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table

NINE = datetime(2030, 1, 7, 9, tzinfo=UTC)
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
    app, runs = App("shop", outbox=SQLAlchemyOutbox(engine)), []

    @app.task(retry_policy=RetryPolicy(2, initial_backoff=HOUR, max_backoff=HOUR))
    def digest(text: str):
        if stage == "retried" and not has_saved:
            raise KeyError(text)
        runs.append((current_job().occurrence, text))

    series = digest.options(
        task_id="7", cron="0 9 * * *", on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW
    )

    def save(text):
        if by_outbox:
            with engine.begin() as connection:
                series.options(using=connection).enqueue_on_commit(text)
            ddq_queue.relay()
        else:
            series.enqueue(text)

    def run_due():
        ddq_queue.run(app, within=timedelta(0), raise_errors=False)

    has_saved = False
    with time_machine.travel(NINE - HOUR, tick=False) as clock:
        save("same")
        if stage == "ran early":
            digest.reschedule("7")
            run_due()
        else:
            clock.move_to(NINE + MINUTE)
        if stage == "retried":
            run_due()
        elif stage == "postponed":
            digest.options(delay=HOUR).reschedule("7")
        save(text)
        has_saved = True
        for moment in (NINE + 3 * HOUR, NINE + DAY):
            clock.move_to(moment)
            run_due()
    assert runs == [(NINE, "same" if stage == "ran early" else text), (NINE + DAY, text)]
    app.close()
