"""Stop the committed calls that a direct cancel concerns, before the server gets that cancel.

A relay deletes a row only after the server has its task, so the cancel cannot miss both. No row is
appended, since a later direct enqueue could overtake it. Each statement commits apart from the
caller's transaction, whose rollback would otherwise revive the call.
"""

import abc
import asyncio
import contextlib
import functools
import json
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, TypeAlias, TypeVar

from google.protobuf.message import DecodeError

from ddq import errors
from ddq.client import Client, OnConflict
from ddq.client.api.results import LAST_READ_S
from ddq.client.results import Polling
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.deferred.guard import wrong_function
from ddq.deferred.order import STEP_MAX_COUNT
from ddq.deferred.outcomes import Outcome, failure
from ddq.deferred.requests import Kind, Request
from ddq.outbox.background import send_by
from ddq.outbox.base import Outbox
from ddq.outbox.database import TABLE, Database, Execute
from ddq.outbox.relay import CLAIM_MS, SEND_S
from ddq.outbox.rows import Found, RowState, item_of
from ddq.outbox.table import DirectStatements

R = TypeVar("R")
_Sending: TypeAlias = Callable[[Client], Coroutine[Any, Any, list[Outcome]]]

POLL_S = 0.05
"""The pause between looks at a claimed row. Several fit into the spare time of its claim."""


class _Withdrawal(abc.ABC):
    """The outbox's part of one direct call. The subclasses either block or await.

    Args:
        request: the cancel.
        call: runs a function with the App's client.
    """

    def __init__(self, outbox: Outbox, request: Request, call: Callable[..., Any]) -> None:
        self._databases = outbox.databases_with(request.topic)
        self._request, self._call = request, call
        timeout_s = request.timeout_s
        self._polling = Polling(DEFAULT_TIMEOUT_S if timeout_s is None else timeout_s)
        # Without this, the last look before the timeout would blame the database.
        self._least_s = min(self._polling.remaining_s, LAST_READ_S)
        self._stopped_ids: set[str] = set()
        # The row ids and task ids of the rows that would replace a task, which may have any key.
        self._displacing: set[tuple[int, str]] = set()

    async def run(self) -> int:
        """Stop the calls, and return their number; see ``Transactions.withdraw``."""
        left = {each: await self._targets(each) for each in self._databases}
        while True:
            for database, rows in left.items():
                left[database] = await self._stop(database, rows) if rows else []
            if not any(left.values()):
                return len(self._stopped_ids)
            if not self._polling.remaining_s:
                raise self._late("a worker was still sending one of its rows")
            await self._sleep(POLL_S)
            # Only the first rows count, or a stream of new rows could keep the cancel waiting.
            for database, rows in left.items():
                ids = {row.id for row in rows}
                found = await self._find(database) if ids else []
                left[database] = [row for row in found if row.id in ids]

    async def finds_replacement(self) -> bool:
        """Return whether a waiting row will replace the task with the request's id."""
        rows = [row for each in self._databases for row in await self._targets(each)]
        return any(map(_replaces, rows))

    async def _find(self, database: Database) -> list[Found]:
        find = functools.partial(DirectStatements(database.dialect).find, self._request)
        return await self._execute(database, find)

    async def _targets(self, database: Database) -> list[Found]:
        """Return the rows to stop, oldest first for each id."""
        by_id: defaultdict[str, list[Found]] = defaultdict(list)
        for row in await self._find(database):
            by_id[row.task_id].append(row)
        choose = self._of_key if self._request.task_id is None else self._of_id
        return [row for rows in by_id.values() for row in choose(rows)]

    def _of_id(self, rows: list[Found]) -> list[Found]:
        request, own = self._request, []
        last_cancel = max((row.id for row in rows if row.kind == Kind.CANCEL), default=0)
        for row in rows:
            if row.kind == Kind.CANCEL:
                continue
            if (name := _foreign_name(request, row)) is None:
                own.append(row)
            elif row.state == RowState.WAITING and row.id > last_cancel:
                raise wrong_function(request.topic, row.task_id, request.functions[0], name)
        if request.expected_revision is not None and any(map(_replaces, own)):
            raise errors.RevisionMismatch(
                f"{request.topic}/{request.task_id} is about to be replaced by a committed call "
                "in the outbox; read the task again after a worker has sent that call"
            )
        return own

    def _of_key(self, rows: list[Found]) -> list[Found]:
        """Choose the rows with the key, and the earlier rows that the id's last call replaces."""
        enqueues, key = [row for row in rows if row.kind != Kind.CANCEL], self._request.key
        chosen = [row for row in enqueues if row.key == key]
        last = max(filter(_replaces, enqueues), default=None, key=lambda row: row.id)
        if last is None or last.key != key:
            return chosen
        self._displacing.add((last.id, last.task_id))
        cancel = _cancel_of(self._request, last)
        return [
            row
            for row in enqueues
            if row.key == key or (row.id < last.id and _foreign_name(cancel, row) is None)
        ]

    async def _stop(self, database: Database, rows: list[Found]) -> list[Found]:
        """Stop the rows that no relay is sending, and return the others."""
        sql = DirectStatements(database.dialect)
        rejected = [row for row in rows if row.state == RowState.REJECTED]
        superseded = await self._change(database, sql.supersede, rejected)
        free = [row for row in rows if row.state == RowState.WAITING and row.is_free]
        displacing = [row for row in free if (row.id, row.task_id) in self._displacing]
        plain = [row for row in free if (row.id, row.task_id) not in self._displacing]
        deleted = await self._change(database, sql.delete_free, plain)
        # An earlier row that is still on its way could follow the cancel of its id.
        first_left = {row.task_id: row.id for row in reversed(rows) if row.id not in deleted}
        displacing = [row for row in displacing if first_left[row.task_id] == row.id]
        for at in range(0, len(displacing), STEP_MAX_COUNT):
            deleted |= await self._cancel_replaced(database, displacing[at : at + STEP_MAX_COUNT])
        if deleted and Outbox.on_withdrawn is not None:
            Outbox.on_withdrawn(database, deleted)
        self._stopped_ids |= {row.task_id for row in rows if row.id in deleted}
        return [row for row in rows if row.id not in deleted and row.id not in superseded]

    async def _cancel_replaced(self, database: Database, rows: Sequence[Found]) -> set[int]:
        """Cancel the tasks that these rows would replace, whatever their keys, and delete the rows.

        This follows the rules of a relay. After a failure the rows stay, for the caller's retry.
        """
        sql = DirectStatements(database.dialect)
        deadline_s = time.monotonic() + min(SEND_S, self._polling.remaining_s)
        claimed = await self._change(database, functools.partial(sql.claim, CLAIM_MS), rows)
        rows = [row for row in rows if row.id in claimed]
        requests = [_cancel_of(self._request, row) for row in rows]
        outcomes = await self._send(lambda client: send_by(client, requests, deadline_s))
        for request, outcome in zip(requests, outcomes, strict=True):
            error = failure(request, outcome)
            # With these errors, the row would have replaced nothing.
            if error and not isinstance(error, errors.WrongFunction | errors.RevisionMismatch):
                raise error
        await self._change(database, sql.delete, rows)
        return claimed

    async def _change(
        self,
        database: Database,
        statement: Callable[[Iterable[int], Execute], set[int]],
        rows: Sequence[Found],
    ) -> set[int]:
        if not rows:
            return set()
        return await self._execute(database, functools.partial(statement, [row.id for row in rows]))

    async def _execute(self, database: Database, statement: Callable[[Execute], R]) -> R:
        timeout_s = max(self._polling.remaining_s, self._least_s)
        try:
            return await self._run_apart(database, statement, timeout_s)
        except TimeoutError:
            late = self._late(f"the database {database.name} did not reply in time")
            raise _with_advice(late, database, is_locked=True) from None
        except Exception as error:
            error.add_note("The call stopped at the outbox, and was not sent to the server.")
            _with_advice(error, database, is_locked="is locked" in str(error))
            raise

    def _late(self, why: str) -> errors.OutcomeUnknown:
        name = self._request.task_id or f"the key {self._request.key}"
        return errors.OutcomeUnknown(
            f"{self._request.topic}: the call for {name} timed out at the outbox, because {why}; "
            "repeat the call, or give a longer timeout_s"
        )

    @abc.abstractmethod
    async def _run_apart(
        self, database: Database, statement: Callable[[Execute], R], timeout_s: float
    ) -> R: ...

    @abc.abstractmethod
    async def _send(self, send: _Sending) -> list[Outcome]: ...

    @abc.abstractmethod
    async def _sleep(self, seconds: float) -> None: ...


