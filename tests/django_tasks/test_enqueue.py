"""What the backend accepts, and what it stores."""

import functools
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.tasks import TaskResultStatus, default_task_backend, task
from django.tasks.exceptions import InvalidTask
from django.test import override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe

from ddq.client import RetryPolicy
from ddq.django_tasks import queue_app, worker_apps
from ddq.ops.diagnosis.summaries import summarize

HOUR = timedelta(hours=1)


@task
def echo(*args, **kwargs):
    return args, kwargs


@task
def other():
    pass


def plain():
    pass


def generator():
    yield


nameless = task(lambda: None)


def test_the_payload_and_the_console_name_the_function(ddq_queue, sent):
    worker_apps()  # registers other tasks first
    result = echo.enqueue(7, again=True)
    (stored,) = ddq_queue.tasks("default")
    assert stored.payload == (
        b'{"function":"tests.django_tasks.test_enqueue.echo",'
        b'"arguments":{"args":[7],"kwargs":{"again":true}}}'
    )
    assert summarize(stored.payload).function == echo.module_path
    assert (result.id, result.status, result.attempts) == (stored.id, TaskResultStatus.READY, 0)
    assert (result.task, result.args, result.kwargs) == (echo, [7], {"again": True})
    assert sent == {"enqueued": [result], "started": [], "finished": []}


def test_arguments_arrive_as_with_djangos_own_backend(ddq_queue, sent):
    args = ((1, 2), b"text", mark_safe("<b>"), TaskResultStatus.READY, 10**30, 0.1, None, "ü\0")
    kwargs = {"using": range(2), "args": {}, "run_after": 0, "function": [False]}
    expected = echo.using(backend="immediate").enqueue(*args, **kwargs).return_value
    echo.enqueue(*args, **kwargs)
    echo.using(run_after=HOUR).enqueue({1: 2})
    ddq_queue.run(queue_app())
    assert [each.return_value for each in sent["finished"]] == [expected, [[{"1": 2}], {}]]


@pytest.mark.parametrize("value", [date(2030, 1, 1), {1}, b"\xff", float("nan"), "\ud800"])
def test_an_argument_without_a_json_form_is_rejected(value, ddq_queue, sent):
    with pytest.raises((TypeError, ValueError)):
        echo.enqueue(value)
    assert ddq_queue.tasks("default") == sent["enqueued"] == []


@pytest.mark.parametrize("use_tz", [True, False])
def test_run_after_is_the_due_time(use_tz, ddq_queue, sent):
    due = datetime.now(ZoneInfo("Asia/Tokyo")).replace(microsecond=0) + HOUR
    with override_settings(USE_TZ=use_tz, TIME_ZONE="Asia/Tokyo"):
        deferred = echo.using(run_after=due if use_tz else due.replace(tzinfo=None))
        deferred.enqueue()
        assert [each.due_time for each in ddq_queue.tasks("default")] == [due]
        ddq_queue.run(queue_app())
    (result,) = sent["finished"]
    assert result.task == deferred
    assert timezone.is_aware(result.enqueued_at) is use_tz


def test_run_after_may_be_a_timedelta_or_in_the_past(ddq_queue):
    start = datetime.now(UTC)
    echo.using(run_after=HOUR).enqueue()
    overdue = echo.using(run_after=start - HOUR).enqueue()
    assert list(ddq_queue.run(queue_app(), within=timedelta(0))) == [overdue.id]
    assert start + HOUR <= ddq_queue.tasks("default")[0].due_time < start + 2 * HOUR


def test_options_apply_to_all_tasks_unless_a_task_has_its_own(ddq_queue, configure):
    configure(
        topic_prefix="shop.",
        retry_policy=RetryPolicy(max_attempts=2),
        expire_after=HOUR,
        tasks={other.module_path: {"retry_policy": RetryPolicy(max_attempts=9)}},
    )
    echo.enqueue()
    other.using(queue_name="mail").enqueue()
    stored = ddq_queue.tasks("shop.default") + ddq_queue.tasks("shop.mail")
    found = [(each.retry_policy.max_attempts, each.expire_after) for each in stored]
    assert found == [(2, HOUR), (9, HOUR)]


def test_results_and_priorities_are_unsupported_in_djangos_way(ddq_queue):
    assert not default_task_backend.supports_get_result
    result = echo.enqueue()
    with pytest.raises(NotImplementedError):
        result.refresh()
    with pytest.raises(InvalidTask, match="does not support setting priority"):
        echo.using(priority=1)


@pytest.mark.parametrize(
    ("use", "message"),
    [
        (lambda: echo.using(queue_name="a b"), "the queue 'a b' cannot use the topic"),
        (lambda: echo.using(run_after=30), "give a datetime or a timedelta"),
        (lambda: echo.using(run_after=timezone.now().replace(tzinfo=None)), "aware"),
        (lambda: task(generator), "is a generator"),
        (nameless.enqueue, "declare the task with def"),
    ],
)
def test_a_task_that_could_not_run_is_invalid(use, message, ddq_queue, configure):
    configure(queues=[])
    with pytest.raises(InvalidTask, match=message):
        use()


def test_a_task_is_never_run_as_another_of_the_same_name(ddq_queue, sent):
    first = task(plain)
    second = task(functools.wraps(plain)(lambda: "second"))
    with pytest.raises(InvalidTask, match="two different tasks"):
        first.enqueue()
    second.enqueue()
    ddq_queue.run(queue_app())
    assert sent["finished"][0].return_value == "second"


def test_a_worker_builds_one_codec_for_all_tasks_of_a_queue():
    (app,) = worker_apps("mail")
    assert len(app.functions) > len({each.codec for each in app._functions.values()}) == 1


def test_threads_and_queues_share_one_connection(ddq_address, configure):
    configure(address=ddq_address)
    with ThreadPoolExecutor(1) as pool:
        from_thread = pool.submit(lambda: queue_app("mail")._connect()).result()
    try:
        assert queue_app()._connect() is from_thread
        assert from_thread.address == ddq_address
    finally:
        queue_app("mail").close()
