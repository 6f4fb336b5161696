"""Stops a process at the point that the run has chosen, where the run then kills or holds it.

A signal at a random time would rarely hit the milliseconds between a commit and a request.
"""

import contextlib
import os
import signal
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import Any

LONE_PREFIX = "lone:"
"""Begins the id of a task that no later request touches, so that a loss or a replay shows."""


class Point(StrEnum):
    """The points in a producer and in a relay."""

    BEFORE_COMMIT = "before-commit"
    AFTER_COMMIT = "after-commit"
    AFTER_CLAIM = "after-claim"
    AFTER_SEND = "after-send"


def reach(point: Point) -> None:
    """Stop this process if the run has chosen this point."""
    if _is_chosen(point):
        signal.raise_signal(signal.SIGSTOP)


def watch_relay(connection: Any, **_: object) -> None:
    """Add the relay's points to a new connection of Django; the relay itself is not patched."""
    connection.execute_wrappers[:] = [_execute]


def _execute(execute: Callable[..., Any], sql: str, values: Any, many: bool, context: Any) -> Any:
    connection = context["connection"]

    def has_lone_debounce() -> bool:
        query = "SELECT task_id FROM ddq_outbox WHERE kind = 'debounce' AND "
        with connection.cursor() as cursor:
            cursor.execute(query + sql.partition("WHERE")[2].partition("RETURNING")[0])
            return any(task_id.startswith(LONE_PREFIX) for (task_id,) in cursor.fetchall())

    is_claim = sql.split()[:4] == ["UPDATE", "ddq_outbox", "SET", "claimed_until_ms"]
    is_delete = sql.startswith("DELETE FROM ddq_outbox")
    if is_delete and _is_chosen(Point.AFTER_SEND) and has_lone_debounce():
        reach(Point.AFTER_SEND)
    stops = is_claim and _is_chosen(Point.AFTER_CLAIM) and has_lone_debounce()
    result = execute(sql, values, many, context)
    # On PostgreSQL, another relay can win the rows between the query and the claim.
    if stops and (connection.vendor == "sqlite" or context["cursor"].rowcount):
        connection.on_commit(lambda: reach(Point.AFTER_CLAIM))
    return result


def _is_chosen(point: Point) -> bool:
    with contextlib.suppress(FileNotFoundError):
        return Path(f"{os.environ['SHOP_PROCESS']}.failpoint").read_text() == point
    return False
