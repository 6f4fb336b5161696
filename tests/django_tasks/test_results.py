"""`get_result` and `refresh`, with the option `results`."""

import asyncio
import contextlib
import copy
import sqlite3
from datetime import timedelta

import pytest
from django.core.exceptions import PermissionDenied
from django.db import connection, transaction
from django.tasks import default_task_backend, task
from django.tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings

from ddq import errors
from ddq.client import Client, NewTask, ResultStatus, RetryPolicy
from ddq.django_tasks import ids, queue_app
from ddq.outbox import Outbox


@task(queue_name="mail")
def measure(text, times=1):
    return len(text), "x" * times if times else object()


@task(takes_context=True)
async def own_status(context):
    await context.task_result.arefresh()
    return context.task_result.status


@task
def fail(is_builtin):
    raise (ValueError if is_builtin else PermissionDenied)("no")


@task
def deny():
    raise PermissionDenied


@task(takes_context=True)
def cancel_itself(context):
    queue_app()._connect().client.cancel("default", context.task_result.id)
    raise ValueError("no")


@pytest.fixture(autouse=True)
def _results(configure, ddq_queue):
    configure(results=True, retry_policy=RetryPolicy(max_attempts=2))


@pytest.mark.parametrize(("use_tz", "queues"), [(True, ["default", "mail"]), (False, [])])
def test_from_the_enqueue_to_the_value(ddq_queue, configure, use_tz, queues):
    configure(queues, results=True, topic_prefix="site.")
    assert default_task_backend.supports_get_result
    with override_settings(USE_TZ=use_tz):
        result = measure.enqueue("abc", times=2)
        assert measure.get_result(result.id) == result
        with pytest.raises(ValueError, match="not finished"):
            _ = result.return_value
        ddq_queue.run(queue_app("mail"))
        result.refresh()
        assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", [3, "xx"], 1)
        assert result.enqueued_at <= result.started_at <= result.finished_at
        assert asyncio.run(measure.aget_result(result.id)) == copy.deepcopy(result)
        with pytest.raises(TaskResultMismatch):
            fail.get_result(result.id)


def test_a_running_task(ddq_queue):
    result = own_status.using(run_after=timedelta(hours=1)).enqueue()
    ddq_queue.run(queue_app())
    found = own_status.get_result(result.id)
    assert (found.return_value, found.task.run_after > found.finished_at) == ("RUNNING", True)


@pytest.mark.parametrize("kind", [ValueError, PermissionDenied])
def test_a_failure_has_its_class_and_traceback(ddq_queue, kind):
    result = fail.enqueue(kind is ValueError)
    for attempts, status in enumerate(["READY", "FAILED"], 1):
        ddq_queue.run(queue_app(), raise_errors=False)
        result.refresh()
        (error,) = result.errors
        assert (result.status, result.attempts, error.exception_class) == (status, attempts, kind)
        assert "in fail\n" in error.traceback
        assert f"{kind.__name__}: no\n" in error.traceback


def test_a_failure_without_a_message_has_its_class(ddq_queue):
    task_id = deny.enqueue().id
    ddq_queue.run(queue_app(), raise_errors=False)
    assert deny.get_result(task_id).errors[0].exception_class is PermissionDenied


def test_a_cancelled_task_has_failed(ddq_queue):
    ddq_queue.client.cancel("mail", task_id := measure.enqueue("").id)
    result = measure.get_result(task_id)
    assert (result.status, result.errors[0].exception_class) == ("FAILED", errors.TaskCancelled)


def test_a_task_that_is_cancelled_during_a_failing_attempt_has_failed(ddq_queue):
    result = cancel_itself.enqueue()
    ddq_queue.run(queue_app(), raise_errors=False)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert result.errors[-1].exception_class is errors.TaskCancelled


@pytest.mark.parametrize("times", [0, 70_000])
def test_a_dropped_value_is_not_mistaken_for_none(ddq_queue, times):
    result = measure.enqueue("", times)
    with pytest.raises(RuntimeError, match="dropped"):
        ddq_queue.run(queue_app("mail"))
    assert ddq_queue.client.get_task("mail", result.id).result_status is ResultStatus.DROPPED
    result.refresh()
    for each in (result, measure.get_result(result.id)):
        assert each.status == "SUCCESSFUL"
        with pytest.raises(ValueError, match="dropped"):
            _ = each.return_value


