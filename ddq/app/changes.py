"""Cancel or reschedule tasks at once, and say what became of them."""

import dataclasses
import enum
import functools
from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime, timedelta
from typing import Any

from ddq.app.connection import Connection
from ddq.app.transactions import Transactions
from ddq.client import Client, KeyCancelled
from ddq.deferred.guard import guarded
from ddq.deferred.requests import Kind, Request
from ddq.errors import NotFound, TaskFinished, TaskLeased, TopicNotFound


class CancelResult(enum.Enum):
    """The outcome of ``TaskFunction.cancel``. Only CANCELLED is truthy.

    Attributes:
        CANCELLED: this call or an earlier one cancelled the task. It is not delivered again.
        RUNNING: a worker is running the task. That attempt may finish, but no retry, next run or
            successor starts.
        FINISHED: the task has already succeeded, is dead or was purged.
        NOT_FOUND: the task was never enqueued, or finished so long ago that its id is forgotten.
    """

    CANCELLED = "cancelled"
    RUNNING = "running"
    FINISHED = "finished"
    NOT_FOUND = "not found"

    def __bool__(self) -> bool:
        return self is CancelResult.CANCELLED


class RescheduleResult(enum.Enum):
    """The outcome of ``TaskFunction.reschedule``. Only RESCHEDULED is truthy.

    Attributes:
        RESCHEDULED: the task has its new due time.
        RUNNING: a worker is running the task, so nothing has changed.
        FINISHED: the task has already succeeded, is dead, or was cancelled or purged.
        NOT_FOUND: the task was never enqueued, is still in the outbox, or finished so long ago that
            its id is forgotten.
    """

    RESCHEDULED = "rescheduled"
    RUNNING = "running"
    FINISHED = "finished"
    NOT_FOUND = "not found"

    def __bool__(self) -> bool:
        return self is RescheduleResult.RESCHEDULED


type Cancel[R] = Callable[[Request, int, Client], Coroutine[Any, Any, R]]
"""Sends a cancel, given the number of calls that it has taken out of the outbox."""


async def cancel_id(request: Request, withdrawn: int, client: Client) -> CancelResult:
    """Cancel the task with the request's id."""
    try:
        await _change(request, client.cancel)
    except TaskLeased:
        return CancelResult.RUNNING
    except TaskFinished:
        return CancelResult.CANCELLED if withdrawn else CancelResult.FINISHED
    except NotFound:
        return CancelResult.CANCELLED if withdrawn else CancelResult.NOT_FOUND
    return CancelResult.CANCELLED


async def cancel_key(request: Request, withdrawn: int, client: Client) -> KeyCancelled:
    """Cancel the tasks with the request's key. A topic that does not exist yet has none."""
    try:
        done = await client.cancel_by_key(
            request.topic,
            request.key or "",
            revoke_lease=request.kind is Kind.REVOKE_KEY,
            timeout_s=request.timeout_s,
        )
    except TopicNotFound:
        return KeyCancelled(withdrawn, 0)
    return dataclasses.replace(done, cancelled=done.cancelled + withdrawn)


async def reschedule(
    request: Request, delay: timedelta | None, due: datetime | None, client: Client
) -> RescheduleResult:
    """Reschedule the task that this cancel request names."""
    try:
        await _change(request, functools.partial(client.reschedule, delay=delay, due=due))
    except TaskLeased:
        return RescheduleResult.RUNNING
    except TaskFinished:
        return RescheduleResult.FINISHED
    except NotFound:
        return RescheduleResult.NOT_FOUND
    return RescheduleResult.RESCHEDULED


async def _change(request: Request, method: Callable[..., Awaitable[object]]) -> None:
    topic, task_id = request.topic, request.task_id or ""
    send = functools.partial(
        method,
        topic,
        task_id,
        expected_revision=request.expected_revision,
        timeout_s=request.timeout_s,
    )
    await guarded(topic, task_id, request.functions, request.is_foreign, send)


def cancel_now[R](
    cancel: Cancel[R], request: Request, connection: Connection, transactions: Transactions
) -> R:
    """Take the matching calls out of the outbox, and then cancel on the server."""
    return connection.call(functools.partial(cancel, request, transactions.withdraw(request)))


async def cancel_now_async[R](
    cancel: Cancel[R], request: Request, connection: Connection, transactions: Transactions
) -> R:
    """The async form of ``cancel_now``."""
    withdrawn = await transactions.withdraw_async(request)
    return await connection.call_async(functools.partial(cancel, request, withdrawn))
