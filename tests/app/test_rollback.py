"""Middleware commits an attempt if and only if the worker acks it."""

import asyncio
import contextlib
import threading
from datetime import timedelta

import pytest

from chaos.eventually import eventually
from ddq.app import current_job
from ddq.client import Client
from ddq.worker import DeadLetter, Verdict, executor

MS = timedelta(milliseconds=1)


def swallowing(_job):
    with contextlib.suppress(Exception):
        yield


def killing(_job):
    try:
        yield
    except Exception as error:
        raise DeadLetter from error


class Attempt:
    def __init__(self, app, queue):
        self.app, self.queue, self.ends, self.verdicts = app, queue, [], []
        self.is_settled = threading.Event()

        @app.middleware
        def transaction(_job):
            try:
                yield
                self.ends.append("commit")
            except Exception:
                self.ends.append("rollback")
                raise

    async def run(self, function, **options):
        def settled(_job, verdict):
            self.verdicts.append(verdict)
            self.is_settled.set()

        self.app.task(function).options(task_id="a").enqueue()
        async with Client(self.queue.address) as client:
            self.worker = self.app.worker(client, max_jobs=1, on_settled=settled, **options)
            await self.worker.run()
        return [*await eventually(lambda: self.ends, 30), *self.verdicts]

    def until_asked_to_stop(self):
        """Wait as a function does that never looks at its job."""
        while not current_job()._is_lost:
            self.is_settled.wait(0.01)


@pytest.fixture
def attempt(app, ddq_queue):
    return Attempt(app, ddq_queue)


@pytest.mark.parametrize("inner", [contextlib.nullcontext, swallowing, killing])
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_function_that_obeys_a_stop_by_returning(app, attempt, inner, is_async):
    def obey():
        attempt.worker.stop(now=True)
        current_job().wait_until_lost()

    async def obey_async():
        attempt.worker.stop(now=True)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    app.middleware(inner)
    assert await attempt.run(obey_async if is_async else obey) == ["rollback", Verdict.RELEASED]


async def test_a_function_that_ignores_max_run_and_finishes_long_after_it(attempt, monkeypatch):
    monkeypatch.setattr(executor, "CLEAN_UP_S", 0)
    monkeypatch.setattr(executor, "HUNG_S", 0)
    is_hung = threading.Event()
    monkeypatch.setattr(executor.Executor, "_abandon", lambda *_: is_hung.set())
    assert await attempt.run(is_hung.wait, max_run=200 * MS) == ["commit", Verdict.ACKED]


async def test_a_function_that_finishes_just_after_max_run(attempt):
    found = await attempt.run(attempt.until_asked_to_stop, max_run=200 * MS)
    assert found == ["commit", Verdict.ACKED]


@pytest.mark.slow
async def test_a_function_whose_lease_was_revoked(attempt, ddq_queue):
    def revoked():
        ddq_queue.client.cancel("shop", "a", revoke_lease=True)
        attempt.until_asked_to_stop()

    assert await attempt.run(revoked, lease=3_000 * MS) == ["rollback", Verdict.LOST]


async def test_a_function_whose_request_at_a_commit_failed(app, attempt):
    def dropped():
        current_job().failure = ConnectionError()

    app.middleware(swallowing)
    assert await attempt.run(dropped) == ["rollback", Verdict.NACKED]
