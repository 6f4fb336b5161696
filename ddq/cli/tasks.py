"""ddq cancel, get, list and reschedule."""

from __future__ import annotations

import sys
from datetime import timedelta
from enum import StrEnum
from functools import partial
from typing import Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.base.task_options import OPTION_NAMES
from ddq.cli.common.connect import Connect, Result, on_server
from ddq.cli.common.durations import attempts_text
from ddq.cli.common.exits import CommandError, UsageError, complain, exit_code
from ddq.cli.common.options import At, Delay, Json, Utf8, span_option
from ddq.cli.common.output import (
    emit,
    facts,
    payload_fields,
    payload_text,
    plain,
    preview,
    say,
    setting_text,
    task_document,
    tasks_text,
    when,
)
from ddq.cli.common.progress import status_line
from ddq.cli.listing import MORE, View, first_of_key
from ddq.client import Client, ResultStatus, Task, TaskState
from ddq.client.api.results import ONLY_READ_S
from ddq.client.results import Polling, drop_text, result_of
from ddq.client.rpc.outcome import after_steps
from ddq.errors import NoResult
from ddq.ops.diagnosis.cancels import cancel_ids, cancel_key
from ddq.ops.diagnosis.summaries import summarize

Topic = Annotated[str, typer.Argument(help="Name of the topic.", show_default=False)]
Id = Annotated[str, typer.Argument(metavar="ID", help="Id of the task.", show_default=False)]
Limit = Annotated[
    int, typer.Option("--limit", "-n", min=0, help="Maximum number of tasks to list; 0 lists all.")
]
Payloads = Annotated[bool, typer.Option("--payloads", help="Include the payloads.")]
KeyFilter = Annotated[str | None, typer.Option("--key", help="List only the tasks with this key.")]

_WAITING = {TaskState.SCHEDULED, TaskState.READY}


class State(StrEnum):
    """The states that tasks can be listed by."""

    SCHEDULED = "scheduled"
    READY = "ready"
    LEASED = "leased"
    SUCCEEDED = "succeeded"
    DEAD = "dead"
    CANCELLED = "cancelled"
    PURGED = "purged"


@on_server
async def cancel(
    connect: Connect,
    topic: Topic,
    ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID...]", help="Ids of the tasks to cancel.", show_default=False),
    ] = None,
    keys: Annotated[
        list[str] | None,
        typer.Option(
            "--key",
            metavar="KEY",
            help="Cancel every task with this key, instead of giving ids. Repeatable.",
        ),
    ] = None,
    revoke_lease: Annotated[
        bool,
        typer.Option(
            "--revoke-lease",
            help="Also revoke the leases of running tasks, which tells their workers to stop.",
        ),
    ] = False,
    as_json: Json = False,
) -> None:
    """Cancel tasks, so that they are never delivered again.

    A running attempt may finish, but no retry, next run or successor starts. Running, finished and
    unknown tasks are listed on stderr, and the first one sets the exit status.
    """
    if bool(ids) == bool(keys):
        raise UsageError("give either task ids or --key")
    async with connect() as client:
        if keys:
            count = 0
            for key in dict.fromkeys(keys):
                with after_steps(f"cancel in {topic}", count, began=count > 0):
                    count += await _cancel_by_key(
                        client, topic, key, revoke_lease=revoke_lease, as_json=as_json
                    )
            return
        ids = list(dict.fromkeys(ids or []))
        results, running = await cancel_ids(client, topic, ids, revoke_lease=revoke_lease)
    first = None
    for result in results:
        if result.error is not None:
            complain(str(result.error))
            first = first or exit_code(result.error)
        elif as_json:
            task = {"topic": topic, "id": result.id, "running": result.id in running}
            emit(task | plain(result.unwrap()))
        else:
            again = " (already cancelled)" if result.unwrap().already_cancelled else ""
            say(f"cancelled {topic}/{result.id}{again}")
    if not as_json:
        report_running(len(running))
    if first is not None:
        raise typer.Exit(first)


