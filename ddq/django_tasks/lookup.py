"""Find a task by its id, wherever it waits, and describe it as a TaskResult."""

import copy
import json
from collections.abc import Collection
from datetime import datetime
from typing import Any, cast

from django.tasks import Task as DjangoTask
from django.tasks import TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist

from ddq.app.arguments.payload import read_envelope
from ddq.app.limits import check_name
from ddq.app.waiting import late_lookup, rejection
from ddq.client import Task, TaskState
from ddq.client.results import Polling, result_of
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.django_tasks import declared, ids, transactions
from ddq.django_tasks.queues import Queues
from ddq.django_tasks.results import TIMES, KeptResult, class_path, django_time, task_error
from ddq.errors import InvalidArgument, NoResult, ResultMissing, TaskCancelled, TaskDead
from ddq.outbox import OutboxRow, RowState

_STATUSES = {
    TaskState.SCHEDULED: TaskResultStatus.READY,
    TaskState.READY: TaskResultStatus.READY,
    TaskState.LEASED: TaskResultStatus.RUNNING,
    TaskState.SUCCEEDED: TaskResultStatus.SUCCESSFUL,
}


def find_result(shared: Queues, queues: Collection[str], task_id: str) -> KeptResult:
    """Return the state of a task, or raise TaskResultDoesNotExist."""
    try:
        check_name("id", task_id)
    except (InvalidArgument, TypeError):
        raise TaskResultDoesNotExist(task_id) from None
    if waiting := transactions.uncommitted.get((shared.alias, task_id)):
        return cast("KeptResult", copy.copy(waiting))
    apps = {queue: shared.app(queue) for queue in sorted(_queues_of(shared, queues, task_id))}
    polling = Polling(shared.options.timeout_s or DEFAULT_TIMEOUT_S)
    # Rows come first, for the reason in ddq.app.waiting, and need no server.
    for queue, app in apps.items():
        try:
            row = app.outbox and app.outbox.find(app.topic, task_id, polling.remaining_s)
        except TimeoutError as error:
            raise late_lookup(f"{app.topic}/{task_id}") from error
        if row:
            return _result(shared, queue, task_id, row.payload, _of_row(app.topic, row))
    for queue, app in apps.items():
        if task := app.find_task(task_id):
            return _result(shared, queue, task_id, task.result or task.payload, _of_task(task))
    raise TaskResultDoesNotExist(task_id)


def _queues_of(shared: Queues, queues: Collection[str], task_id: str) -> Collection[str]:
    """Return the queues that may have a task. The server is asked for names only if need be."""
    if not queues and (known := ids.named_queues(task_id, shared.local_queues())):
        return known
    queues = queues or shared.used_queues()
    named = ids.named_queues(task_id, queues)
    return queues if named is None else named


def _of_row(topic: str, row: OutboxRow) -> dict[str, Any]:
    if row.state is RowState.WAITING:
        return {"status": TaskResultStatus.READY, "errors": [], "worker_ids": []}
    errors = [_reported(rejection(topic, row))]
    return {"status": TaskResultStatus.FAILED, "errors": errors, "worker_ids": []}


def _of_task(task: Task) -> dict[str, Any]:
    status = _STATUSES.get(task.state, TaskResultStatus.FAILED)
    is_finished = status in (TaskResultStatus.SUCCESSFUL, TaskResultStatus.FAILED)
    # Only a result holds the start of an attempt.
    attempted = task.update_time if task.attempt else None
    fields: dict[str, Any] = {
        "status": status,
        "errors": [task_error(task.last_error)] if task.last_error else [],
        "worker_ids": ["unknown"] * task.attempt,
        "enqueued_at": task.create_time,
        "started_at": attempted,
        "last_attempted_at": attempted,
        "finished_at": task.update_time if is_finished else None,
    }
    try:
        if is_finished:
            result_of(task)
    except ResultMissing as error:
        fields["missing"] = error.message
    except TaskCancelled as error:
        fields["errors"].append(_reported(error))
    except TaskDead as error:
        fields["errors"] = fields["errors"] or [_reported(error)]
    return fields


def _reported(error: NoResult) -> TaskError:
    return TaskError(exception_class_path=class_path(type(error)), traceback=error.message)


def _result(
    shared: Queues, queue: str, task_id: str, stored: bytes | None, fields: dict[str, Any]
) -> KeptResult:
    """Complete the fields from the id, and from the task's payload or result."""
    try:
        path = read_envelope(stored)["function"] if stored else None
    except ValueError:
        raise TaskResultDoesNotExist(f"{task_id} is no task of django.tasks") from None
    task = _declared(shared, task_id, path)
    record = json.loads(stored or "{}")
    record = record.get("arguments", record)
    fields["enqueued_at"] = ids.time_of(task_id) or fields.get("enqueued_at")
    for name in (*TIMES, "run_after"):
        moment = datetime.fromisoformat(record[name]) if record.get(name) else fields.get(name)
        fields[name] = django_time(moment)
    if "worker_id" in record:
        fields["worker_ids"][-1:] = [record["worker_id"]]
    run_after = fields.pop("run_after")
    return KeptResult(
        task=task.using(backend=shared.alias, queue_name=queue, priority=0, run_after=run_after),
        id=task_id,
        args=record.get("args") or [],
        kwargs=record.get("kwargs") or {},
        backend=shared.alias,
        returned=record.get("value"),
        **fields,
    )


def _declared(shared: Queues, task_id: str, path: str | None) -> DjangoTask:
    """Return a declared task. As in a worker, stored data never names a module to import."""

    def find() -> DjangoTask | None:
        by_id = (each for each in [*declared.tasks] if task_id.endswith(ids.suffix_of(each)))
        return declared.tasks.get(path or next(by_id, ""))

    if find() is None:
        declared.discover(shared.options.imports)
    if (task := find()) is None:
        raise TaskResultDoesNotExist(
            f"{task_id} calls {path or 'a function'}, which is not declared here; add its module "
            'to the option "imports"'
            if path or ids.time_of(task_id)
            else f'{task_id} has finished, but was enqueued without the option "results"'
        )
    return task
