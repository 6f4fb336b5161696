"""An App's middleware, and its hooks for a worker's start and stop."""

import asyncio
import contextlib
import contextvars
import re
import runpy
import sqlite3
import threading
from datetime import timedelta

import pytest

from ddq.app import current_job
from ddq.client import Client, RetryPolicy
from ddq.config import UNLIMITED_ATTEMPTS
from ddq.testing import make_job
from ddq.worker import DeadLetter, Verdict
from tools.repo import ROOT

tenant = contextvars.ContextVar("tenant", default=None)


async def work(app, ddq_queue, count):
    async with Client(ddq_queue.address) as client:
        await app.worker(client, max_jobs=count, concurrency=1, handle_signals=False).run()


@pytest.mark.parametrize("kind", ["sync", "async", "async from another producer"])
async def test_middleware_runs_in_order_in_the_thread_and_context_of_the_task(app, ddq_queue, kind):
    seen, threads = [], set()

    def note(what):
        seen.append((what, tenant.get()))
        threads.add(threading.current_thread())

    @app.middleware
    def outer(job):
        note(f"outer {app.function_name(job)}")
        tenant.set(job.id)
        yield
        note("/outer")

    @app.middleware
    @contextlib.contextmanager
    def inner(job):
        note("inner")
        yield
        note("/inner")

    async def waiting():
        note("task")

    task = app.task((lambda: note("task")) if kind == "sync" else waiting, name="ship")
    foreign = b'{"arguments": {}, "function": "ship"}'
    ddq_queue.client.enqueue("shop", foreign if "another" in kind else task.payload(), task_id="a")
    await work(app, ddq_queue, 1)
    inside = [(what, "a") for what in ("inner", "task", "/inner", "/outer")]
    assert seen == [("outer ship", None), *inside]
    assert [each is threading.current_thread() for each in threads] == [kind != "sync"]


def test_middleware_also_wraps_the_coroutine_that_a_sync_wrapper_returns(app, ddq_queue):
    seen = []

    @app.middleware
    def choose(job):
        token = tenant.set("ann")
        yield
        tenant.reset(token)

    async def note():
        seen.append(tenant.get())

    def wrapper():
        return note()

    app.task(wrapper).enqueue()
    ddq_queue.run(app)
    assert seen == ["ann"]


@pytest.mark.parametrize("is_async", [False, True])
def test_middleware_sees_the_error_and_decides_the_verdict(app, ddq_queue, is_async):
    @app.middleware
    def judge(job):
        with contextlib.suppress(KeyError):
            yield
        if job.id == "spoiled":
            raise OSError("commit failed")

    def run():
        if error := {"ignored": KeyError, "failed": ValueError}.get(current_job().id):
            raise error

    async def run_async():
        run()

    task = app.task(run_async if is_async else run)
    verdicts = {"ignored": Verdict.ACKED, "failed": Verdict.NACKED, "spoiled": Verdict.NACKED}
    for task_id in verdicts:
        task.options(task_id=task_id).enqueue()
    assert ddq_queue.run(app, raise_errors=False) == verdicts


def test_async_middleware_wraps_async_tasks_and_is_rejected_beside_sync_ones(app, ddq_queue):
    seen = []

    @app.middleware
    async def around(job):
        seen.append(await asyncio.sleep(0, "before"))
        yield

    @app.task
    async def ship():
        seen.append("task")

    ship.enqueue()
    ddq_queue.client.enqueue("shop", b'{"function":"of_a_newer_version","arguments":{}}')
    assert set(ddq_queue.run(app, raise_errors=False).values()) == {Verdict.ACKED, Verdict.SNOOZED}
    assert seen[:2] == ["before", "task"]
    app.task(lambda: None, name="blocking")
    with pytest.raises(TypeError, match="around is async and cannot wrap the sync function 'blo"):
        ddq_queue.run(app)


async def forgot_to_yield(job): ...


def takes_nothing():
    yield


@pytest.mark.parametrize(
    ("decorator", "function", "message"),
    [
        ("middleware", forgot_to_yield, "yields where the task runs"),
        ("middleware", takes_nothing, "must take one argument"),
        ("on_start", takes_nothing, "without yield"),
        ("on_stop", forgot_to_yield, "get no arguments"),
    ],
)
def test_a_hook_that_could_not_run_is_rejected_at_import(app, decorator, function, message):
    with pytest.raises(TypeError, match=message):
        getattr(app, decorator)(function)


def test_middleware_without_yield_fails_the_attempt_with_the_remedy(app, ddq_queue):
    app.middleware(lambda job: None)
    app.task(lambda: pytest.fail("ran unwrapped")).enqueue()
    with pytest.raises(TypeError, match="returned NoneType; yield where the task runs"):
        ddq_queue.run(app)


@pytest.mark.parametrize("runner", ["worker", "fixture"])
def test_start_hooks_run_before_the_tasks_and_every_stop_hook_after(app, ddq_queue, runner):
    seen = []
    app.on_start(lambda: tenant.set("ann"))
    app.on_stop(lambda: seen.append("last"))
    app.on_stop(lambda: 1 / 0)

    @app.on_start
    async def start():
        seen.append(f"start {tenant.get()}")

    @app.on_stop
    async def stop():
        seen.append("stop")

    app.task(lambda: seen.append(f"task {tenant.get()}")).enqueue()
    with pytest.raises(ZeroDivisionError):
        asyncio.run(work(app, ddq_queue, 1)) if runner == "worker" else ddq_queue.run(app)
    assert seen == ["start ann", "task ann", "stop", "last"]