async def _cancel_by_key(
    client: Client, topic: str, key: str, *, revoke_lease: bool, as_json: bool
) -> int:
    """Cancel the tasks of a key, print the result, and return their number."""
    with status_line(f"cancelling the tasks with key {key}"):
        result = await cancel_key(client, topic, key, revoke_lease=revoke_lease)
    if as_json:
        emit({"topic": topic, "key": key, "cancelled": result.cancelled, "running": result.running})
        return result.cancelled
    say(f"cancelled {tasks_text(result.cancelled)} with key {key} in {topic}")
    report_running(result.running)
    return result.cancelled


def report_running(count: int) -> None:
    """Say on stderr how many of the cancelled or purged tasks had started."""
    if count:
        complain(f"{tasks_text(count)} had started and may still finish, but will not run again")


@on_server
async def reschedule(
    connect: Connect,
    topic: Topic,
    task_id: Id,
    delay: Delay = None,
    at: At = None,
    expected_revision: Annotated[
        int | None, typer.Option(min=0, help="Reschedule only if the task still has this revision.")
    ] = None,
) -> Result:
    """Change the due time of a scheduled or ready task.

    Without --delay or --at, the task becomes due now.
    """
    if delay is not None and at is not None:
        raise UsageError("give --delay or --at, not both")
    async with connect() as client:
        result = await client.reschedule(
            topic, task_id, delay=delay, due=at, expected_revision=expected_revision
        )
    return Result(
        {"topic": topic, "id": task_id, **plain(result)},
        f"rescheduled {topic}/{task_id}, due {when(result.due_time)}",
    )


@on_server
async def get(
    connect: Connect,
    topic: Topic,
    task_id: Id,
    raw: Annotated[
        bool,
        typer.Option(
            "--raw", help="Print only the payload, or with --wait the result, byte for byte."
        ),
    ] = False,
    as_json: Json = False,
    utf8: Utf8 = False,
    wait: Annotated[
        timedelta | None,
        span_option("--wait", help="Wait at most this long for the task to end; 0s reads it once."),
    ] = None,
) -> None:
    """Show a task's state, attempts, times, and payload or result.

    With --wait, the exit status is 0 if the task succeeded, 3 if it is unknown, 9 if it is still
    pending, 10 if it is dead, 11 if it was cancelled or purged, and 12 if its result was dropped.
    With --raw as well, a task that succeeded without a result gives 13. A wait may leave out
    a payload above 4 KiB.

        ddq get exports order-7 --wait 30s --raw > result.json
    """
    show = partial(_emit, utf8=utf8) if as_json else _show
    polling = None if wait is None else Polling(wait.total_seconds())
    async with connect(_step_s(polling)) if polling else connect() as client:
        if raw:
            sys.stdout.buffer.write(await _raw(client, topic, task_id, polling))
            sys.stdout.buffer.flush()
            return
        if polling is not None:
            try:
                await client.wait(topic, task_id, timeout_s=polling.remaining_s)
            except NoResult as error:
                if error.task is not None:
                    show(error.task)
                if exit_code(error) is ExitCode.RESULT_MISSING:
                    return
                raise
        task = await client.get_task(
            topic, task_id, timeout_s=_step_s(polling) if polling else None
        )
    show(task)
    if wait is not None:
        # The id may have been reused since the wait ended. Status 0 must not accompany that task.
        result_of(task)


def _step_s(polling: Polling) -> float:
    """Return the time for connecting before a wait, or for reading the task after the wait."""
    return max(polling.remaining_s, ONLY_READ_S)


async def _raw(client: Client, topic: str, task_id: str, polling: Polling | None) -> bytes:
    """Return a task's payload, or after a wait its result."""
    if polling is not None:
        return await client.wait(topic, task_id, timeout_s=polling.remaining_s)
    task = await client.get_task(topic, task_id)
    if task.payload is None:
        advice = "" if task.result is None else "; add --wait 0s to print its result"
        raise CommandError(
            f"{topic}/{task_id} is {task.state.name}; the payload of a finished task is not "
            f"kept{advice}",
            ExitCode.NOT_FOUND,
        )
    return task.payload


