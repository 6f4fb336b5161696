"""How a worker runs a task: its context, its signals, and the payloads that it leaves alone."""

import asyncio
import json
import sys
from datetime import timedelta

import pytest
from django.tasks import TaskResultStatus, task
from django.tasks.signals import task_finished, task_started
from django.utils.asyncio import async_unsafe
from django.utils.functional import SimpleLazyObject

from ddq.app import current_job
from ddq.client import RetryPolicy, TaskState
from ddq.django_tasks import queue_app, worker_apps
from ddq.worker import DeadLetter, Snooze, Verdict

ONCE = RetryPolicy(max_attempts=1)


def act(context, action):
    match action:
        case "fail":
            raise KeyError(f"attempt {context.attempt}")
        case "give up":
            raise DeadLetter("hopeless")
        case "snooze":
            raise Snooze(timedelta(hours=1))
        case "fail at commit":
            current_job().failure = OSError()
        case "return an object":
            return object()
        case "stop":
            current_job().lose()
            return current_job().is_lost
    return context.task_result.id, context.task_result.status, context.attempt


@task(takes_context=True)
def in_thread(context, action=None):
    return act(context, action)


@task(takes_context=True)
async def in_loop(context, action=None):
    await asyncio.sleep(0)
    return act(context, action)


@task(takes_context=True)
def returns_coroutine(context, action=None):
    return in_loop.func(context, action)


@task
async def endless():
    await asyncio.Event().wait()


@task(backend="immediate", priority=5)
def of_another_backend():
    pass


@pytest.fixture(params=[in_thread, in_loop], ids=lambda each: each.name)
def actor(request):
    return request.param


def verdicts(ddq_queue):
    return list(ddq_queue.run(queue_app(), raise_errors=False).values())


def enqueue_raw(ddq_queue, function, **arguments):
    call = {"function": function, "arguments": arguments}
    ddq_queue.client.enqueue("default", json.dumps(call).encode())


@pytest.mark.parametrize("actor", [in_thread, in_loop, returns_coroutine])
def test_a_task_gets_its_context_and_sends_signals(actor, ddq_queue, sent, connect):
    # Like a query, this receiver fails in an event loop.
    connect(task_started, async_unsafe(lambda **_: None))
    result = actor.using(queue_name="mail").enqueue()
    assert ddq_queue.run(queue_app("mail")) == {result.id: Verdict.ACKED}
    (started,), (finished,) = sent["started"], sent["finished"]
    assert (started.status, started.task) == (TaskResultStatus.RUNNING, result.task)
    assert finished.status == TaskResultStatus.SUCCESSFUL
    assert finished.return_value == [result.id, "RUNNING", 1]
    assert finished.enqueued_at <= finished.started_at <= finished.finished_at


def test_only_the_last_failure_finishes_a_task(actor, ddq_queue, sent, configure, caplog):
    configure(retry_policy=RetryPolicy(max_attempts=2, initial_backoff=timedelta(minutes=5)))
    actor.enqueue("fail")
    assert (verdicts(ddq_queue), sent["finished"]) == ([Verdict.NACKED], [])
    assert verdicts(ddq_queue) == [Verdict.DEAD]
    assert [each.attempts for each in sent["started"]] == [1, 2]
    (finished,) = sent["finished"]
    assert finished.errors[0].exception_class is KeyError
    assert "attempt 2" in finished.errors[0].traceback
    (logged,) = [each for each in caplog.records if each.levelname == "ERROR"]
    assert (logged.name, logged.exc_info[0]) == ("django.tasks", KeyError)


@pytest.mark.parametrize(
    ("action", "policy", "verdict", "statuses"),
    [
        ("give up", None, Verdict.DEAD, ["FAILED"]),
        ("fail at commit", ONCE, Verdict.DEAD, ["FAILED"]),
        ("snooze", ONCE, Verdict.SNOOZED, []),
        ("stop", ONCE, Verdict.DEAD, []),
        ("stop", None, Verdict.RELEASED, []),
        ("fail", None, Verdict.DEAD, ["FAILED"]),
        ("fail", RetryPolicy(), Verdict.NACKED, []),
        ("return an object", None, Verdict.ACKED, ["SUCCESSFUL"]),
    ],
)
def test_the_signal_agrees_with_the_queue(
    action, policy, verdict, statuses, actor, ddq_queue, sent, configure
):
    configure(retry_policy=policy)
    actor.enqueue(action)
    assert verdicts(ddq_queue) == [verdict]
    assert [each.status for each in sent["finished"]] == statuses


