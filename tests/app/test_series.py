"""A schedule that the application starts at run time."""

import asyncio
import contextvars
import dataclasses
import itertools
import json
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from chaos.eventually import eventually
from ddq.app import App, CancelResult, current_job
from ddq.client import UNLIMITED_ATTEMPTS, Client, OnConflict, RetryPolicy, TaskState, TopicSettings
from ddq.errors import InvalidArgument
from ddq.ops.diagnosis.summaries import summarize
from ddq.testing import make_job
from ddq.worker import DeadLetter, Job, Snooze
from ddq.worker.job import KnownFailure
from ddq.worker.job import current_job as running_job
from tests.app.test_recurring import working

SECOND, MINUTE, HOUR = timedelta(seconds=1), timedelta(minutes=1), timedelta(hours=1)
NINE = datetime(2030, 1, 7, 9, tzinfo=UTC)
SOON = timedelta(milliseconds=10)


@pytest.fixture
def digest(app):
    @app.task
    def digest(user: int):
        digest.runs.append(current_job().occurrence)

    digest.runs = []
    return digest


def stored(function, **options):
    return function.options(task_id="digest:7", **options).prepare(7).request.task


def deliver(app, task, *, now, planned=NINE, created=NINE - HOUR, due=None, **fields):
    """Run the App's handler for a delivery, and return its job and the exception, if any."""
    lease = make_job(task.payload).lease
    times = {"due_time": due or planned, "first_due_time": due and planned, "create_time": created}
    lease = dataclasses.replace(
        lease,
        id=task.id,
        task=dataclasses.replace(lease.task, **times, **fields),
        receipt=dataclasses.replace(lease.receipt, store_time=now),
    )
    job = Job(lease, float("inf"))
    context = contextvars.copy_context()
    context.run(running_job.set, job)
    try:
        context.run(app.handler, job)
    except (DeadLetter, Snooze) as error:
        return job, error
    return job, None


def test_the_store_cannot_end_a_series_and_an_old_worker_finds_no_function(digest):
    task = stored(
        digest, cron="0 9 * * MON", timezone=ZoneInfo("Asia/Tokyo"), expire_after=HOUR, due=NINE
    )
    assert task.due == datetime(2030, 1, 14, 0, tzinfo=UTC)
    assert (task.retry_policy.max_attempts, task.expire_after) == (UNLIMITED_ATTEMPTS, None)
    assert json.loads(task.payload)["function"] == "digest@series"
    summary = summarize(task.payload)
    assert (summary.call, summary.schedule) == ("digest(user=7)", "0 9 * * MON in Asia/Tokyo")


def test_an_interval_counts_from_its_start(digest):
    assert stored(digest, every=HOUR, due=NINE + MINUTE).due == NINE + MINUTE
    past = datetime(2020, 1, 1, 0, 17, tzinfo=UTC)
    due = stored(digest, every=HOUR, due=past).due
    assert due.minute == 17
    assert timedelta(0) < due - datetime.now(UTC) <= HOUR
    now = datetime.now(UTC)
    assert stored(digest, every=HOUR, due=now).due == now
    assert stored(digest, every=HOUR, delay=timedelta(0)).due <= datetime.now(UTC)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"cron": "61 * * * *"}, "give minute, hour"),
        ({"cron": ["@daily"]}, "give a string"),
        ({"cron": "@daily", "timezone": "Europe"}, "is unknown"),
        ({"cron": "@daily", "timezone": None}, "give a name"),
        ({"cron": "@daily", "timezone": timezone(2 * HOUR, "CET")}, "give a name"),
        ({"cron": "@daily", "every": HOUR}, "either cron="),
        ({"timezone": "UTC"}, "either cron="),
        ({"every": HOUR}, "needs a start"),
        ({"every": 60, "due": NINE}, "give a timedelta"),
        ({"cron": "@daily", "task_id": None}, "needs an id"),
        ({"cron": "@daily", "task_id": "x" * 256}, "give 1 to 228"),
        (
            {"cron": "@daily", "on_conflict": OnConflict.DEBOUNCE, "debounce_limit": HOUR},
            "remove debounce_limit",
        ),
    ],
)
def test_a_bad_rule_is_rejected(digest, options, text):
    with pytest.raises((TypeError, ValueError, InvalidArgument), match=text):
        digest.options(**{"task_id": "digest:7", **options}).enqueue(7)


@pytest.mark.parametrize(
    ("delivery", "occurrence", "following"),
    [
        ({"now": NINE}, NINE, NINE + HOUR),
        # A retry, an outage, a run that was overdue when it was planned, and "run it now".
        ({"now": NINE + MINUTE, "due": NINE + MINUTE, "attempt": 2}, NINE, NINE + HOUR),
        ({"now": NINE + 3.5 * HOUR}, NINE, NINE + 4 * HOUR),
        (dict.fromkeys(["now", "planned", "created"], NINE + 0.5 * HOUR), NINE, NINE + HOUR),
        ({"now": NINE - MINUTE, "due": NINE - MINUTE}, NINE, NINE + HOUR),
    ],
)
def test_one_run_stands_for_the_missed_ones(app, digest, delivery, occurrence, following):
    job, error = deliver(app, stored(digest, cron="@hourly"), **delivery)
    assert (error, digest.runs, job.next_run.due) == (None, [occurrence], following)


