"""Several Apps in one worker, and the time limit of one function."""

import asyncio
from datetime import timedelta

import pytest
import sqlalchemy as sa

from chaos.eventually import eventually
from ddq.app import App, AppGroup, current_job
from ddq.client import Client, RetryPolicy, TaskState, TopicSettings
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from ddq.worker import DeadLetter

HOUR = timedelta(hours=1)
TOPICS = ("mail", "reports")


async def work(queue, apps, count, **options):
    async with Client(queue.address) as client:
        await AppGroup(*apps).worker(client, max_jobs=count, **options).run()


async def test_each_app_keeps_its_functions_middleware_and_hooks(ddq_queue):
    events = []

    def make(topic):
        app = App(topic)
        app.on_start(lambda: events.append(f"start {topic}"))
        app.on_stop(lambda: events.append(f"stop {topic}"))

        @app.on_error
        async def failed(job, _):
            events.append(("error", topic, job.topic))

        @app.middleware
        def around(job):
            events.append(("middleware", topic, job.topic))
            yield

        @app.task
        def run():
            events.append(("run", topic, current_job().topic))
            raise DeadLetter

        run.enqueue()
        return app

    await work(ddq_queue, map(make, TOPICS), 2)
    assert events[:2] + events[-2:] == ["start mail", "start reports", "stop reports", "stop mail"]
    kinds = ("error", "middleware", "run")
    assert sorted(events[2:-2]) == [(kind, topic, topic) for kind in kinds for topic in TOPICS]


async def test_the_apps_share_the_slots(ddq_queue):
    apps, running, counts, full = [*map(App, TOPICS)], set(), [], asyncio.Barrier(3)

    async def run():
        running.add(current_job())
        counts.append(len(running))
        await full.wait()
        running.remove(current_job())

    for app, count in zip(apps, (4, 2), strict=True):
        task = app.task(run)
        app.enqueue_many(task.prepare() for _ in range(count))
    await work(ddq_queue, apps, 6, concurrency=3)
    assert (len(counts), max(counts)) == (6, 3)


async def test_a_failed_start_hook_stops_the_apps_that_have_started(ddq_queue):
    apps, stopped = [*map(App, TOPICS)], []
    for app in apps:
        app.on_stop(lambda topic=app.topic: stopped.append(topic))
    apps[1].on_start(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await work(ddq_queue, apps, 1)
    assert stopped == ["mail"]


async def test_each_app_keeps_its_schedules_and_its_outbox(ddq_queue, tmp_path, request):
    apps, ran = [App("plain")], set()

    def note(source: str):
        ran.add((current_job().topic, source))

    for topic in TOPICS:
        engine = sa.create_engine(f"sqlite:///{tmp_path}/{topic}")
        request.addfinalizer(engine.dispose)
        outbox_table(sa.MetaData()).create(engine)
        apps.append(app := App(topic, outbox=SQLAlchemyOutbox(engine)))
        task = app.recurring(every=timedelta(seconds=1), args=[topic])(note)
        with engine.begin() as connection:
            task.options(using=connection).enqueue_on_commit("outbox")
    async with Client(ddq_queue.address) as client:
        worker = AppGroup(*apps).worker(client)
        running = asyncio.create_task(worker.run())
        try:
            await eventually(lambda: len(ran) == 4, 30)
        finally:
            worker.stop()
            await running
    assert ran == {(topic, source) for topic in TOPICS for source in (topic, "outbox")}


def test_a_group_rejects_what_one_worker_cannot_run(app):
    assert AppGroup(app, app).apps == (app,)
    for count in (0, 17):
        with pytest.raises(ValueError, match="give 1 to 16"):
            AppGroup(*(App(f"topic-{number}") for number in range(count)))
    with pytest.raises(TypeError, match="an App"):
        AppGroup([app])


async def test_a_functions_limit_replaces_the_workers_but_not_the_topics(ddq_queue):
    ddq_queue.client.create_topic("capped", settings=TopicSettings(max_run=3 * HOUR))
    apps, limits = [App("free"), App("capped")], {}

    def note(name: str):
        limits[current_job().topic, name] = current_job().max_run / HOUR

    for app in apps:
        for name, limit in {"short": HOUR, "none": None, "long": 4 * HOUR}.items():
            app.task(name=name, max_run=limit)(note).enqueue(name)
    await work(ddq_queue, apps, 6, max_run=2 * HOUR)
    assert [limits["free", name] for name in ("short", "none", "long")] == [1, 2, 4]
    assert [limits["capped", name] for name in ("short", "none", "long")] == [1, 2, 3]


async def test_a_function_outlasts_the_workers_limit(app, ddq_queue):
    stopped = asyncio.Event()

    @app.on_error
    async def report(*_):
        stopped.set()

    @app.task(retry_policy=RetryPolicy(max_attempts=1))
    async def hang():
        await asyncio.Event().wait()

    @app.task(max_run=HOUR)
    async def patient():
        await hang.options(task_id="hang").enqueue_async()
        await stopped.wait()

    patient.options(task_id="patient").enqueue()
    await work(ddq_queue, [app], 2, max_run=timedelta(milliseconds=50))
    states = [ddq_queue.client.get_task("shop", each).state for each in ("patient", "hang")]
    assert states == [TaskState.SUCCEEDED, TaskState.DEAD]


def test_a_function_is_stopped_in_a_worker_without_a_limit(app, ddq_queue):
    @app.recurring(every=HOUR, max_run=timedelta(milliseconds=50))
    def hang():
        current_job().wait_until_lost(20)

    # Another producer may lay the JSON out differently.
    ddq_queue.client.enqueue("shop", b'{"arguments": {}, "function": "hang"}')
    with pytest.raises(TimeoutError, match=r"max_run \(50 ?ms\)"):
        ddq_queue.run(app)


@pytest.mark.parametrize(("limit", "error"), [(30, TypeError), (timedelta(0), ValueError)])
def test_a_bad_limit_fails_at_import(app, limit, error):
    with pytest.raises(error, match="max_run"):
        app.task(max_run=limit)