class AsyncWithdrawal(_Withdrawal):
    """A withdrawal in the caller's event loop."""

    async def _run_apart(
        self, database: Database, statement: Callable[[Execute], R], timeout_s: float
    ) -> R:
        return await database.run_apart_async(statement, timeout_s)

    async def _send(self, send: _Sending) -> list[Outcome]:
        return list(await self._call(send))

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class BlockingWithdrawal(_Withdrawal):
    """A withdrawal whose coroutines never suspend, for ``run_blocking``."""

    async def _run_apart(
        self, database: Database, statement: Callable[[Execute], R], timeout_s: float
    ) -> R:
        return database.run_apart(statement, timeout_s)

    async def _send(self, send: _Sending) -> list[Outcome]:
        return list(self._call(send))

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop


def run_blocking(coroutine: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine of a BlockingWithdrawal in the calling thread."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: R = end.value
        return result
    raise AssertionError("the coroutine has suspended")


def _replaces(row: Found) -> bool:
    """Return whether a row is going to replace a pending task with its id."""
    if row.state != RowState.WAITING or row.kind not in {Kind.DEBOUNCE, Kind.REPLACE}:
        return False
    try:
        return int(item_of(row.task).on_conflict) != int(OnConflict.REPLACE_IF_FINISHED)
    except DecodeError:
        return False


def _function(row: Found) -> str | None:
    """Return the name of the function that a row calls, or None if the row is damaged."""
    with contextlib.suppress(DecodeError, ValueError, LookupError, TypeError):
        return str(json.loads(item_of(row.task).task.payload)["function"])
    return None


def _foreign_name(request: Request, row: Found) -> str | None:
    """Return the name of a row's function if that is provably not the caller."""
    name = _function(row)
    if name is None or not request.functions or name in request.functions:
        return None
    is_foreign = request.is_foreign is None or request.is_foreign(request.functions[0], name)
    return name if is_foreign else None


def _cancel_of(key_cancel: Request, row: Found) -> Request:
    """Return the cancel of the task that a row would replace."""
    item = item_of(row.task)
    return Request(
        key_cancel.topic,
        Kind.CANCEL,
        row.task_id,
        functions=tuple(item.expected_functions),
        is_foreign=key_cancel.is_foreign,
        expected_revision=item.expected_revision if item.HasField("expected_revision") else None,
    )


def _with_advice(error: Exception, database: Database, *, is_locked: bool) -> Exception:
    if is_locked and database.dialect == "sqlite":
        error.add_note(
            "SQLite has one writer. If that is the caller's own transaction, use cancel_on_commit "
            "or cancel_by_key_on_commit, or make this call after the commit."
        )
    elif TABLE in str(error).partition("\n")[0]:
        error.add_note(f"If the table is missing, {database.setup_advice}.")
    return error
