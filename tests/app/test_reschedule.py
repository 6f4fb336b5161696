"""TaskFunction.reschedule."""

from datetime import UTC, datetime, timedelta

import pytest

from ddq.app import RescheduleResult
from ddq.client import OnConflict
from ddq.errors import InvalidArgument, RevisionMismatch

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
    mover = app.task(lambda: seen.append(mover.reschedule("a")), name="a")
    mover.options(task_id="a").enqueue()
    ddq_queue.run(app)
    seen += remind.reschedule("a"), remind.reschedule("cart")
    assert [each.name for each in seen] == ["NOT_FOUND", "RUNNING", "FINISHED", "NOT_FOUND"]
    assert not any(seen)


@pytest.mark.parametrize("is_async", [False, True])
async def test_the_time_comes_from_the_arguments_or_else_the_latest_options(
    ddq_queue, remind, is_async
):
    async def hours_after(function, **time):
        move = function.reschedule_async if is_async else function.reschedule
        assert (await move("cart", **time)) if is_async else move("cart", **time)
        return round((ddq_queue.enqueued(remind)[0].task.due_time - now) / HOUR)

    now = datetime.now(UTC)
    dated = remind.options(due=now + 9 * HOUR)
    await dated.enqueue_async(7)
    assert await hours_after(remind) == 1
    assert await hours_after(dated) == 9
    assert await hours_after(dated.options(delay=2 * HOUR)) == 2
    assert await hours_after(dated, delay=timedelta(0)) == 0
    assert await hours_after(remind, due=now + 3 * HOUR) == 3
    assert await hours_after(remind.options(delay=None)) == 0
    with pytest.raises(InvalidArgument, match="not both"):
        await hours_after(remind.options(delay=HOUR, due=now))


def test_an_expected_revision_guards_the_move(ddq_queue, remind):
    remind.enqueue(7)
    guarded = remind.options(expected_revision=ddq_queue.enqueued(remind)[0].task.revision)
    assert guarded.reschedule("cart", delay=2 * HOUR)
    with pytest.raises(RevisionMismatch):
        guarded.reschedule("cart", delay=3 * HOUR)
    assert ddq_queue.enqueued(remind)[0].delay // HOUR == 2


def test_the_options_of_a_guarded_replacement_still_move_and_cancel(ddq_queue, remind):
    remind.enqueue(7)
    guarded = remind.options(
        on_conflict=OnConflict.REPLACE_IF_SCHEDULED,
        expected_revision=ddq_queue.enqueued(remind)[0].task.revision,
    )
    guarded.enqueue(8)
    assert guarded.reschedule("cart", delay=2 * HOUR)
    assert guarded.cancel("cart")
