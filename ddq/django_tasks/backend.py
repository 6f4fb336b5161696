"""Validate and enqueue the tasks of ``django.tasks``."""

import dataclasses
import inspect
import json
import threading
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django.utils.json import normalize_json

from ddq.app import App
from ddq.django_tasks import declared, ids
from ddq.django_tasks.checks import check_backend
from ddq.django_tasks.lookup import find_result
from ddq.django_tasks.options import read_options
from ddq.django_tasks.queues import Queues
from ddq.django_tasks.results import KeptResult, django_time, utc_time
from ddq.telemetry.logs import escaping_logger

log = escaping_logger(__name__)

_shared: list[tuple[str, Mapping[str, Any], Queues]] = []
_shared_lock = threading.Lock()


class DdqBackend(BaseTaskBackend):  # type: ignore[misc]
    """Enqueues each task in the topic of its queue. It has no priorities."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = False
    supports_priority = False

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self.shared = _shared_queues(alias, params)
        super().__init__(alias, params)
        if self.shared.options.results:
            self.supports_get_result = True

    def validate_task(self, task: Task) -> None:
        """Raise InvalidTask, or record the task as declared. Django calls this for every Task."""
        if not isinstance(task.run_after, datetime | timedelta | None):
            raise InvalidTask(f"run_after is {task.run_after!r}; give a datetime or a timedelta")
        if isinstance(task.run_after, timedelta):
            # Django's reference allows a timedelta, but its check expects a datetime.
            task = dataclasses.replace(task, run_after=None)
        super().validate_task(task)
        if inspect.isgeneratorfunction(task.func) or inspect.isasyncgenfunction(task.func):
            raise InvalidTask(f"{task.module_path} is a generator and would not run; remove yield")
        try:
            self.shared.options.topic(task.queue_name)
        except ValueError as error:
            raise InvalidTask(str(error)) from None
        declared.declare(task)

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Write a task into the outbox or send it to the server, unless a transaction rolls back.

        Raises:
            InvalidTask: the backend cannot run the task.
            TypeError, ValueError: an argument cannot be stored as JSON.
            TransactionManagementError: the task would have to wait for a manual commit.
            DdqError: there is no outbox, and the enqueue failed outside a transaction.
        """
        self.validate_task(task)
        declared.check_path(task)
        # Django promises a round trip through JSON, while an App would keep or reject other types.
        args, kwargs = json.loads(json.dumps(normalize_json([args, kwargs]), allow_nan=False))
        due = utc_time(task.run_after)
        parts = {"args": args, "kwargs": kwargs, "run_after": due}
        call = {name: value for name, value in parts.items() if value}
        keeps_results = self.shared.options.results
        own_id = ids.new_id(task.module_path, task.queue_name) if keeps_results else None
        sender = self.shared.sender(task.queue_name, task.module_path)
        function = sender.options(due=due, task_id=own_id)
        app, databases = self.shared.app(task.queue_name), self.shared.followed_databases()
        is_direct = not (databases or app.outbox or self.shared.options.on_commit)
        prepared = None if is_direct else function.prepare(**call)
        task_id = function.enqueue(**call).id if prepared is None else prepared.id
        result = (KeptResult if own_id else TaskResult)(
            task=task,
            id=task_id,
            status=TaskResultStatus.READY,
            enqueued_at=django_time(ids.time_of(own_id)) if own_id else timezone.now(),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        if prepared is not None:
            app.submit(prepared.request, result, databases)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current state of a task, also before the server has the task.

        Raises:
            NotImplementedError: the backend lacks the option ``results``.
            TaskResultDoesNotExist: no queue knows the id, or its task is not declared.
            DdqError: the server could not be asked, or the outbox's database did not reply in time.
        """
        if not self.shared.options.results:
            raise NotImplementedError(
                "This backend does not support retrieving or refreshing results. Add "
                f'"results": True to the OPTIONS of TASKS[{self.alias!r}].'
            )
        return find_result(self.shared, self.queues, result_id)

    def check(self, **_: Any) -> list[checks.CheckMessage]:
        """Return the problems that ``manage.py check`` reports."""
        return list(check_backend(self.alias, self.shared.options.outbox))


def queue_app(queue: str = "default", *, backend: str = "default") -> App:
    """Return the App of a queue, for its hooks and schedules and for ``ddq_queue.run``.

    Raises:
        ImproperlyConfigured: ``TASKS`` has no such ddq backend or queue.
    """
    return _backend(backend, queue).shared.app(queue)


def worker_apps(queue: str | None = None, *, backend: str = "default") -> list[App]:
    """Import the project's tasks, and return the Apps that run one queue or all queues.

    Raises:
        ImproperlyConfigured: ``TASKS`` has no such ddq backend or queue, or names an unknown task.
    """
    found = _backend(backend, queue)
    queues = sorted(found.queues) if queue is None else [queue]
    if not queues:
        raise ImproperlyConfigured(
            f"TASKS[{backend!r}] allows any queue, because QUEUES is empty; list the queues there, "
            f"or name each queue to run, as in django.tasks:{backend}/default"
        )
    declared.discover(found.shared.options.imports)
    for path in found.shared.options.tasks:
        if path not in declared.tasks:
            raise ImproperlyConfigured(
                f"TASKS[{backend!r}] has options for {path!r}, but no such task is declared; "
                'correct the path, or add its module to the option "imports"'
            )
    # Django skips these checks in a project that first imports django.tasks from its views.
    for problem in found.check():
        if not problem.is_silenced():
            fields = {"check": problem.id, "problem": problem.msg, "hint": problem.hint}
            log.warning("%(check)s: %(problem)s %(hint)s", fields)
    return found.shared.for_worker(queues)


def _backend(alias: str, queue: str | None) -> DdqBackend:
    if alias not in task_backends:
        raise ImproperlyConfigured(
            f"TASKS has no backend {alias!r}; give one of {', '.join(task_backends)}"
        )
    backend = task_backends[alias]
    if not isinstance(backend, DdqBackend):
        raise ImproperlyConfigured(
            f"TASKS[{alias!r}] uses {type(backend).__name__}; set its BACKEND to "
            '"ddq.django_tasks.DdqBackend"'
        )
    if queue is not None and backend.queues and queue not in backend.queues:
        raise ImproperlyConfigured(
            f"TASKS[{alias!r}] has no queue {queue!r}; add it to QUEUES, or give one of "
            + ", ".join(sorted(backend.queues))
        )
    return backend


def _shared_queues(alias: str, params: Mapping[str, Any]) -> Queues:
    """Return the same Queues for the same settings: Django creates a backend for each thread."""
    with _shared_lock:
        for known_alias, known_params, queues in _shared:
            if (known_alias, known_params) == (alias, params):
                return queues
        queues = Queues(alias, read_options(alias, params))
        _shared.append((alias, params, queues))
        return queues
