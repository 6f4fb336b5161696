"""Every call to the test queue follows the test's clock."""

import asyncio
from datetime import UTC, datetime, timedelta

import freezegun
import pytest
import time_machine

from ddq.app import current_job
from ddq.client import Client, NewTask, OnConflict, RetryPolicy, SyncClient, TaskState
from ddq.errors import TaskReady
from ddq.testing.timetable import stored_task
from ddq.worker import DeadLetter, Retry, Snooze, Verdict

NOW, MOMENT = timedelta(0), timedelta(milliseconds=2)
MINUTE, HOUR, WEEK = timedelta(minutes=1), timedelta(hours=1), timedelta(weeks=1)


class Clock:
    def __init__(self, start, traveller):
        self.start, self._traveller = start, traveller

    def at(self, elapsed):
        self._traveller.move_to(self.start + elapsed)


@pytest.fixture(params=[2020, 2099])
def clock(request, ddq_queue):
    start = datetime(request.param, 6, 1, tzinfo=UTC)
    with time_machine.travel(start, tick=False) as traveller:
        yield Clock(start, traveller)


def run_due(queue, app):
    return queue.run(app, within=NOW, raise_errors=False)


def assert_due_at(queue, app, clock, elapsed):
    """Check that the only task is due at exactly this time, and run it."""
    clock.at(elapsed - MOMENT)
    assert [task.due_time for task in queue.tasks("shop")] == [clock.start + elapsed]
    assert run_due(queue, app) == {}
    clock.at(elapsed)
    assert len(run_due(queue, app)) == 1


def wait_in_real_time(queue):
    assert queue.client.retrieve("nothing", wait=20 * MOMENT) == []


@pytest.mark.parametrize("by_delay", [False, True])
@pytest.mark.parametrize("call", ["batch", "reschedule", "another client"])
def test_a_call_sets_a_due_time(app, ddq_queue, clock, call, by_delay):
    task = app.task(lambda: None)
    when = {"delay": WEEK} if by_delay else {"due": clock.start + WEEK}
    if call == "batch":
        app.enqueue_many([task.options(**when).prepare()])
    elif call == "reschedule":
        task.options(task_id="a", delay=HOUR).enqueue()
        assert ddq_queue.client.reschedule("shop", "a", **when).due_time == clock.start + WEEK
    else:
        with SyncClient(ddq_queue.address) as own:
            (result,) = own.enqueue_batch("shop", [NewTask(task.payload(), **when)])
        assert result.unwrap().due_time == clock.start + WEEK
    assert_due_at(ddq_queue, app, clock, WEEK)


def fail(error):
    raise error


@pytest.mark.parametrize(
    "postpone",
    [
        lambda: current_job().run_again(delay=HOUR),
        lambda: current_job().run_again(due=datetime.now(UTC) + HOUR),
        lambda: fail(Snooze(HOUR)),
        lambda: fail(Retry(delay=HOUR)),
        lambda: fail(OSError()),
    ],
    ids=["again in", "again at", "snooze", "retry", "backoff"],
)
def test_an_attempt_sets_a_due_time(app, ddq_queue, clock, postpone):
    seen = []

    @app.task(retry_policy=RetryPolicy(initial_backoff=HOUR, max_backoff=HOUR, jitter=0))
    def poll():
        job = current_job()
        seen.append((job.due_time, job.lease.receipt.store_time))
        postpone()

    poll.options(delay=HOUR).enqueue()
    for hours in (1, 2, 3):
        assert_due_at(ddq_queue, app, clock, hours * HOUR)
    assert seen == [(clock.start + hours * HOUR,) * 2 for hours in (1, 2, 3)]
    assert [call.delay for call in ddq_queue.enqueued(poll)] == [HOUR]


