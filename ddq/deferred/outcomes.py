"""Explain the outcome of a request whose caller may never look at it."""

import logging
from typing import TypeAlias

from ddq.client import Cancelled, Enqueued, KeyCancelled, OnConflict, TaskState
from ddq.deferred.requests import Request
from ddq.errors import SAME_CONTENT, DdqError, NotFound, TaskFinished, TaskIdConflict, TaskLeased
from ddq.worker.job import current_job

Outcome: TypeAlias = Enqueued | Cancelled | KeyCancelled | DdqError

_FINISHED = {TaskState.SUCCEEDED, TaskState.DEAD, TaskState.CANCELLED, TaskState.PURGED}


def failure(request: Request, outcome: Outcome) -> DdqError | None:
    """Return the error of a failed request. A cancel that came too late has not failed."""
    is_late = request.task is None and isinstance(outcome, TaskLeased | TaskFinished | NotFound)
    return outcome if isinstance(outcome, DdqError) and not is_late else None


def is_other_content(outcome: Outcome) -> bool:
    """Return whether the id belongs to a task that is stored with different content."""
    return isinstance(outcome, TaskIdConflict) and SAME_CONTENT not in outcome.metadata


def with_advice(error: Exception) -> str:
    """Return the text of an error, with the remedy in the words of ``App``."""
    if isinstance(error, TaskIdConflict) and is_other_content(error):
        return f"{error}; to replace that task, give on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW"
    return str(error)


def warn_if_ineffective(log: logging.Logger, request: Request, outcome: Outcome) -> None:
    """Warn about a request that has not failed, but has not done what its caller expects."""
    if request.task is not None:
        if isinstance(outcome, Enqueued) and request.task.on_conflict == OnConflict.FAIL:
            warn_if_ignored(log, request.topic, outcome)
    elif isinstance(outcome, TaskLeased):
        log.warning(
            "%(topic)s/%(task)s was not cancelled, because it is running",
            {"topic": request.topic, "task": request.task_id},
        )
    elif isinstance(outcome, KeyCancelled) and outcome.running:
        log.warning(
            "%(topic)s: %(count)d tasks with the key %(key)s were not cancelled, because they "
            "are running",
            {"topic": request.topic, "count": outcome.running, "key": request.key},
        )


def warn_if_ignored(log: logging.Logger, topic: str, result: Enqueued) -> None:
    """Warn if an enqueue has found the same task, and that task will not run again."""
    if result.created:
        return
    fields = {"topic": topic, "task": result.id, "state": result.state.name}
    job = current_job.get()
    if result.state in _FINISHED:
        log.warning(
            "%(topic)s/%(task)s: nothing was scheduled, because the task with this id is "
            "%(state)s. To schedule it again, give on_conflict=OnConflict.REPLACE_IF_FINISHED, "
            "or DEBOUNCE to replace a pending task too; RETURN_EXISTING silences this warning",
            fields,
        )
    elif job is not None and (job.topic, job.id) == (topic, result.id):
        log.warning(
            "%(topic)s/%(task)s: nothing was scheduled, because the task enqueued its own id. "
            "To run it again, call current_job().run_again(delay=...)",
            fields,
        )