async def test_a_worker_whose_start_hook_fails_takes_no_task(app, ddq_queue, caplog):
    @app.on_start
    def connect():
        raise ConnectionRefusedError

    app.task(lambda: None).enqueue()
    with pytest.raises(ConnectionRefusedError):
        await work(app, ddq_queue, 1)
    assert [task.attempt for task in ddq_queue.tasks("shop")] == [0]
    assert "the hook connect failed" in caplog.messages


def test_the_sqlalchemy_example_commits_or_rolls_back_each_task(ddq_queue, tmp_path, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{tmp_path}/db")
    monkeypatch.syspath_prepend(ROOT / "examples/sqlalchemy")
    example = runpy.run_module("accounts")
    example["open_accounts"].options(task_id="a").enqueue(["ann", ""])
    example["open_accounts"].options(task_id="b").enqueue(["bob"])
    verdicts = ddq_queue.run(example["app"], raise_errors=False)
    assert verdicts == {"a": Verdict.NACKED, "b": Verdict.ACKED}
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as database:
        assert database.execute("select name from accounts").fetchall() == [("bob",)]
    assert [call.id for call in ddq_queue.enqueued(example["remind_idle"])] == ["idle:bob"]
    example["engine"].dispose()


@pytest.mark.parametrize("name", ["DJANGO.md", "OUTBOX.md"])
def test_the_page_quotes_the_examples(name):
    page = (ROOT / "docs" / name).read_text()
    quoted = re.findall(r"<!-- from: (\S+) -->\n```python\n(.*?)```", page, flags=re.DOTALL)
    assert len(quoted) == page.count("```python") > 0
    for path, text in quoted:
        assert text in (ROOT / path).read_text()


def test_middleware_runs_only_around_a_function_that_runs(app, ddq_queue):
    seen = []

    @app.middleware
    def around(job):
        seen.append(app.arguments(job))
        with contextlib.suppress(Exception):
            yield

    @app.task
    def ship(order: int, express: bool = False): ...

    @app.recurring(cron="@daily", args=["eu"])
    def report(region: str): ...

    calls = {
        "unknown": (b'{"function":"newer","arguments":{}}', Verdict.SNOOZED),
        "no call": (b"?", Verdict.DEAD),
        "bad argument": (b'{"function":"ship","arguments":{"order":"x"}}', Verdict.SNOOZED),
        "obsolete": (b'{"function":"report","occurrence":"2030-01-01T01:00:00Z"}', Verdict.SNOOZED),
        "call": (ship.payload(7), Verdict.ACKED),
        "occurrence": (b'{"function":"report","occurrence":"2030-01-01T00:00:00Z"}', Verdict.ACKED),
    }
    for task_id, (payload, _) in calls.items():
        ddq_queue.client.enqueue("shop", payload, task_id=task_id)
    verdicts = ddq_queue.run(app, raise_errors=False)
    assert verdicts == {task_id: verdict for task_id, (_, verdict) in calls.items()}
    assert seen == [{"order": 7}, {"region": "eu"}]
    for name in ("unknown", "no call", "bad argument"):
        assert app.arguments(make_job(calls[name][0])) is None


def test_the_documented_hook_sees_only_final_failures(ddq_queue, capsys):
    page, names = (ROOT / "docs/PYTHON.md").read_text(), {}
    example = re.search(r"tested: final failure -->\n```python\n(.*?)```", page, flags=re.DOTALL)
    exec(example[1], names)  # noqa: S102 - the page's own example

    @names["app"].task(retry_policy=RetryPolicy(max_attempts=2))
    def send(to: list[str]):
        raise DeadLetter if to.pop() == "nobody" else OSError

    send.enqueue(["nobody"])
    send.enqueue(["ann"])
    send.options(retry_policy=RetryPolicy(UNLIMITED_ATTEMPTS)).enqueue(["bob"])
    for final in ("nobody", "ann"):
        ddq_queue.run(names["app"], raise_errors=False)
        assert capsys.readouterr().out == f"gave up on send {{'to': ['{final}']}}\n"
    ddq_queue.client.enqueue("mail", b"junk")
    ddq_queue.run(names["app"], raise_errors=False)
    assert capsys.readouterr().out == "gave up on None b'junk'\n"
    assert [make_job(attempt=2, max_attempts=n).is_last_attempt for n in (None, 3, 2)] == [0, 0, 1]


@pytest.mark.parametrize("now", [False, True])
async def test_a_stopped_worker_does_not_wait_for_a_start_hook_that_hangs(app, ddq_queue, now):
    release, stopped = threading.Event(), []

    @app.on_start
    def hang():
        worker.stop(now=now)
        release.wait(60)

    app.on_stop(lambda: stopped.append(True))
    async with Client(ddq_queue.address) as client:
        worker = app.worker(client, grace=timedelta(seconds=600 if now else 0.05))
        await asyncio.wait_for(worker.run(), 30)
    release.set()
    assert stopped == []


async def test_a_start_hook_may_finish_within_the_grace_period(app, ddq_queue):
    stopped = []

    @app.on_start
    async def start():
        worker.stop()
        await asyncio.sleep(0.05)

    app.on_stop(lambda: stopped.append(True))
    async with Client(ddq_queue.address) as client:
        worker = app.worker(client)
        await worker.run()
    assert stopped == [True]