@pytest.mark.parametrize("tick", [False, True])
@pytest.mark.parametrize("travel", [freezegun.freeze_time, time_machine.travel])
def test_a_weekly_task_runs_once_a_week(app, ddq_queue, travel, tick):
    start, days = datetime(2020, 6, 1, tzinfo=UTC), []

    @app.task
    def digest():
        days.append((datetime.now(UTC) - start).days)
        current_job().run_again(due=current_job().due_time + WEEK)

    with travel(start, tick=tick) as traveller:
        digest.options(due=start + HOUR).enqueue()
        for day in range(16):
            traveller.move_to(start + timedelta(days=day, hours=2))
            run_due(ddq_queue, app)
    assert days == [0, 7, 14]


def test_real_time_neither_delivers_nor_expires_a_task(app, ddq_queue, clock):
    task = app.task(lambda: None, expire_after=MOMENT)
    task.options(task_id="now").enqueue()
    task.options(task_id="soon", delay=MOMENT).enqueue()
    wait_in_real_time(ddq_queue)
    assert run_due(ddq_queue, app) == {"now": Verdict.ACKED}
    (soon,) = ddq_queue.tasks("shop")
    assert (soon.state, soon.expire_after) == (TaskState.SCHEDULED, MOMENT)


def test_the_store_treats_a_task_as_due_when_the_clock_gets_there(ddq_queue, clock):
    client = ddq_queue.client
    client.enqueue("mail", task_id="a", delay=WEEK)
    clock.at(WEEK)
    (lease,) = client.retrieve("mail", wait=MINUTE)
    assert (lease.due_time, lease.early) == (clock.start + WEEK, False)
    client.release(lease)
    with pytest.raises(TaskReady):
        client.enqueue("mail", task_id="a", on_conflict=OnConflict.REPLACE_IF_SCHEDULED)


def test_a_debounce_limit_counts_from_the_first_call_since_the_last_run(app, ddq_queue, clock):
    task = app.task(lambda: None).options(
        task_id="a", delay=30 * MINUTE, on_conflict=OnConflict.DEBOUNCE, debounce_limit=HOUR
    )
    for first in (NOW, 2 * HOUR):
        dues = []
        for minutes in (0, 20, 40, 50):
            clock.at(first + minutes * MINUTE)
            dues.append((task.enqueue().due_time - clock.start - first) / MINUTE)
        assert dues == [30, 50, 60, 60]
        assert_due_at(ddq_queue, app, clock, first + HOUR)


def test_a_successor_keeps_its_due_time(app, ddq_queue, clock):
    @app.task
    def again():
        again.options(task_id="a", delay=HOUR, on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW).enqueue()

    again.options(task_id="a", delay=HOUR).enqueue()
    for hours in (1, 2, 3):
        assert_due_at(ddq_queue, app, clock, hours * HOUR)


@pytest.mark.parametrize("call", ["batch", "reschedule", "run_again", "redrive"])
def test_a_call_sets_a_deadline(app, ddq_queue, clock, call):
    @app.task(expire_after=HOUR)
    def send():
        if call == "redrive":
            raise DeadLetter
        current_job().run_again(delay=WEEK)

    delay = WEEK if call == "batch" else NOW
    app.enqueue_many([send.options(task_id="a", delay=delay).prepare()])
    if call == "reschedule":
        ddq_queue.client.reschedule("shop", "a", delay=WEEK)
    run_due(ddq_queue, app)
    clock.at(WEEK)
    ddq_queue.client.redrive("shop")
    clock.at(WEEK + HOUR - MOMENT)
    assert [task.deadline for task in ddq_queue.tasks("shop")] == [clock.start + WEEK + HOUR]
    clock.at(WEEK + HOUR)
    (dead,) = ddq_queue.client.list_dead("shop")
    assert (dead.update_time, dead.last_error[:7]) == (clock.start + WEEK + HOUR, "expired")