def _emit(task: Task, *, utf8: bool) -> None:
    result = payload_fields(task.result, utf8=utf8, name="result")
    if task.drop_cause is not None:
        result["drop_cause"] = task.drop_cause.name
    emit({**task_document(task, utf8=utf8), "result_status": task.result_status.name, **result})


def _result_text(task: Task) -> str:
    if task.result_status is ResultStatus.DROPPED:
        return f"dropped: {drop_text(task.drop_cause)}"
    return "" if task.result is None else f"{len(task.result)} bytes: {payload_text(task.result)}"


def _option_text(value: timedelta | str | int | None) -> str:
    return setting_text(value) if isinstance(value, timedelta) else str(value or "")


def _show(task: Task) -> None:
    headers = ", ".join(f"{key}={value}" for key, value in sorted(task.headers.items()))
    attempts = str(task.attempt)
    schedule = summarize(task.payload or b"").schedule
    limit = task.retry_policy.max_attempts if task.retry_policy else None
    # A worker applies the limit of a series, and may allow more attempts than the stored limit.
    if limit and task.attempt <= limit and not schedule:
        attempts += f" of {attempts_text(limit)}"
    error, *traceback = task.last_error.splitlines() or [""]
    pairs = [
        ("task", f"{task.topic}/{task.id}"),
        ("state", task.state.name),
        ("attempt", attempts + (f", run {task.run}" if task.run > 1 else "")),
        ("snoozes", task.snoozes or ""),
        ("snooze reason", "" if task.state is TaskState.LEASED else task.snooze_reason),
        ("schedule", schedule),
        ("next run" if schedule and task.state in _WAITING else "due", when(task.due_time)),
        ("deadline", when(task.deadline)),
        *((name.replace("_", " "), _option_text(getattr(task, name))) for name in OPTION_NAMES),
        ("created", when(task.create_time)),
        ("updated", when(task.update_time)),
        ("lease until", when(task.lease_expire_time)),
        ("cancelled", "this attempt is the last" if task.cancel_requested else ""),
        ("successor", "will be scheduled when this lease ends" if task.has_successor else ""),
        ("last error", error),
        *(("", line) for line in traceback),
        ("headers", headers),
        ("revision", task.revision),
        ("payload", f"{task.payload_size_bytes} bytes: {preview(task.payload)}"),
        ("result", _result_text(task)),
    ]
    facts(pair for pair in pairs if pair[1] not in {"", "-"})


@on_server
async def list_tasks(
    connect: Connect,
    topic: Topic,
    state: Annotated[
        State | None,
        typer.Option(
            "--state",
            "-s",
            help="List the tasks in this state.",
            show_default="scheduled; with --key also ready, leased and dead",
        ),
    ] = None,
    key: KeyFilter = None,
    limit: Limit = 100,
    payloads: Payloads = False,
    as_json: Json = False,
    utf8: Utf8 = False,
) -> None:
    """List a topic's tasks by state or by key. Scheduled tasks come soonest first.

    Ready tasks are also ordered by due time, leased tasks by lease expiry, and the others by when
    they reached their state. Without --key, ready tasks that wait for their key come last.
    """
    if state is None and key is None:
        state = State.SCHEDULED
    wanted = TaskState[state.name] if state else None
    view = View(limit, payloads, as_json, utf8)
    async with connect() as client:
        if key is None:
            tasks = client.list_tasks(
                topic, wanted, with_payload=payloads, page_size=page_size(limit)
            )
            count = await view.show(client, tasks)
        else:
            found = await first_of_key(client, topic, wanted, key, limit)
            count = await view.show_found(client, found)
    if not count and not as_json:
        if key is not None:
            which = state.value if state else "scheduled, ready, leased or dead"
            complain(f"{topic} has no {which} task with key {key}")
        elif state:
            complain(f"{topic} has no {state.value} task; --state lists others")
    if limit and count > limit and not as_json:
        complain(MORE)


def page_size(limit: int) -> int:
    """Tasks per page of a listing: one more than are shown tells whether there are more."""
    return min(limit + 1, 1_000) if limit else 1_000
