"""`keep_result`, from a function's return to its reader."""

import asyncio
import contextlib
import functools
import subprocess
import sys
import threading
from collections.abc import Awaitable
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated
from zoneinfo import ZoneInfo

import freezegun
import pytest
import time_machine
from pydantic import BaseModel, PlainSerializer, SecretStr

from ddq import errors
from ddq.app import App, AppGroup, ResultMismatch, TaskFunction
from ddq.client import Client
from ddq.testing import make_job
from ddq.worker import DeadLetter, Verdict
from tools.repo import ROOT


class Report(BaseModel):
    total: Decimal
    pages: int = 1


class Lazy:
    @property
    def __class__(self):
        raise ConnectionError


def returning(app, value, annotation=..., name="export", keep_result=True):
    def function():
        return value

    function.__annotations__ = {} if annotation is ... else {"return": annotation}
    return app.task(name=name, keep_result=keep_result)(function).options(task_id=name)


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (None, None),
        ({"ü": [1, 0.1, (2**80, None)]}, ...),
        (b"\xff", bytes),
        ({7: {date(2030, 1, 1)}}, dict[int, set[date]]),
        (datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin")), datetime),
        ([Report(total=Decimal("1.10"))], "list[Report] | None"),
    ],
)
def test_a_value_arrives_as_it_was_returned(app, ddq_queue, value, annotation):
    export = returning(app, value, annotation)
    export.enqueue()
    ddq_queue.run(app)
    assert repr(export.result("export", timeout_s=0)) == repr(value)


def test_the_stored_form_with_a_fake_job(app):
    job = make_job(returning(app, "ü", str).payload())
    app.handler(job)
    assert job.result.decode() == '{"function":"export","value":"ü"}'


@pytest.mark.parametrize("has_middleware", [False, True])
async def test_every_kind_of_function(app, ddq_queue, has_middleware):
    def plain(day: int) -> date:
        return date(2030, 1, day)

    async def coroutine(day: int) -> date:
        return plain(day)

    def awaitable(day: int) -> Awaitable[date]:
        return coroutine(day)

    if has_middleware:
        app.middleware(lambda _: contextlib.nullcontext())
    wrapped = functools.wraps(coroutine)(lambda *a, **k: coroutine(*a, **k))  # noqa: PLW0108
    waits = []
    for at, each in enumerate([plain, coroutine, awaitable, wrapped, functools.partial(coroutine)]):
        function = app.task(each, name=str(at), keep_result=True)
        waits.append(function.result_async(function.enqueue(2).id, timeout_s=60))
    *values, _ = await asyncio.gather(*waits, ddq_queue.run_async(app))
    assert values == [date(2030, 1, 2)] * 5


UNSTORABLE = {
    "object": (object(), ...),
    "lazy": (Lazy(), ...),
    "wrong type": ("x", int),
    "nan": (float("nan"), ...),
    "surrogate": ("\ud800", str),
    "lossy": (SecretStr("x"), SecretStr),
    "exit": (1, Annotated[int, PlainSerializer(lambda _: sys.exit())]),
    "large": ("x" * 65_536, str),
}


@pytest.mark.parametrize("case", UNSTORABLE)
def test_a_value_that_cannot_be_stored_is_dropped(app, ddq_queue, caplog, case):
    export = returning(app, *UNSTORABLE[case])
    export.enqueue()
    with pytest.raises(RuntimeError, match="shop/export succeeded, but its result was dropped"):
        ddq_queue.run(app)
    with pytest.raises(errors.ResultDropped, match="64 KiB" if case == "large" else "encode"):
        export.result("export", timeout_s=60)
    assert "dropped" in caplog.text


@pytest.mark.parametrize(
    ("annotation", "advice"), [("Undefined", "not defined at run"), (threading.Thread, "its id")]
)
def test_only_keep_result_looks_at_the_annotation(app, ddq_queue, annotation, advice):
    with pytest.raises(TypeError, match=f"export: the return value .*{advice}"):
        returning(app, 1, annotation)
    export = returning(app, 1, annotation, keep_result=False)
    export.enqueue()
    assert ddq_queue.run(app) == {"export": Verdict.ACKED}
    with pytest.raises(TypeError, match="keep_result=True"):
        export.result("export", timeout_s=60)
    with pytest.raises(errors.ResultMissing, match="without a result"):
        returning(App("shop"), 1).result("export", timeout_s=60)


@pytest.mark.parametrize(
    ("value", "cause", "wrong"),
    [
        (None, "dropped: export: value: Input should be", "64 KiB"),
        (bytes(51_000), "has 68,032 bytes", "encoded"),
    ],
    ids=["wrong type", "large"],
)
def test_the_warning_names_the_actual_cause(app, ddq_queue, caplog, value, cause, wrong):
    returning(app, value, bytes).enqueue()
    with pytest.raises(RuntimeError, match="64 KiB" if value else "Input should be") as raised:
        ddq_queue.run(app)
    assert cause in caplog.text
    assert wrong not in caplog.text + str(raised.value)


@pytest.mark.parametrize("span", [86_400, timedelta(days=1)])
def test_keep_result_is_no_duration(app, span):
    with pytest.raises(TypeError, match=r"keep_result is .*True or False.*tombstone_retention"):
        returning(app, 1, keep_result=span)


