"""All statements on the outbox's table, except the insert. PostgreSQL and SQLite share them."""

import contextlib
import functools
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Self, TypeAlias

from google.protobuf.message import DecodeError

from ddq.deferred.requests import Request
from ddq.outbox.database import TABLE, Database, Execute, now_ms_sql
from ddq.outbox.rows import (
    CLAIM_MARK,
    TAG_BYTES,
    TAG_MARK,
    Claimed,
    Found,
    OutboxRow,
    OutboxStatus,
    RowState,
    Waiting,
    new_request_id,
    task_of,
)

_Statement: TypeAlias = tuple[str, Mapping[str, object]]

# The table is usually empty, so its statistics say nothing about a backlog, and the planner would
# read all rows for each batch. The timeout frees the row locks of a relay that is paused.
_POSTGRESQL_SETTINGS = """SELECT
    set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
    set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
    set_config('idle_in_transaction_session_timeout', '5s', true)"""

_SCAN_MAX_COUNT = 64_000
"""Limits the cost of looking past the repeats of a request."""

_ENQUEUES = "'enqueue', 'debounce', 'replace'"
_KEY_CANCELS = "'cancel_key', 'revoke_key'"
# `|| ''` keeps the planner from an index by which it would read the whole backlog.
_IS_WAITING = "state || '' = 'waiting'"
_CLAIM_END_MS = f"(COALESCE(claimed_until_ms, 0) & {CLAIM_MARK - 1})"
# The store recognizes a plain enqueue by its content. Its request id only marks a replay.
_FORGET_SENDS = "request_id = CASE WHEN kind <> 'enqueue' THEN request_id END"
_CLAIM_SPARE_MS = 500
"""A direct cancel may take a row this long before its claim ends, and so before any relay can.

The claim's request has expired by then, even with the greatest clock skew.
"""


def _has_later(dialect: str, column: str, kinds: str, condition: str = "TRUE") -> str:
    """Return the condition that a later waiting row of these kinds has the same id or key.

    The index lookup must skip the earlier rows, or a repeated id would take quadratic time.
    """
    ranges = [f"later.kind IN ({kinds}) AND later.id > {TABLE}.id"]
    if dialect == "postgresql":
        # This form keeps the planner from the primary key.
        ranges = [
            f"(later.kind, later.id) > ({kind}, {TABLE}.id) AND later.kind <= {kind}"
            for kind in kinds.split(", ")
        ]
    found = " OR ".join(
        f"""EXISTS (SELECT 1 FROM {TABLE} AS later
            WHERE later.{column} = {TABLE}.{column} AND {each}
                AND later.topic || '' = {TABLE}.topic AND later.{_IS_WAITING} AND {condition})"""
        for each in ranges
    )
    return f"({column} IS NOT NULL AND ({found}))"


def _has_same_tag(dialect: str) -> str:
    """Return the condition that the later row has this row's tag, or that one of them has none."""
    mark = f"x'{TAG_MARK.hex()}'" if dialect == "sqlite" else f"decode('{TAG_MARK.hex()}', 'hex')"
    return f"""(later.task IS NULL
        OR SUBSTR(later.task, 1, {TAG_BYTES}) = SUBSTR({TABLE}.task, 1, {TAG_BYTES})
        OR SUBSTR(later.task, 1, {len(TAG_MARK)}) <> {mark}
        OR SUBSTR({TABLE}.task, 1, {len(TAG_MARK)}) <> {mark})"""


def _obsolete_sql(dialect: str) -> str:
    """Return the columns for ``is_overridden`` and ``is_key_cancelled``."""
    later = functools.partial(_has_later, dialect)
    is_overridden = later("task_id", "'cancel', 'debounce'", _has_same_tag(dialect))
    # A later replace depends on the task's state, and may move the task to another key. Without
    # CASE, SQLite would run every subquery for every row.
    return f"""CASE WHEN kind IN ({_ENQUEUES}) AND {is_overridden} THEN TRUE ELSE FALSE END,
        CASE WHEN kind IN ({_ENQUEUES}) AND {later("task_key", _KEY_CANCELS)}
            THEN NOT {later("task_id", "'replace'")} ELSE FALSE END"""


