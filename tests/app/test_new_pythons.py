"""Eager tasks (Python 3.12) and lazy annotations (3.14)."""

import asyncio
import functools
import inspect
import sys

import pytest

from ddq.app import App
from ddq.base.spawning import start_soon
from ddq.client import Client
from ddq.worker import Worker


def custom_factory(loop, work, **options):
    return asyncio.Task(work, loop=loop, **options)


FACTORIES = [custom_factory, asyncio.eager_task_factory]


@pytest.mark.parametrize("factory", FACTORIES)
async def test_work_begins_after_its_task_is_stored(factory):
    asyncio.get_running_loop().set_task_factory(factory)

    async def work():
        return asyncio.current_task() is task

    task = start_soon(work())
    assert await task
    task = start_soon(cancelled := work())
    task.cancel()
    await asyncio.wait([task])
    assert inspect.getcoroutinestate(cancelled) == inspect.CORO_CLOSED


@pytest.mark.parametrize("factory", FACTORIES)
async def test_a_client_and_a_worker_run_under_a_task_factory(ddq_queue, factory):
    asyncio.get_running_loop().set_task_factory(factory)

    async def handle(_job):
        pass

    async with asyncio.timeout(15), Client(ddq_queue.address) as client:
        await asyncio.gather(*(client.enqueue("mail") for _ in range(5)))
        worker = Worker(client, "mail", handle, max_jobs=5)
        await worker.run()
    assert worker.stats.delivered == 5


SOURCE = """
def task() -> Missing: ...
def middleware(job: Missing) -> missing.Iterator[None]: yield
def on_start(rate: Missing | None = None) -> Missing: ...
async def on_stop() -> Missing: ...
def on_error(job: Missing, error: Missing): ...
"""


@pytest.mark.parametrize("wrap", [lambda function: function, functools.partial])
def test_annotations_may_exist_only_for_type_checkers(ddq_queue, wrap):
    names, app = {}, App("shop")
    future = "from __future__ import annotations" if sys.version_info < (3, 14) else ""
    exec(future + SOURCE, names)  # noqa: S102
    for kind in ("middleware", "on_start", "on_stop", "on_error"):
        getattr(app, kind)(wrap(names[kind]))
    app.task(wrap(names["task"])).enqueue()
    assert ddq_queue.run(app)