@pytest.mark.parametrize(
    ("signal", "verdict"), [(task_started, Verdict.DEAD), (task_finished, Verdict.ACKED)]
)
def test_a_broken_receiver_never_repeats_finished_work(signal, verdict, actor, ddq_queue, connect):
    connect(signal, lambda **_: 1 / 0)
    actor.enqueue()
    assert verdicts(ddq_queue) == [verdict]


def test_max_run_stops_a_task_and_tells_the_error_hook(ddq_queue, sent, configure):
    configure(retry_policy=ONCE, tasks={endless.module_path: {"max_run": timedelta(seconds=0.05)}})
    errors = []
    queue_app().on_error(lambda _, error: errors.append(type(error)))
    endless.enqueue()
    assert verdicts(ddq_queue) == [Verdict.DEAD]
    assert (errors, sent["finished"]) == ([TimeoutError], [])


def test_a_payload_can_name_only_a_declared_task(ddq_queue, configure, tmp_path, monkeypatch):
    (tmp_path / "unlisted.py").write_text("from django.tasks import task\n@task\ndef run(): ...")
    monkeypatch.syspath_prepend(tmp_path)
    enqueue_raw(ddq_queue, "unlisted.run")
    enqueue_raw(ddq_queue, f"{__name__}.act")
    worker_apps()
    assert verdicts(ddq_queue) == [Verdict.SNOOZED] * 2
    assert "unlisted" not in sys.modules
    configure(imports=["unlisted"])
    worker_apps()
    assert set(verdicts(ddq_queue)) == {Verdict.ACKED, Verdict.SNOOZED}


@pytest.mark.parametrize("arguments", [{"kwargs": {"theme": "dark"}}, {"args": [1, 2]}])
def test_a_call_of_a_newer_signature_waits(actor, ddq_queue, sent, arguments):
    enqueue_raw(ddq_queue, actor.module_path, **arguments)
    worker_apps()
    assert (verdicts(ddq_queue), sent["started"]) == ([Verdict.SNOOZED], [])


def test_a_call_that_does_not_fit_waits_and_says_why(ddq_queue):
    enqueue_raw(ddq_queue, in_thread.module_path, args="fail")
    worker_apps()
    assert verdicts(ddq_queue) == [Verdict.SNOOZED]
    assert "arguments.args" in ddq_queue.tasks("default", TaskState.SCHEDULED)[0].snooze_reason


def test_a_worker_finds_a_task_of_another_backend(ddq_queue, sent, monkeypatch):
    monkeypatch.setitem(globals(), "lazy", SimpleLazyObject(lambda: pytest.fail("evaluated")))
    enqueue_raw(ddq_queue, of_another_backend.module_path)
    worker_apps()
    assert verdicts(ddq_queue) == [Verdict.ACKED]
    assert sent["finished"][0].backend == "default"


@pytest.mark.parametrize(
    ("options", "action", "verdict", "statuses"),
    [
        ({"at_most_once": True}, "stop", Verdict.DEAD, []),
        ({"at_most_once": True}, "fail", Verdict.DEAD, ["FAILED"]),
        ({"retry_on": (OSError,)}, "fail", Verdict.DEAD, ["FAILED"]),
        ({"retry_on": Exception}, "fail", Verdict.NACKED, []),
        ({"retry_on": (LookupError,)}, "fail", Verdict.NACKED, []),
    ],
)
def test_one_task_may_limit_its_retries(
    options, action, verdict, statuses, actor, ddq_queue, sent, configure
):
    configure(retry_policy=RetryPolicy(max_attempts=3), tasks={actor.module_path: options})
    actor.enqueue(action)
    endless.using(queue_name="mail").enqueue()
    attempts = [ddq_queue.tasks(each)[0].retry_policy.max_attempts for each in ("default", "mail")]
    assert attempts == [1 if "at_most_once" in options else 3, 3]
    assert verdicts(ddq_queue) == [verdict]
    assert [each.status for each in sent["finished"]] == statuses


def test_one_task_may_keep_its_retries_while_the_others_run_at_most_once(ddq_queue, configure):
    own = {"retry_policy": RetryPolicy(max_attempts=3)}
    configure(at_most_once=True, tasks={in_thread.module_path: own})
    first, second = in_thread.enqueue("fail"), in_loop.enqueue("fail")
    found = ddq_queue.run(queue_app(), raise_errors=False)
    assert found == {first.id: Verdict.NACKED, second.id: Verdict.DEAD}