def _supersede_sql(dialect: str) -> str:
    later = functools.partial(_has_later, dialect)
    return f"""UPDATE {TABLE} SET state = 'superseded'
        WHERE topic = :topic AND state = 'rejected' AND (
            {later("task_id", f"{_ENQUEUES}, 'cancel'")}
            OR kind IN ({_ENQUEUES}) AND {later("task_key", _KEY_CANCELS)}
            OR kind IN ({_KEY_CANCELS}) AND {later("task_key", _ENQUEUES)})"""


def _has_id(ids: Iterable[int] | None) -> str:
    return "TRUE" if ids is None else f"id IN ({', '.join(f'{each:d}' for each in ids) or 'NULL'})"


def _select_rows(dialect: str) -> str:
    age_ms = f"{now_ms_sql(dialect)} - created_ms"
    return f"SELECT id, state, kind, task_id, task_key, {age_ms}, error, task FROM {TABLE}"


def _outbox_row(columns: Sequence[Any]) -> OutboxRow:
    row_id, state, kind, task_id, key, age_ms, error, task = columns
    age, payload = timedelta(milliseconds=max(0, age_ms)), None
    with contextlib.suppress(ValueError, OverflowError, DecodeError):
        payload = task_of(task or b"", 0).payload
    return OutboxRow(row_id, RowState(state), kind, task_id, key, age, error, payload)


def newest_enqueue(dialect: str, topic: str, task_id: str, execute: Execute) -> list[OutboxRow]:
    """Return the newest row that enqueues an id, if there is one."""
    sql = f"""{_select_rows(dialect)}
        WHERE task_id = :task_id AND kind IN ({_ENQUEUES}) AND topic || '' = :topic
        ORDER BY id + 0 DESC LIMIT 1"""  # `+ 0` keeps the planner from the primary key
    return [*map(_outbox_row, execute(sql, {"topic": topic, "task_id": task_id}))]


class DirectStatements:
    """The statements of a direct cancel or reschedule, for ``Database.run_apart``.

    Each statement that changes rows returns their ids.
    """

    def __init__(self, dialect: str) -> None:
        self._now_ms = now_ms_sql(dialect)
        self._is_free = (
            f"(request_id IS NULL OR {_CLAIM_END_MS} <= {self._now_ms} + {_CLAIM_SPARE_MS})"
        )

    def find(self, request: Request, execute: Execute) -> list[Found]:
        """Return the rows of a cancel's id, or of all ids that any row enqueues with its key."""
        ids, name = ":name", request.task_id
        if name is None:
            name = request.key
            ids = f"SELECT task_id FROM {TABLE} WHERE task_key = :name AND kind IN ({_ENQUEUES})"
        sql = f"""SELECT id, state, kind, task_id, task_key, task, {self._is_free} FROM {TABLE}
            WHERE task_id IN ({ids}) AND topic || '' = :topic AND state <> 'superseded'
            ORDER BY id + 0"""
        return [Found(*row) for row in execute(sql, {"topic": request.topic, "name": name})]

    def supersede(self, ids: Iterable[int], execute: Execute) -> set[int]:
        """Rule out a retry of rejected rows."""
        sql = f"UPDATE {TABLE} SET state = 'superseded' WHERE state || '' = 'rejected'"
        return _change(sql, ids, execute)

    def delete_free(self, ids: Iterable[int], execute: Execute) -> set[int]:
        """Delete the waiting rows that no relay is sending."""
        return _change(f"DELETE FROM {TABLE} WHERE {_IS_WAITING} AND {self._is_free}", ids, execute)

    def claim(self, duration_ms: int, ids: Iterable[int], execute: Execute) -> set[int]:
        """Claim the waiting rows that no relay is sending, so that later rows wait too."""
        sql = f"""UPDATE {TABLE} SET claimed_until_ms = {self._now_ms} + {duration_ms:d},
                request_id = COALESCE(request_id, :request_id)
            WHERE {_IS_WAITING} AND {self._is_free}"""
        return _change(sql, ids, execute, request_id=new_request_id())

    def delete(self, ids: Iterable[int], execute: Execute) -> set[int]:
        """Delete rows that the caller has claimed."""
        return _change(f"DELETE FROM {TABLE} WHERE TRUE", ids, execute)


