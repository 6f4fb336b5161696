"""Explain the outcome of a request whose caller may never look at it."""

from typing import TypeAlias

from ddq.client import Cancelled, Enqueued, KeyCancelled
from ddq.deferred.requests import Request
from ddq.errors import SAME_CONTENT, DdqError, NotFound, TaskFinished, TaskIdConflict, TaskLeased

Outcome: TypeAlias = Enqueued | Cancelled | KeyCancelled | DdqError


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
