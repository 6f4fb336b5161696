"""Schedules: daylight saving, downtime, changes, and several workers."""

import asyncio
import contextlib
import dataclasses
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

from chaos.eventually import eventually
from ddq.app import App, current_job, recurring
from ddq.app.recurring import Backlog, Series
from ddq.app.schedule import Cron, Interval
from ddq.client import Client, TaskState
from ddq.errors import PermissionDenied
from ddq.testing import make_job
from ddq.worker import DeadLetter, Snooze

SECOND, HOUR = timedelta(seconds=1), timedelta(hours=1)
NOW = datetime(2030, 1, 1, tzinfo=UTC)


@contextlib.asynccontextmanager
async def working(app, address, count=1):
    async with Client(address) as client, asyncio.TaskGroup() as group:
        workers = [app.worker(client, handle_signals=False) for _ in range(count)]
        for worker in workers:
            group.create_task(worker.run())
        yield
        for worker in workers:
            worker.stop()


@pytest.mark.parametrize(
    ("cron", "day", "utc_times"),
    [
        # Berlin skips 02:00 to 03:00, and later repeats it; both changes are at 01:00 UTC.
        ("30 2 * * *", "2030-03-31", ["01:00"]),
        ("0,30 2,3 * * *", "2030-03-31", ["01:00", "01:30"]),
        ("30 * * * *", "2030-03-31", ["00:30", "01:30", "02:30"]),
        ("30 2 * * *", "2030-10-27", ["00:30"]),
        ("30 * * * *", "2030-10-27", ["00:30", "01:30", "02:30"]),
    ],
)
def test_daylight_saving_whenever_a_worker_starts(cron, day, utc_times):
    series = Series("f", Cron(cron, "Europe/Berlin"))
    start = datetime.fromisoformat(f"{day}T00:00Z")
    found = set()
    for minute in range(180):
        now = start + timedelta(minutes=minute)
        for task in series.upcoming(now):
            assert task.due > now
            assert series.includes(task.due)
            if task.due < start + 3 * HOUR:
                found.add(task.id)
    assert sorted(found) == [f"f@{day}T{time}:00Z" for time in utc_times]


@pytest.mark.parametrize(
    "schedule",
    [
        {},
        {"cron": "61 * * * *"},
        {"cron": "0 0 30 2 *"},
        {"cron": "* * * * * *"},
        {"cron": "@reboot"},
        {"cron": 5},
        {"cron": "@daily", "args": "eu"},
        {"cron": "* * * * *", "timezone": "Europe"},
        {"cron": "* * * * *", "every": HOUR},
        {"every": timedelta(0)},
        {"every": 60},
        {"every": HOUR, "timezone": "Europe/Berlin"},
    ],
)
def test_a_bad_schedule_fails_at_import(app, schedule):
    with pytest.raises((TypeError, ValueError), match="give "):
        app.recurring(**schedule)


def test_a_recurring_function_needs_all_its_arguments(app):
    with pytest.raises(TypeError, match=r"missing.*args="):
        app.recurring(every=HOUR)(lambda n: None)
    app.recurring(every=HOUR, args=[1])(lambda n: None)


def test_each_schedule_of_a_function_has_its_own_arguments(app):
    @app.recurring(every=HOUR, name="eu", args=["eu"])
    @app.recurring(every=HOUR, name="us", kwargs={"region": "us", "days": [7]})
    def report(region: str, days: list[int] | None = None):
        return region, days and days.pop()

    payloads = [Series(name, Interval(HOUR)).occurrence(NOW).payload for name in ("eu", "us", "us")]
    assert [app.handler(make_job(each)) for each in payloads] == [("eu", None), *[("us", 7)] * 2]


def occurrences(schedule, start, end):
    while (start := schedule.after(start)) < end:
        yield start