def _change(sql: str, ids: Iterable[int], execute: Execute, **values: object) -> set[int]:
    return {row[0] for row in execute(f"{sql} AND {_has_id(ids)} RETURNING id", values)}


class _Table:
    def __init__(self, database: Database, topic: str) -> None:
        self.database = database
        self.topic = topic
        self._now_ms = now_ms_sql(database.dialect)
        self._supersede: _Statement = _supersede_sql(database.dialect), {}

    def _run(self, *statements: _Statement) -> Sequence[Sequence[Any]]:
        """Run statements in one transaction, and return the rows of the last statement.

        A transaction that writes must begin with a write. SQLite would otherwise fail at once
        instead of waiting for another writer.
        """

        def work(execute: Execute, is_own: bool) -> Sequence[Sequence[Any]]:
            if is_own and self.database.dialect == "postgresql":
                execute(_POSTGRESQL_SETTINGS, {})
            results = [execute(sql, {"topic": self.topic, **values}) for sql, values in statements]
            return results[-1]

        return self.database.transaction(work)

    def explain(self, error: Exception) -> str:
        """Return an error of the database as one line, with advice if the table is missing."""
        text = str(error).partition("\n")[0] or type(error).__name__
        is_missing = TABLE in text and ("no such table" in text or "does not exist" in text)
        return f"{text}; {self.database.setup_advice}" if is_missing else text


