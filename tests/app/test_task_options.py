"""Task options in an App, with the ddq_queue fixture."""

from datetime import UTC, datetime, timedelta

import pytest
import time_machine

from ddq.app import current_job
from ddq.client import KeyCancelled, TaskState
from ddq.testing import make_job
from ddq.worker import Snooze

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)


def test_calls_have_the_options_of_their_function_unless_they_bring_others(app, ddq_queue):
    keys = []

    @app.task(expire_after=10 * MINUTE)
    def remind():
        keys.append(current_job().key)
        raise Snooze(HOUR, "closed")

    assert app.cancel_by_key("order-7") == KeyCancelled(0, 0)
    with time_machine.travel(datetime(2020, 1, 1, tzinfo=UTC), tick=False):
        remind.options(delay=HOUR, key="order-7").enqueue()
        remind.options(delay=2 * HOUR, key="order-8", expire_after=None).enqueue()
        first, second = (call.task for call in ddq_queue.enqueued(remind))
        assert remind.cancel_by_key("order-7") == KeyCancelled(1, 0)
    assert first.deadline == datetime(2020, 1, 1, 1, 10, tzinfo=UTC)
    assert second.deadline.year == 2029
    ddq_queue.run(app)
    assert keys == ["order-8"]
    (snoozed,) = ddq_queue.tasks("shop", TaskState.SCHEDULED, key="order-8")
    assert snoozed.snooze_reason == "closed"


def test_occurrences_have_the_options_of_their_schedule(app):
    app.recurring(every=HOUR, name="report", expire_after=MINUTE, key="reports")(lambda: None)
    (task,) = app._series["report"].upcoming(datetime(2030, 1, 1, tzinfo=UTC))
    assert (task.expire_after, task.key) == (MINUTE, "reports")


@pytest.mark.parametrize("options", [{"expire_after": 60}, {"key": 7}, {"delay": HOUR}])
def test_a_wrong_option_fails_where_the_function_is_declared(app, options):
    with pytest.raises(TypeError, match=next(iter(options))):
        app.task(**options)


def test_a_job_without_a_queue_has_options():
    job = make_job(key="k", expire_after=MINUTE)
    assert (job.key, job.lease.task.deadline) == ("k", job.due_time + MINUTE)
