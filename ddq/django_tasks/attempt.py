"""Run one attempt of a Django task, with its context and Django's signals."""

import dataclasses
import inspect
import os
import socket
import traceback
from collections.abc import Awaitable
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from ddq.app import current_job
from ddq.app.dispatch import misfit
from ddq.app.results import keep
from ddq.django_tasks import ids
from ddq.django_tasks.results import KeptResult, class_path, encode, note_class
from ddq.worker import DeadLetter, Retry, Snooze


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _SuccessfulResult(TaskResult):  # type: ignore[misc]
    """Carries the return value, for which TaskResult has no public argument."""

    returned: object

    @property
    def return_value(self) -> Any:
        # Converted only on request, so that a value which nobody reads cannot cause a retry.
        return normalize_json(self.returned)


class Attempt:
    """The current job as a call of a Django task."""

    def __init__(
        self, task: Task, args: list[Any], kwargs: dict[str, Any], *, keeps_result: bool = False
    ) -> None:
        self._keeps_result = keeps_result
        self._job = job = current_job()
        self._task = task
        self._sender = type(task.get_backend())
        now, created = timezone.now(), ids.time_of(job.id) or job.lease.task.create_time
        self._result_class = KeptResult if keeps_result else TaskResult
        self._running = self._result_class(
            task=task,
            id=job.id,
            status=TaskResultStatus.RUNNING,
            enqueued_at=created if settings.USE_TZ else timezone.make_naive(created),
            started_at=now,
            last_attempted_at=now,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=task.backend,
            errors=[],
            # Django counts the attempts by this list, and ddq does not keep the earlier workers.
            worker_ids=["unknown"] * (job.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"],
        )
        self._args = [TaskContext(task_result=self._running), *args] if task.takes_context else args
        self._kwargs = kwargs
        try:
            # A decorator may supply arguments, so only the outermost signature counts.
            inspect.signature(task.func, follow_wrapped=False).bind(*self._args, **kwargs)
        except TypeError as error:
            raise misfit(job, f"the arguments do not fit {task.module_path}: {error}") from None

    def run(self) -> None:
        """Call a sync task. A failing receiver of ``task_finished`` does not change the outcome."""
        try:
            task_started.send(self._sender, task_result=self._running)
            value = self._task.call(*self._args, **self._kwargs)
            # A sync decorator of an async function returns a coroutine, which has not run yet.
            if inspect.isawaitable(value):
                value = async_to_sync(_awaited)(value)
            result = self._success(value)
        except BaseException as error:
            # Django's own receiver logs the exception that is being handled.
            if result := self._final_failure(error):
                task_finished.send_robust(self._sender, task_result=result)
            raise
        if result:
            task_finished.send_robust(self._sender, task_result=result)

    async def run_async(self) -> None:
        """Call an async task; the async form of ``run``."""
        try:
            await task_started.asend(self._sender, task_result=self._running)
            result = self._success(await self._task.acall(*self._args, **self._kwargs))
        except BaseException as error:
            if result := self._final_failure(error):
                # In Django 6.0, asend_robust hides the current exception from the receivers.
                await sync_to_async(task_finished.send_robust)(self._sender, task_result=result)
            raise
        if result:
            await task_finished.asend_robust(self._sender, task_result=result)

    def _success(self, value: object) -> TaskResult | None:
        """Return the result of a function that has returned, or None if it will not be acked."""
        if self._job.failure is not None:
            raise self._job.failure
        if not self._job.can_succeed():
            return None
        result = _SuccessfulResult(**self._finished(TaskResultStatus.SUCCESSFUL), returned=value)
        if self._keeps_result:
            keep(self._job, lambda: encode(result))
        return result

    def _final_failure(self, error: BaseException) -> TaskResult | None:
        """Return the result of a function that has raised, or None if the task may run again."""
        if isinstance(error, Snooze):
            return None
        if self._keeps_result:
            note_class(error)
        # A stopped attempt may be released, and then it does not count.
        job = self._job
        is_last = job.is_last_attempt or not job.allows_retry(error)
        is_last = is_last and (isinstance(error, Retry) or not job.is_lost)
        if not (is_last or isinstance(error, DeadLetter)):
            return None
        reported = TaskError(
            exception_class_path=class_path(type(error)),
            traceback="".join(traceback.format_exception(error)),
        )
        fields = self._finished(TaskResultStatus.FAILED)
        fields["errors"] = [reported]
        return self._result_class(**fields)

    def _finished(self, status: TaskResultStatus) -> dict[str, Any]:
        names = (each.name for each in dataclasses.fields(TaskResult) if each.init)
        fields = {name: getattr(self._running, name) for name in names}
        return fields | {"status": status, "finished_at": timezone.now()}


async def _awaited(value: Awaitable[object]) -> object:
    return await value