class OutboxTable(_Table):
    """The outbox rows of one topic in one database, from ``Outbox.tables``.

    The methods block, and raise the errors of the database's library. A ``with`` block closes the
    connections that they have opened.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.database.close()

    def status(self) -> OutboxStatus:
        """Count the rows, and return the age of the oldest waiting row."""
        sql = f"""SELECT state, COUNT(*), {self._now_ms} - MIN(created_ms)
            FROM {TABLE} WHERE topic = :topic GROUP BY state"""
        found = {state: (count, age_ms) for state, count, age_ms in self._run((sql, {}))}
        waiting, rejected, superseded = (found.get(state, (0, 0)) for state in RowState)
        age = timedelta(milliseconds=max(0, waiting[1]))
        return OutboxStatus(waiting[0], rejected[0], superseded[0], age)

    def rows(self, state: RowState, limit: int = 100) -> list[OutboxRow]:
        """Return the oldest rows in a state."""
        sql = f"""{_select_rows(self.database.dialect)}
            WHERE topic = :topic AND state = :state ORDER BY id LIMIT {limit:d}"""
        return [*map(_outbox_row, self._run((sql, {"state": RowState(state).value})))]

    def retry(self, ids: Iterable[int] | None = None) -> list[int]:
        """Make these rejected rows, or all, wait again. Return the ids of the rows that changed."""
        sql = f"""UPDATE {TABLE}
            SET state = 'waiting', claimed_until_ms = NULL, {_FORGET_SENDS}
            WHERE topic = :topic AND state = 'rejected' AND {_has_id(ids)} RETURNING id"""
        return sorted(row[0] for row in self._run(self._supersede, (sql, {})))

    def delete(self, ids: Iterable[int] | None = None) -> list[int]:
        """Delete these rejected or superseded rows, or all. Return the ids of the deleted rows."""
        sql = f"""DELETE FROM {TABLE} WHERE topic = :topic
            AND state IN ('rejected', 'superseded') AND {_has_id(ids)} RETURNING id"""
        return sorted(row[0] for row in self._run((sql, {})))


class RelayTable(_Table):
    """The statements of a relay. None of them holds a lock while the relay waits for ddq."""

    def waiting(self, limit: int) -> list[Waiting]:
        """Return the oldest waiting rows.

        The query always starts at the first row. A cursor would miss a row that commits late.
        """
        sql = f"""SELECT id, kind, task_id, task_key, COALESCE(LENGTH(task), 0),
                {self._now_ms} - created_ms, {_CLAIM_END_MS} > {self._now_ms},
                {_obsolete_sql(self.database.dialect)}
            FROM {TABLE} WHERE topic = :topic AND state = 'waiting' ORDER BY id LIMIT {limit:d}"""
        return [Waiting(*row) for row in self._run((sql, {}))]

    def waiting_in_turns(self, limit: int, turn_count: int) -> list[Waiting]:
        """Return the oldest waiting rows, with at most ``turn_count`` sendable rows per group.

        A group is the rows that share their kind, their task id, and any key that a row cancels.
        Without this limit, many requests for one id would fill the result and delay all other ids.
        One further row of each group is returned, marked as claimed, so that the relay does not
        send it. That row holds back the same later rows as the omitted rows of its group would.
        """
        sql = f"""WITH oldest AS (
                SELECT id, topic, kind, task_id, task_key, created_ms, claimed_until_ms,
                    COALESCE(LENGTH(task), 0) AS size_bytes, SUBSTR(task, 1, {TAG_BYTES}) AS task
                FROM {TABLE} WHERE topic = :topic AND state = 'waiting'
                ORDER BY id LIMIT {_SCAN_MAX_COUNT}
            ), numbered AS (
                SELECT *, ROW_NUMBER() OVER (
                    PARTITION BY task_id, kind, CASE WHEN task_key IN (
                        SELECT task_key FROM oldest WHERE kind IN ({_KEY_CANCELS})
                    ) THEN task_key END ORDER BY id
                ) AS place FROM oldest
            )
            SELECT id, kind, task_id, task_key, size_bytes, {self._now_ms} - created_ms,
                place > {turn_count:d} OR {_CLAIM_END_MS} > {self._now_ms},
                {_obsolete_sql(self.database.dialect)}
            FROM (
                SELECT * FROM numbered WHERE place <= {turn_count + 1:d} ORDER BY id LIMIT {limit:d}
            ) AS {TABLE} ORDER BY id"""
        return [Waiting(*row) for row in self._run((sql, {}))]

    def has_enqueue(self) -> bool:
        """Return whether any waiting row enqueues a task."""
        sql = f"""SELECT 1 FROM {TABLE}
            WHERE topic = :topic AND state = 'waiting' AND kind IN ({_ENQUEUES}) LIMIT 1"""
        return bool(self._run((sql, {})))

    def supersede(self) -> None:
        """Rule out a retry of the rejected rows that a waiting row is about to overtake."""
        self._run(self._supersede)

    def claim(self, ids: Sequence[int], request_id: str, duration_ms: int) -> dict[int, Claimed]:
        """Claim the rows that no relay holds. A row keeps the request id of its first claim."""
        sql = f"""UPDATE {TABLE}
            SET claimed_until_ms = {self._now_ms} + {duration_ms:d},
                request_id = COALESCE(request_id, :request_id)
            WHERE {_has_id(ids)} AND {_IS_WAITING}
                AND {_CLAIM_END_MS} <= {self._now_ms}
            RETURNING id, task, created_ms, request_id, {_CLAIM_END_MS}, error"""
        return {row[0]: Claimed(*row) for row in self._run((sql, {"request_id": request_id}))}

    def settle(self, done: Sequence[int], failed: Sequence[tuple[Claimed, RowState, str]]) -> None:
        """Delete the rows that are done, and record the new state and the error of the others."""
        statements: list[_Statement] = [(f"DELETE FROM {TABLE} WHERE {_has_id(done)}", {})]
        # A relay whose claim has passed to another relay must not reject the row.
        sql = f"""UPDATE {TABLE} SET state = :state, error = :error, request_id = :request_id
            WHERE id = :id AND {_CLAIM_END_MS} = :until_ms"""
        for row, state, error in failed:
            values = {"id": row.id, "until_ms": row.until_ms, "state": state.value, "error": error}
            statements.append((sql, values | {"request_id": row.request_id}))
        if any(state is RowState.REJECTED for _, state, _ in failed):
            statements.append(self._supersede)
        self._run(*statements)