def test_each_end_has_its_own_error(app, ddq_queue):
    @app.task(keep_result=True)
    def fail() -> int:
        raise DeadLetter("secret")

    with pytest.raises(errors.TaskNotFound):
        fail.result("no topic yet", timeout_s=60)
    dead, cancelled = fail.enqueue().id, fail.enqueue().id
    fail.cancel(cancelled)
    ddq_queue.run(app, raise_errors=False)
    with pytest.raises(errors.TaskDead, match="secret"):
        fail.result(dead, timeout_s=60)
    with pytest.raises(errors.TaskCancelled):
        fail.result(cancelled, timeout_s=60)
    with pytest.raises(ResultMismatch, match="a call of fail, not of export"):
        returning(app, 1).result(dead, timeout_s=60)


@pytest.mark.parametrize("size", [1, 100_000])
async def test_a_failure_of_another_function_during_the_wait_stays_hidden(
    app, ddq_queue, monkeypatch, size
):
    @app.task
    def fail(text: str) -> None:
        raise DeadLetter("secret")

    was_read, get_task = threading.Event(), Client.get_task

    async def noted(*arguments, **options):
        task = await get_task(*arguments, **options)
        was_read.set()
        return task

    monkeypatch.setattr(Client, "get_task", noted)
    task = await fail.enqueue_async("x" * size)
    waiter = asyncio.create_task(returning(app, 1).result_async(task.id, timeout_s=60))
    assert await asyncio.to_thread(was_read.wait, 60)
    await asyncio.to_thread(ddq_queue.run, app, raise_errors=False)
    with pytest.raises(ResultMismatch, match="a call of fail, not of export"):
        await waiter


@pytest.mark.parametrize(
    "freeze", [freezegun.freeze_time, functools.partial(time_machine.travel, tick=False)]
)
@pytest.mark.slow
def test_a_wait_ends_under_a_frozen_clock(app, ddq_queue, freeze):
    export = returning(app, 1)
    with freeze("2030-01-01"):
        export.enqueue()
        with pytest.raises(errors.TaskPending):
            export.result("export", timeout_s=1)
        ddq_queue.run(app)
        assert export.result("export", timeout_s=60) == 1


def test_a_function_reads_only_the_results_of_its_names(app, ddq_queue):
    old = returning(app, "x", name="old")
    old.enqueue()
    ddq_queue.run(app)
    assert app.task(old, name="new", keep_result=True).result("old", timeout_s=0) == "x"
    with pytest.raises(ResultMismatch, match="a call of old, not of export"):
        returning(app, "x").result("old", timeout_s=0)
    with pytest.raises(ResultMismatch, match="does not fit the return annotation of old: value"):
        returning(App("shop"), 1, int, name="old").result("old", timeout_s=0)
    ddq_queue.client.enqueue("shop", task_id="raw")
    ddq_queue.run("shop", lambda job: job.set_result(b"\xff"))
    with pytest.raises(ResultMismatch, match=r"Client\.wait"):
        old.result("raw", timeout_s=0)


def test_a_task_waits_only_for_another_topic(app, ddq_queue):
    export, other = returning(app, 1), App("other")

    def read(timeout_s: float):
        assert export.result("export", timeout_s=timeout_s) == 1

    export.enqueue()
    (own := app.task(read)).enqueue(0)
    other.task(read).enqueue(60)
    assert [*(ddq_queue.run(app) | ddq_queue.run(other)).values()] == [Verdict.ACKED] * 3
    own.enqueue(60)
    with pytest.raises(RuntimeError, match="cannot wait for shop/export"):
        ddq_queue.run(app)


def test_a_recurring_task_keeps_no_result(app):
    with pytest.raises(TypeError, match="remove keep_result"):
        app.recurring(every=timedelta(hours=1), keep_result=True)


TYPED = """from typing import Any, Coroutine, assert_type
from ddq.app import App, TaskFunction
@App("shop").task(keep_result=True, key_limit=1)
def plain(order: int) -> str: return ""
@App("shop").task(keep_result=True)
async def coroutine(order: int) -> list[int]: return []
a: TaskFunction[[int], str] = plain
b: TaskFunction[..., Coroutine[Any, Any, list[int]]] = coroutine
async def read() -> None:
    assert_type(plain.options(key="k").result("a", timeout_s=1), str)
    assert_type(await plain.result_async("a", timeout_s=1), str)
    assert_type(coroutine.result("a", timeout_s=1), list[int])
    assert_type(await coroutine.result_async("a", timeout_s=1), list[int])
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_type_checker_sees_the_result():
    assert TaskFunction[[int], str].__origin__ is TaskFunction
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "-c", TYPED]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_wait_for_an_app_of_the_same_worker_warns_once(ddq_queue, caplog, is_shared):
    web, reports = App(f"web-{is_shared}"), App("reports")
    export = returning(reports, 7)

    @web.task
    def show():
        assert export.result("export", timeout_s=60) == 7

    export.enqueue()
    await ddq_queue.run_async(reports)
    web.enqueue_many([show.prepare(), show.prepare()])
    async with Client(ddq_queue.address) as client:
        worker = (AppGroup(web, reports) if is_shared else web).worker(client, max_jobs=2)
        await worker.run()
    assert worker.stats.verdicts[Verdict.ACKED] == 2
    assert caplog.text.count("run reports in a worker of its own") == is_shared
