"""What ddq enqueue says about each payload, and about all of them at the end."""

from __future__ import annotations

from typing import Any

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import complain, exit_code
from ddq.cli.common.output import emit, plain, say, tasks_text, when
from ddq.cli.sources import Source
from ddq.client import Enqueued, ItemResult, NewTask, TaskState
from ddq.config import LIMITS
from ddq.errors import DdqError, OptionIgnored, TaskIdConflict

_PENDING = {TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED}
_ENDED = {TaskState.CANCELLED.name, TaskState.PURGED.name, TaskState.DEAD.name}
_REPLACE = "--on-conflict replace-if-finished"
_FOLLOW = "--on-conflict debounce-or-follow"


class Report:
    """Counts the results of one command, and prints them."""

    def __init__(self, topic: str, *, as_json: bool, single: bool) -> None:
        self._topic = topic
        self._json = as_json
        self._single = single
        self._created = 0
        self._expired = 0
        self._successors = 0
        self._existed = 0
        self._has_ended_ids = False
        self._first_failure: ExitCode | None = None
        self._last_name: str | None = None
        self._documents: list[dict[str, Any]] = []

    def done(self, source: Source, task: NewTask, result: ItemResult[Enqueued]) -> None:
        """Report the server's answer for one payload."""
        if result.error is not None:
            # That task is in the queue. A total without it would invite a second import.
            self._created += isinstance(result.error, OptionIgnored)
            self.failed(source.name, self._why(result.id, result.error), exit_code(result.error))
            return
        value = result.unwrap()
        # A generated id exists only if an earlier attempt of this request has created the task.
        is_new = value.created or task.id is None
        if is_new:
            self._created += 1
            self._successors += value.is_successor
            self._expired += _has_expired(task, value)
        else:
            self._existed += 1
        if self._json:
            self._documents.append({"topic": self._topic, "source": source.name, **plain(value)})
        elif self._single:
            name = f"{self._topic}/{value.id}"
            say(_new(name, value) if is_new else _kept(name, value))

    def _why(self, task_id: str, error: DdqError) -> str:
        """Describe a rejection. The server's advice names the API's options, not the flags."""
        state = error.metadata.get("state") if isinstance(error, TaskIdConflict) else None
        name = f"{self._topic}/{task_id}"
        if state == TaskState.LEASED.name:
            return f"{name} is running and was cancelled; {_FOLLOW} schedules it after that attempt"
        if state not in _ENDED:
            return str(error)
        self._has_ended_ids = True
        advice = f"; {_REPLACE} schedules it again" if self._single else ""
        return f"{name} already exists and is {state}{advice}"

    def failed(self, name: str, message: str, code: ExitCode) -> None:
        """Report a payload that was not enqueued."""
        complain(message if self._single else f"{name}: {message}")
        if self._first_failure is None:
            self._first_failure = code

    def batch_done(self, batch: list[Source]) -> None:
        """Report the payloads that were too large to send, and show the output of a batch."""
        for source in batch:
            if source.payload is None:
                problem = f"the payload is larger than {LIMITS.payload_max_bytes} bytes"
                self.failed(source.name, problem, ExitCode.USAGE)
        self._last_name = batch[-1].name
        # Last, so that the counts are complete if stdout fails.
        documents, self._documents = self._documents, []
        for document in documents:
            emit(document)

    def unconfirmed(self, batch: list[Source]) -> None:
        """Report a batch whose results are not all known."""
        self._last_name = batch[-1].name
        if not self._single:
            complain(f"{batch[0].name} to {self._last_name} may or may not have been enqueued")

    def progress(self) -> str:
        """Return the text of the status line."""
        return f"enqueueing to {self._topic}: {self._created + self._existed:,} confirmed"

    def cut_short(self, error: Exception) -> None:
        """Say how far the command came before an error."""
        if self._last_name and not self._single:
            complain(
                f"stopped after enqueueing {tasks_text(self._created)}{self._existed_text()}, "
                f"and left out the input after {self._last_name}, because of this error:"
            )
            if isinstance(error, BrokenPipeError):
                complain("stdout was closed")

    def interrupted(self) -> None:
        """Print the totals, and say how far the command came before a signal."""
        self._print_totals()
        if self._last_name is None:
            complain("interrupted; nothing was enqueued")
        elif not self._single:
            complain(f"interrupted; any input after {self._last_name} was not enqueued")
        elif not (self._created or self._existed or self._first_failure):
            complain("interrupted; the task may or may not have been enqueued")

    def finish(self) -> None:
        """Print the totals, and exit with the status of the first failure."""
        self._print_totals()
        if self._first_failure is not None:
            raise typer.Exit(self._first_failure)

    def _print_totals(self) -> None:
        if not self._json and not self._single:
            say(f"enqueued {tasks_text(self._created)} in {self._topic}{self._existed_text()}")
            if self._successors:
                say(f"{self._successors} of them will follow a running attempt with the same id")
        if self._has_ended_ids and not self._single:
            complain(
                "--on-conflict return-existing skips the ids of cancelled, purged and dead tasks; "
                f"to schedule one of them again, enqueue it alone with its --id and {_REPLACE}"
            )
        if self._expired:
            complain(
                f"{tasks_text(self._expired)} will be dead without running, because --at plus "
                "--expire-after is in the past"
            )

    def _existed_text(self) -> str:
        return f"; {tasks_text(self._existed)} already existed" if self._existed else ""


def _has_expired(task: NewTask, value: Enqueued) -> bool:
    now = value.receipt.store_time
    if task.due is None or not task.expire_after or now is None:
        return False
    return now - task.due >= task.expire_after


def _new(name: str, value: Enqueued) -> str:
    if value.is_successor:
        return (
            f"enqueued {name} as the successor of its running attempt, due "
            f"{when(value.due_time)}, or when that attempt ends if that is later"
        )
    return f"enqueued {name}, due {when(value.due_time)}"


def _kept(name: str, value: Enqueued) -> str:
    """Describe the existing task that was kept instead of a new one."""
    if value.state not in _PENDING:
        return (
            f"nothing was scheduled: {name} already exists and is {value.state.name}; "
            f"{_REPLACE} schedules it again"
        )
    state = "running now" if value.state is TaskState.LEASED else f"due {when(value.due_time)}"
    return f"already enqueued: {name}, {state}; nothing new was scheduled"