def test_a_task_reads_back_with_the_times_of_the_test(app, ddq_queue, clock):
    app.task(lambda: None).options(task_id="a", delay=HOUR).enqueue()
    clock.at(MINUTE)
    ddq_queue.client.reschedule("shop", "a", delay=WEEK)
    task = ddq_queue.client.get_task("shop", "a")
    times = task.create_time, task.update_time, task.first_due_time, task.due_time
    assert [each - clock.start for each in times] == [NOW, MINUTE, HOUR, MINUTE + WEEK]
    clock.at(HOUR)
    ddq_queue.run(app)
    clock.at(WEEK)
    assert ddq_queue.client.get_task("shop", "a").update_time == clock.start + HOUR


def test_the_same_call_is_no_conflict_after_the_clock_has_moved(app, ddq_queue):
    due = datetime.now(UTC) + WEEK
    task = app.task(lambda: None).options(task_id="a", due=due, expire_after=HOUR)
    assert task.enqueue().created
    with time_machine.travel(due - HOUR, tick=False):
        assert not task.enqueue().created


def test_a_task_that_runs_early_sees_its_own_due_time(app, ddq_queue):
    seen = []
    task = app.task(lambda: seen.append((current_job().due_time, current_job().early)))
    due = task.options(delay=WEEK).enqueue().due_time
    ddq_queue.run(app)
    assert seen == [(due, False)]


def test_a_task_that_could_not_run_keeps_its_due_time(app, ddq_queue):
    task = app.task(lambda: None).options(task_id="a", delay=WEEK).enqueue()
    client = ddq_queue.client
    client.pause_topic("shop")
    assert ddq_queue.run(app) == {}
    stored = client.run(stored_task(client.client, "shop", "a"))
    assert stored.due_time >= task.due_time - MINUTE


@pytest.mark.parametrize("is_cron", [False, True])
def test_a_series_runs_each_occurrence_and_survives_a_failure(app, ddq_queue, clock, is_cron):
    seen = []

    @app.task(retry_policy=RetryPolicy(max_attempts=1))
    def digest(user: int):
        seen.append(current_job().occurrence)
        assert len(seen) != 2, "no mail"

    # 1 June is a Monday in both years.
    rule = {"cron": "0 1 * * MON"} if is_cron else {"every": WEEK, "due": clock.start + HOUR}
    digest.options(task_id="digest:7", **rule).enqueue(7)
    assert_due_at(ddq_queue, app, clock, HOUR)
    clock.at(WEEK + 2 * HOUR)
    with pytest.raises(AssertionError, match="no mail"):
        ddq_queue.run(app, within=NOW)
    (call,) = ddq_queue.enqueued(digest)
    assert (call.id, call.arguments) == ("digest:7", {"user": 7})
    assert [*ddq_queue.run(app, within=NOW).values()] == [Verdict.DEAD]
    assert_due_at(ddq_queue, app, clock, 2 * WEEK + HOUR)
    assert seen == [clock.start + HOUR + weeks * WEEK for weeks in range(3)]


def test_each_run_takes_a_series_one_occurrence_further(app, ddq_queue):
    start, seen = datetime.now(UTC).replace(microsecond=0) + HOUR, []
    task = app.task(lambda: seen.append(current_job().occurrence))
    task.options(task_id="a", every=WEEK, due=start).enqueue()
    for _ in range(3):
        assert ddq_queue.run(app) == {"a": Verdict.ACKED}
    assert seen == [start + weeks * WEEK for weeks in range(3)]


async def test_a_worker_plans_recurring_tasks_by_the_clock(app, ddq_queue, clock):
    seen = []
    app.recurring(every=HOUR, name="report")(lambda: seen.append(current_job().occurrence))
    async with Client(ddq_queue.address) as client:
        worker = app.worker(client, handle_signals=False)
        working = asyncio.create_task(worker.run())
        while not ddq_queue.tasks("shop"):  # noqa: ASYNC110 - no event tells
            await asyncio.sleep(0.01)
        worker.stop()
        await working
    clock.at(HOUR)
    await ddq_queue.run_async(app, within=NOW)
    assert seen == [clock.start + HOUR]