@pytest.mark.parametrize(
    ("short", "long"),
    [
        ("@hourly", "0 * * * *"),
        ("@DAILY", "0 0 * * *"),
        ("@weekly", "0 0 * * SUN"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 JAN *"),
        ("0 0 * * sat-sun", "0 0 * * 0,6"),
        ("0 0 * * WED,6-1", "0 0 * * 0,1,3,6"),
        ("0 0 * * THU-MON/2", "0 0 * * 1,4,6"),
    ],
)
def test_aliases_and_ranges_across_sunday(short, long):
    for day in range(8):
        moment = NOW + day * 24 * HOUR
        assert Cron(short, "UTC").after(moment) == Cron(long, "UTC").after(moment)


class Foreign(tzinfo):
    """A zone that, like those of pytz, is right only when a time is converted to it."""

    def __init__(self, name):
        self.zone = ZoneInfo(name)

    def utcoffset(self, moment):
        return timedelta(minutes=53)

    def fromutc(self, moment):
        local = moment.replace(tzinfo=UTC).astimezone(self.zone)
        return local.replace(tzinfo=timezone(local.utcoffset()))


@pytest.mark.parametrize("kind", [str, Foreign])
@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Australia/Lord_Howe", "2025-04-05"),
        ("Australia/Lord_Howe", "2025-10-04"),
        ("Africa/Cairo", "2025-04-24"),
        ("Africa/Cairo", "2025-10-30"),
        ("America/Havana", "2025-11-02"),
    ],
)
def test_clock_changes_agree_with_watching_the_clock(zone, day, kind):
    start, minute = datetime.fromisoformat(f"{day}T00:00Z"), HOUR / 60
    instants = [start + step * minute for step in range(2 * 24 * 60)]
    walls = [each.astimezone(ZoneInfo(zone)).replace(tzinfo=None) for each in instants]
    assert walls[-1] - walls[0] != instants[-1] - instants[0]
    for cron, matches in {
        "0 0 * * *": lambda wall: (wall.hour, wall.minute) == (0, 0),
        "15,45 1,2,23 * * *": lambda wall: wall.hour in {1, 2, 23} and wall.minute in {15, 45},
        "0 * * * *": lambda wall: wall.minute == 0,
        "45 * * * *": lambda wall: wall.minute == 45,
        "*/20 0,2,3 * * *": lambda wall: wall.hour in {0, 2, 3} and wall.minute % 20 == 0,
        "10 */2 * * THU-SUN": lambda w: w.weekday() >= 3 and (w.hour % 2, w.minute) == (0, 10),
    }.items():
        expected, reached = [], walls[0]
        for instant, wall in zip(instants[1:], walls[1:], strict=True):
            passed = [reached + (1 + step) * minute for step in range((wall - reached) // minute)]
            reached = max(reached, wall)
            if any(map(matches, [wall] if "*" in "".join(cron.split()[:2]) else passed)):
                expected.append(instant)
        schedule = Cron(cron, kind(zone))
        assert list(occurrences(schedule, start, instants[-1] + SECOND)) == expected, cron
        for moment in instants[::23]:
            if later := [each for each in expected if each > moment]:
                assert schedule.after(moment) == later[0], (cron, moment)


def test_a_fixed_offset_is_a_time_zone():
    assert Cron("@daily", timezone(-2 * HOUR)).after(NOW) == NOW + 2 * HOUR


@pytest.mark.parametrize("skip_stale", [True, False])
async def test_after_an_outage_skip_stale_runs_only_the_newest(app, ddq_queue, caplog, skip_stale):
    year, ran = 365 * 24 * HOUR, []
    app.recurring(every=year, name="f", skip_stale=skip_stale)(lambda: ran.append(current_job().id))
    series = Series("f", Interval(year))
    newest = series.schedule.after(datetime.now(UTC)) - year
    stale = [series.occurrence(newest - age * year) for age in (3, 2)]
    ddq_queue.client.enqueue_batch("shop", stale)
    async with Client(ddq_queue.address) as client:
        await app.worker(client, concurrency=1, max_jobs=3 if skip_stale else 2).run()
    expected = [series.occurrence(newest)] if skip_stale else stale
    assert sorted(ran) == [task.id for task in expected]
    (warning,) = [line for line in caplog.messages if "behind" in line]
    assert ("skip_stale=True" in warning) is not skip_stale


def test_a_series_still_runs_on_a_topic_that_always_lags():
    series, backlog, ran = Series("f", Interval(HOUR), skip_stale=True), Backlog(None), []
    for hour in range(8):
        due, job = NOW + hour * HOUR, make_job()
        receipt = dataclasses.replace(job.lease.receipt, store_time=due + 3.5 * HOUR)
        job.lease = dataclasses.replace(job.lease, receipt=receipt)
        if skipping := backlog.skip(series, due, job):
            skipping.close()
        else:
            ran.append(hour)
    assert ran == [3, 7]


def after_waiting(task, span):
    job = make_job(task.payload)
    reason = f"unknown; waits for another worker since {datetime.now(UTC) - span - SECOND}"
    waited = dataclasses.replace(job.lease.task, snooze_reason=reason)
    job.lease = dataclasses.replace(job.lease, task=waited)
    return job


@pytest.mark.parametrize("cron", ["0 */2 * * *", None])
def test_an_occurrence_outside_the_schedule_is_offered_for_an_hour_then_dropped(app, cron):
    ran = []
    (app.recurring(cron=cron, name="f") if cron else app.task(name="f"))(lambda: ran.append(1))
    old = Series("f", Interval(HOUR))
    (odd,), (even,) = old.upcoming(NOW), old.upcoming(NOW + HOUR)
    with pytest.raises(Snooze):
        app.handler(after_waiting(odd, 0.99 * HOUR))
    app.handler(after_waiting(odd, HOUR))
    assert ran == []
    app.handler(after_waiting(even, HOUR))
    assert ran == ([1] if cron else [])


def test_an_occurrence_of_a_removed_function_is_dropped():
    (task,) = Series("f", Interval(HOUR)).upcoming(NOW)
    assert App("shop").handler(after_waiting(task, HOUR)) is None


@pytest.mark.parametrize("skew", [0 * HOUR, -2 * HOUR, 2 * HOUR])
async def test_after_downtime_only_what_was_enqueued_runs_late(app, ddq_queue, monkeypatch, skew):
    class Clock:
        now = staticmethod(lambda zone: datetime.now(zone) + skew)

    monkeypatch.setattr(recurring, "datetime", Clock)
    ran, restart = [], datetime.now(UTC)
    app.recurring(every=HOUR, name="f")(lambda: ran.append(1))
    before = list(Series("f", Interval(HOUR)).upcoming(restart - 24 * HOUR))
    ddq_queue.client.enqueue_batch("shop", before)

    def added():
        ids = {task.id for task in ddq_queue.tasks("shop", *TaskState)}
        return ids - {task.id for task in before}

    async with working(app, ddq_queue.address):
        await eventually(lambda: len(ran) >= len(before) and added(), 60)
    first = datetime.fromisoformat(min(added()).removeprefix("f@"))
    assert restart - HOUR / 60 < first <= datetime.now(UTC) + HOUR


@pytest.mark.slow
async def test_three_workers_run_each_occurrence_once_past_dead_and_cancelled_ones(app, ddq_queue):
    ran = []
    app.on_error(lambda job, _: ran.append(job.id))

    @app.recurring(every=SECOND)
    async def tick():
        raise DeadLetter

    cancelled = next(Series("tick", Interval(SECOND)).upcoming(datetime.now(UTC) + SECOND))
    ddq_queue.client.enqueue_batch("shop", [cancelled])
    assert tick.cancel(cancelled.id)
    async with working(app, ddq_queue.address, count=3):
        await eventually(lambda: len(ran) >= 2 and max(ran) > cancelled.id, 60)
    assert len(set(ran)) == len(ran)
    assert cancelled.id not in ran


async def test_a_worker_that_may_not_enqueue_exits(app, server, monkeypatch):
    async def deny(*_):
        raise PermissionDenied("needs produce")

    app.recurring(every=HOUR)(lambda: None)
    async with Client(server.address) as client:
        monkeypatch.setattr(client, "enqueue_batch", deny)
        with pytest.raises(PermissionDenied):
            await app.worker(client).run()


@pytest.mark.parametrize("stale_count", [5, 1_500])
async def test_under_a_key_limit_one_skip_discards_all_stale_occurrences(
    app, ddq_queue, stale_count
):
    day, ran, options = 24 * HOUR, [], {"key": "poll", "key_limit": 1}
    declare = app.recurring(every=day, name="f", skip_stale=True, **options)
    declare(lambda: ran.append(current_job().id))
    series = Series("f", Interval(day), options=options)
    newest = series.schedule.after(datetime.now(UTC)) - day
    oldest = series.occurrence(newest - stale_count * day)
    stale = [series.occurrence(newest - age * day) for age in range(1, stale_count)]
    ddq_queue.client.enqueue_batch("shop", [oldest])
    await eventually(lambda: ddq_queue.client.stats("shop").counts.ready, 30, "not ready")
    ddq_queue.client.enqueue_batch("shop", stale)
    ddq_queue.client.enqueue("shop", task_id="other", delay=day, **options)
    async with Client(ddq_queue.address) as client:
        await app.worker(client, concurrency=1, max_jobs=2).run()
    assert ran == [series.occurrence(newest).id]
    assert ddq_queue.client.stats("shop").counts.cancelled == stale_count - 1
