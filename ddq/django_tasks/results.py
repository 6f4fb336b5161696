"""The TaskResult of a backend that keeps results, and the stored forms of values and errors."""

import builtins
import contextlib
import dataclasses
import re
from datetime import UTC, datetime, timedelta
from typing import Any, Self

from django.conf import settings
from django.tasks import TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils import timezone

from ddq.app.results import to_json
from ddq.config import LIMITS

TIMES = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")
_REFRESHED = (*TIMES, "status", "errors", "worker_ids", "returned", "missing")
SMALL_ARGUMENTS_MAX_BYTES = 256
"""Such arguments cost no more than the rest of a result, and are always kept."""
_CLASS_NOTE = "Exception class: "


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class KeptResult(TaskResult):  # type: ignore[misc]
    """Carries the return value, for which TaskResult has no public argument.

    Attributes:
        missing: the reason why a successful task has no return value.
    """

    returned: object = None
    missing: str = ""

    @property
    def return_value(self) -> Any:
        """The task's return value. Raises ValueError if there is none."""
        if self.status != TaskResultStatus.SUCCESSFUL:
            return TaskResult.return_value.fget(self)
        if self.missing:
            raise ValueError(self.missing)
        return self.returned

    def refresh(self) -> None:
        """Read the task's state again."""
        self._update(self.task.get_backend().get_result(self.id))

    async def arefresh(self) -> None:
        """Read the task's state again; the async form of ``refresh``."""
        self._update(await self.task.get_backend().aget_result(self.id))

    def _update(self, newer: Self) -> None:
        for name in _REFRESHED:
            object.__setattr__(self, name, getattr(newer, name))


def utc_time(moment: datetime | timedelta | None) -> datetime | None:
    """Convert a time of Django, or a span from now, to UTC."""
    if moment is None:
        return None
    if isinstance(moment, timedelta):
        return datetime.now(UTC) + moment
    # Without USE_TZ, times are naive and in TIME_ZONE.
    zone = moment.tzinfo or timezone.get_default_timezone()
    return moment.replace(tzinfo=zone).astimezone(UTC)


def django_time(moment: datetime | None) -> datetime | None:
    """Convert an aware time to the form of ``timezone.now()``."""
    if moment is None or settings.USE_TZ:
        return moment
    return moment.astimezone(timezone.get_default_timezone()).replace(tzinfo=None)


def encode(result: TaskResult) -> bytes | tuple[bytes, bytes]:
    """Return a successful result as an App stores it, with its times and its arguments.

    Large arguments are optional, so a short form without them follows.
    """
    times = {name: getattr(result, name) for name in TIMES} | {"run_after": result.task.run_after}
    record = {
        "function": result.task.module_path,
        "value": result.return_value,
        "worker_id": result.worker_ids[-1],
        **{name: utc.isoformat() for name, each in times.items() if (utc := utc_time(each))},
    }
    full = to_json(record | {"args": result.args, "kwargs": result.kwargs})
    short = to_json(record)
    is_small = len(full) <= min(len(short) + SMALL_ARGUMENTS_MAX_BYTES, LIMITS.result_max_bytes)
    return full if is_small else (full, short)


def class_path(kind: type) -> str:
    """Return the dotted path of a class."""
    return f"{kind.__module__}.{kind.__qualname__}"


def note_class(error: BaseException) -> None:
    """Make the task's last error end with the path of the class, which it would only name."""
    note = _CLASS_NOTE + class_path(type(error))
    with contextlib.suppress(Exception):  # a frozen exception takes no note
        if type(error).__module__ != "builtins" and note not in getattr(error, "__notes__", ()):
            error.add_note(note)


def task_error(last_error: str) -> TaskError:
    """Convert a task's last error. Its class is Exception unless the text names another."""
    name = re.split(r"[:\n]", last_error, maxsplit=1)[0]
    if noted := re.search(rf"{_CLASS_NOTE}(\S+\.{re.escape(name)})$", last_error, re.MULTILINE):
        return TaskError(exception_class_path=noted[1], traceback=last_error)
    kind = getattr(builtins, name, None)
    if not (isinstance(kind, type) and issubclass(kind, BaseException)):
        kind = Exception
    # A last error begins with the line that Python prints last.
    summary, start, frames = last_error.partition("Traceback (most recent call last):\n")
    traceback = f"{start}{frames}\n{summary}" if start else last_error
    return TaskError(exception_class_path=class_path(kind), traceback=traceback)
