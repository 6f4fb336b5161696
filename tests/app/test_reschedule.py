"""TaskFunction.reschedule."""

from datetime import UTC, datetime, timedelta

import pytest

from ddq.app import RescheduleResult
from ddq.errors import InvalidArgument

HOUR = timedelta(hours=1)


@pytest.fixture
def remind(app):
    return app.task(lambda cart: None, name="remind").options(task_id="cart", delay=HOUR)


async def test_a_pending_task_moves_and_keeps_its_arguments(ddq_queue, remind):
    await remind.enqueue_async(7)
    assert await remind.reschedule_async("cart", delay=5 * HOUR) is RescheduleResult.RESCHEDULED
    (call,) = ddq_queue.enqueued(remind)
    assert (call.arguments, call.delay // HOUR) == ({"cart": 7}, 5)
    due = datetime.now(UTC).replace(microsecond=0) + 2 * HOUR
    assert remind.reschedule("cart", due=due)
    assert ddq_queue.enqueued(remind)[0].task.due_time == due
    with pytest.raises((InvalidArgument, ValueError), match="not both"):
        remind.reschedule("cart", delay=HOUR, due=due)


def test_a_task_that_is_not_pending_is_reported(ddq_queue, app, remind):
    seen = [remind.reschedule("cart")]
    app.task(lambda: seen.append(remind.reschedule("a")), name="a").options(task_id="a").enqueue()
    ddq_queue.run(app)
    seen += remind.reschedule("a"), remind.reschedule("cart")
    assert [each.name for each in seen] == ["NOT_FOUND", "RUNNING", "FINISHED", "NOT_FOUND"]
    assert not any(seen)
