"""The options at_most_once and retry_on, and the last error of a dead task."""

import asyncio
import contextlib
import signal
import threading
from datetime import timedelta

import pytest

from ddq.app import current_job
from ddq.client import Client, RetryPolicy, TaskState
from ddq.config import LIMITS
from ddq.worker import DeadLetter, Retry, Snooze, Verdict
from tests.app.work_command import command, until

__all__ = ["command"]


def run_one(ddq_queue, app):
    """Run the only pending task, and return it with its verdict."""
    ((task_id, verdict),) = ddq_queue.run(app, raise_errors=False).items()
    return ddq_queue.client.get_task(app.topic, task_id), verdict


def raising(error):
    def fail():
        raise error

    return fail


@pytest.mark.parametrize(
    ("error", "retry_on", "verdict"),
    [
        (ConnectionResetError(), (ConnectionError, TimeoutError), Verdict.NACKED),
        (ConnectionResetError(), ConnectionError, Verdict.NACKED),
        (KeyError("vat"), [ConnectionError], Verdict.DEAD),
        (SystemExit(), (Exception,), Verdict.DEAD),
        (ConnectionError(), (), Verdict.DEAD),
        (Retry("later"), (), Verdict.NACKED),
        (Snooze(timedelta(hours=1)), (), Verdict.SNOOZED),
        (DeadLetter("never"), (Exception,), Verdict.DEAD),
        (ExceptionGroup("", [OSError(), ExceptionGroup("", [OSError()])]), OSError, Verdict.NACKED),
        (ExceptionGroup("", [OSError(), KeyError()]), OSError, Verdict.DEAD),
    ],
)
def test_only_the_named_exceptions_are_retried(ddq_queue, app, error, retry_on, verdict):
    seen = []
    app.on_error(lambda job, failure: seen.append((failure, job.is_last_attempt)))
    app.task(retry_on=retry_on)(raising(error)).enqueue()
    task, found = run_one(ddq_queue, app)
    assert found is verdict
    if not isinstance(error, Snooze | DeadLetter):
        assert seen == [(error, verdict is Verdict.DEAD)]
    if isinstance(error, KeyError):
        assert task.last_error.startswith("KeyError: 'vat'\nTraceback")


def test_retry_on_judges_the_exception_that_leaves_the_middleware(ddq_queue, app):
    @app.middleware
    def commit(_job):
        yield
        raise KeyError

    app.task(lambda: None, name="send", retry_on=OSError).enqueue()
    assert run_one(ddq_queue, app)[1] is Verdict.DEAD