def test_a_run_waits_if_the_rules_of_its_zone_have_changed(app, digest):
    task = stored(digest, cron="0 10 * * *")
    job, error = deliver(app, task, now=NINE)
    assert (error, digest.runs, job.next_run.due) == (None, [], NINE + HOUR)


@pytest.mark.parametrize(("late", "following"), [(30, 1), (185, 3), (200, 4)])
def test_an_expired_run_fails_and_the_next_one_in_time_is_planned(app, digest, late, following):
    task = stored(digest, cron="@hourly", expire_after=10 * MINUTE)
    job, error = deliver(app, task, now=NINE + late * MINUTE)
    assert (type(error), str(error), digest.runs) == (DeadLetter, "expired", [])
    assert job.next_run.due == NINE + following * HOUR


@pytest.mark.parametrize(
    ("last_error", "kind"), [("the lease of attempt 2 expired", DeadLetter), ("hung", KnownFailure)]
)
def test_a_run_that_has_used_its_attempts_is_not_started_again(app, digest, last_error, kind):
    task = stored(digest, cron="@hourly", retry_policy=RetryPolicy(2))
    job, error = deliver(app, task, now=NINE, attempt=3, last_error=last_error)
    assert (type(error), str(error), digest.runs) == (kind, last_error, [])
    assert job.next_run.due == NINE + HOUR


def test_a_worker_without_the_zone_leaves_the_series_to_another(app, digest):
    task = stored(digest, cron="@hourly", timezone="Asia/Tokyo")
    task.payload = task.payload.replace(b"Tokyo", b"Atlantis")
    _, error = deliver(app, task, now=NINE)
    assert isinstance(error, Snooze)


async def test_a_series_survives_failures_and_ends_at_its_cancel(ddq_address):
    app, runs, failures = App("digests", address=ddq_address), [], []
    cancelled = asyncio.Event()

    @app.task(retry_policy=RetryPolicy(2, initial_backoff=SOON))
    async def digest(user: int):
        job = current_job()
        runs.append((job.occurrence, job.attempt))
        number = len({occurrence for occurrence, _ in runs})
        if job.id != "digest:7":
            return
        if number == 1:
            raise KeyError(user)
        if number == 2:
            job.run_again(delay=HOUR)
        if number == 3:
            assert await digest.cancel_async(job.id) is CancelResult.RUNNING
            cancelled.set()

    app.on_error(lambda job, error: failures.append((type(error), job.is_last_attempt)))
    start = datetime.now(UTC) + SECOND / 2
    series = digest.options(task_id="digest:7", every=SECOND, due=start)
    async with Client(ddq_address) as client, working(app, ddq_address):

        async def dead():
            return [each async for each in client.list_tasks("digests", TaskState.DEAD)]

        async def has_ended():
            task = await client.get_task("digests", "digest:7")
            return task.state is TaskState.CANCELLED and len(await dead()) == 2

        assert (await series.enqueue_async(7)).created
        await eventually(lambda: len(runs) > 2, 20)
        assert not (await series.enqueue_async(7)).created
        await eventually(cancelled.is_set, 20)
        await eventually(has_ended, 20)
        assert [attempt for _, attempt in runs] == [1, 2, 1, 2, 1]
        times = [*dict.fromkeys(occurrence for occurrence, _ in runs)]
        assert times[0] == start
        assert all(a < b and not (b - a) % SECOND for a, b in itertools.pairwise(times))
        assert failures == [
            (kind, is_last) for kind in (KeyError, RuntimeError) for is_last in (False, True)
        ]
        first, second = await dead()
        assert first.id == f"digest:7@{start.isoformat().replace('+00:00', 'Z')}"
        assert first.last_error.startswith("KeyError: 7\n")
        assert "DEBOUNCE_OR_FOLLOW" in second.last_error

        await client.redrive("digests", [first.id])
        await eventually(lambda: runs[5:], 20)
        assert runs[5:] == [(start, 1)]
    app.close()


@pytest.mark.parametrize("obstacle", ["cancel", "full topic"])
async def test_a_final_failure_respects_a_cancel_and_waits_for_no_room(ddq_address, obstacle):
    app, runs = App(obstacle.replace(" ", "-"), address=ddq_address), []

    @app.task
    async def digest():
        runs.append(current_job().occurrence)
        if obstacle == "cancel":
            await digest.cancel_async("a")
        raise DeadLetter("no address")

    async with Client(ddq_address) as client:
        settings = TopicSettings(max_tasks=1 if obstacle == "full topic" else None)
        await client.create_topic(app.topic, settings=settings)
        first = await digest.options(task_id="a", every=HOUR, delay=timedelta(0)).enqueue_async()

        async def has_moved_on():
            task = await client.get_task(app.topic, "a")
            return task.state is TaskState.CANCELLED or task.incarnation > first.incarnation

        async with working(app, ddq_address):
            await eventually(has_moved_on, 8)
            await client.update_topic(app.topic, TopicSettings(max_tasks=2))
        enqueued = (await client.stats(app.topic)).counts.enqueued
    assert (len(runs), enqueued) == (1, 1 if obstacle == "cancel" else 3)
    app.close()