def test_arguments_leave_half_of_the_budget_to_values(ddq_queue):
    first = measure.enqueue("x" * 60_000)
    ddq_queue.run(queue_app("mail"))
    client = ddq_queue.client
    client.enqueue_batch("mail", [NewTask() for _ in range(600)])
    for _ in range(600):
        (lease,) = client.retrieve("mail", wait=timedelta(seconds=30))
        client.ack(lease, result=bytes(65_536))
    late, small = measure.enqueue("x" * 60_000), measure.enqueue("x")
    ddq_queue.run(queue_app("mail"))
    results = [measure.get_result(each.id) for each in (first, late, small)]
    assert [each.args for each in results] == [["x" * 60_000], [], ["x"]]
    assert results[1].return_value == [60_000, "x"]


def test_a_locked_outbox_ends_a_lookup(configure, monkeypatch):
    configure(results=True, outbox="default", timeout_s=0.05)
    monkeypatch.setattr(Outbox, "databases_of_test", None)
    with contextlib.closing(sqlite3.connect(connection.settings_dict["NAME"])) as other:
        other.execute("BEGIN EXCLUSIVE")
        with pytest.raises(errors.TaskPending, match="did not reply"):
            default_task_backend.get_result("a")


def test_large_arguments_make_room_for_the_value(ddq_queue):
    task_id = measure.enqueue("x" * 70_000).id
    ddq_queue.run(queue_app("mail"))
    result = measure.get_result(task_id)
    assert (result.args, result.return_value) == ([], [70_000, "x"])


@pytest.mark.parametrize("task_id", ["unknown", "", "\0", "x" * 300, 7, "raw", "undeclared"])
def test_an_id_without_a_task(ddq_queue, task_id):
    ddq_queue.client.enqueue("mail", b"\xff", task_id="raw")
    ddq_queue.client.enqueue("mail", b'{"function":"os.system"}', task_id="undeclared")
    with pytest.raises(TaskResultDoesNotExist):
        default_task_backend.get_result(task_id)


def test_a_task_in_the_outbox(ddq_queue, configure):
    configure(results=True, outbox="default")
    with transaction.atomic():
        result, rejected = measure.enqueue("a"), measure.enqueue("b")
        assert measure.get_result(result.id) == result
    assert asyncio.run(measure.aget_result(result.id)) == result
    ddq_queue.client.enqueue("mail", task_id=rejected.id, delay=timedelta(hours=1))
    assert len(ddq_queue.rejected()) == 1
    ddq_queue.run(queue_app("mail"), within=timedelta(minutes=1))
    result.refresh()
    rejected.refresh()
    connection.cursor().execute("DELETE FROM ddq_outbox")
    assert (result.return_value, rejected.status) == ([1, "x"], "FAILED")
    assert "was rejected" in rejected.errors[0].traceback


def test_without_the_option_nothing_is_kept(ddq_queue, configure):
    configure()
    result = measure.enqueue("")
    ddq_queue.run(queue_app("mail"))
    assert ddq_queue.client.get_task("mail", result.id).result_status is ResultStatus.NONE
    with pytest.raises(NotImplementedError, match='"results": True'):
        result.refresh()


@pytest.mark.parametrize("queues", [[], ["default", "mail", "sms"]])
def test_a_lookup_reads_only_the_queue_of_its_id(ddq_queue, configure, monkeypatch, queues):
    configure(results=True, queues=queues)
    measure.enqueue("a"), measure.using(queue_name="mail").enqueue("a")
    task_id = measure.using(queue_name="sms").enqueue("a").id
    read, get_task = [], Client.get_task

    def noted(client, topic, *args, **options):
        read.append(topic)
        return get_task(client, topic, *args, **options)

    monkeypatch.setattr(Client, "get_task", noted)
    assert default_task_backend.get_result(task_id).task.queue_name == "sms"
    with pytest.raises(TaskResultDoesNotExist):
        default_task_backend.get_result(task_id[:19] + "0" * 16 + task_id[35:])
    assert read == ["sms", "sms"]


def test_an_id_of_0_10_is_found_in_any_queue(ddq_queue, configure, monkeypatch):
    configure(results=True, queues=["default", "sms"])
    old_id = f"{'0' * 18}-{'a' * 16}{ids.suffix_of(measure.module_path)}"
    monkeypatch.setattr(ids, "new_id", lambda *_: old_id)
    measure.using(queue_name="sms").enqueue("a")
    assert default_task_backend.get_result(old_id).task.queue_name == "sms"