def test_a_timeout_is_retried_whatever_retry_on_says(ddq_queue, app):
    @app.task(retry_on=(), max_run=timedelta(milliseconds=20))
    async def hang():
        await asyncio.Event().wait()

    hang.enqueue()
    assert run_one(ddq_queue, app)[1] is Verdict.NACKED


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"at_most_once": "yes"}, "True or False"),
        ({"retry_on": "OSError"}, "give exception classes"),
        ({"retry_on": (OSError(),)}, "give exception classes"),
        ({"at_most_once": True, "retry_on": OSError}, "remove it or retry_on"),
        ({"at_most_once": True, "retry_policy": RetryPolicy(3)}, "max_attempts of retry_policy"),
    ],
)
def test_wrong_options_are_rejected_at_the_declaration(app, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        app.task(**options)


@pytest.mark.parametrize(
    ("error", "verdict"),
    [
        (OSError(), Verdict.DEAD),
        (Retry("later"), Verdict.DEAD),
        (Retry("later", delay=timedelta(hours=1)), Verdict.DEAD),
        (Snooze(timedelta(hours=1)), Verdict.SNOOZED),
    ],
)
def test_at_most_once_holds_for_a_call_that_was_stored_with_retries(ddq_queue, app, error, verdict):
    send = app.task(raising(error), at_most_once=True)
    ddq_queue.client.enqueue(app.topic, send.payload())
    task, found = run_one(ddq_queue, app)
    assert (found, "rejected" in task.last_error) == (verdict, False)


def test_a_call_that_runs_at_most_once_is_stored_with_one_attempt(ddq_queue, app):
    send = app.recurring(cron="@daily", name="send", at_most_once=True)(lambda: None)
    send.enqueue()
    send.options(retry_policy=RetryPolicy(5)).enqueue()
    app.enqueue_many([send.prepare()])
    assert [each.retry_policy.max_attempts for each in ddq_queue.tasks(app.topic)] == [1] * 3
    assert app._series["send"].retry_policy.max_attempts == 1


def test_a_second_attempt_does_not_start_until_a_redrive(ddq_queue, app):
    runs, client = [], ddq_queue.client
    send = app.task(lambda: runs.append(1), name="send", at_most_once=True)
    client.enqueue(app.topic, send.payload())
    ddq_queue.run(app.topic, lambda _: 1 / 0, raise_errors=False)
    task, verdict = run_one(ddq_queue, app)
    assert (verdict, runs) == (Verdict.DEAD, [])
    assert "at_most_once=True: ZeroDivisionError" in task.last_error
    client.redrive(app.topic, [task.id])
    assert (run_one(ddq_queue, app)[1], runs) == (Verdict.ACKED, [1])


@pytest.mark.parametrize(
    ("where", "options", "state"),
    [
        ("sync", {"at_most_once": True}, TaskState.DEAD),
        ("async", {"at_most_once": True}, TaskState.DEAD),
        ("middleware", {"at_most_once": True}, TaskState.READY),
        ("sync", {"retry_policy": RetryPolicy(max_attempts=1)}, TaskState.DEAD),
        ("sync", {"retry_on": ()}, TaskState.READY),
    ],
)
async def test_a_shutdown_releases_a_task_unless_it_has_started_and_runs_at_most_once(
    ddq_queue, app, where, options, state
):
    stopping, runs, errors = threading.Event(), [], []
    app.on_error(lambda _, error: errors.append(type(error)))

    @app.middleware
    def wait(_job):
        if where == "middleware":
            worker.stop(now=True)
            until(lambda: current_job()._is_lost)
        yield

    def in_thread():
        runs.append(1)
        worker.stop(now=True)
        current_job().wait_until_lost(30)

    async def in_loop():
        runs.append(1)
        worker.stop(now=True)
        await asyncio.to_thread(stopping.wait, 30)

    sent = await app.task(in_loop if where == "async" else in_thread, **options).enqueue_async()
    async with Client(ddq_queue.address) as client:
        worker = app.worker(client, handle_signals=False, concurrency=1)
        await worker.run()
        stopping.set()
        task = await client.get_task(app.topic, sent.id)
    assert (task.state, len(runs)) == (state, where != "middleware")
    assert errors == [DeadLetter] * (state is TaskState.DEAD)
    assert ("only one attempt" in task.last_error) == (state is TaskState.DEAD)


ONCE = """
import time
from ddq.app import App

app = App("unruly")
app.task(lambda: (print("began 0"), time.sleep(100)), name="once", at_most_once=True)
app.task(lambda: time.sleep(100), name="hang", max_run=__import__("datetime").timedelta(seconds=1))
"""


@pytest.mark.long
@pytest.mark.parametrize("cause", ["deploy", "replaced process"])
def test_a_handler_that_ignores_the_stop_of_its_process_is_not_released(command, cause):
    (command.folder / "once.py").write_text(ONCE)
    command.enqueue("once", *["hang"] * (cause != "deploy"))
    command.start("once:app --processes 1 -c 2 --grace 0s --lease 6s")
    command.pid("began")
    if cause == "deploy":
        command.process.send_signal(signal.SIGTERM)

    def is_dead():
        dead = command.client.list_tasks("unruly", TaskState.DEAD)
        return any("only one attempt" in each.last_error for each in dead)

    until(lambda: is_dead() or len(command.pids("began")) > 1 or command.process.poll() is not None)
    with contextlib.suppress(ProcessLookupError):
        command.process.terminate()
    command.status()
    assert (is_dead(), len(command.pids("began"))) == (True, 1)


@pytest.mark.parametrize("message", ["vat", "v" * 10_000], ids=["short", "long"])
@pytest.mark.parametrize(
    ("kind", "attempts", "has_cause"), [(DeadLetter, 5, True), (Retry, 1, True), (Retry, 5, False)]
)
def test_a_dead_task_keeps_the_cause_of_its_reason(
    ddq_queue, app, kind, attempts, has_cause, message
):
    @app.task(retry_policy=RetryPolicy(attempts))
    def render_invoice():
        try:
            {}[message]
        except KeyError as error:
            raise kind("not retried") from error

    render_invoice.enqueue()
    reason, _, rest = run_one(ddq_queue, app)[0].last_error.partition("\n")
    assert (reason, bool(rest)) == ("not retried", has_cause)
    assert (rest.startswith("KeyError: 'v") and "render_invoice" in rest) == has_cause
    assert len(rest) < LIMITS.error_max_bytes
