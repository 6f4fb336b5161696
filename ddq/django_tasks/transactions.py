"""Tie an enqueue to the transactions that are open, since ``django.tasks`` names no database."""

import functools
import weakref
from collections.abc import Callable, Sequence

from django.db import connections, transaction
from django.tasks import TaskResult

uncommitted: dict[tuple[str, str], TaskResult] = {}
"""The results of this process's tasks that wait for a commit, by backend and id."""


def open_databases() -> list[str]:
    """Return the databases in which this thread has a transaction."""
    # get_autocommit() would connect.
    return [
        each.alias
        for each in connections.all(initialized_only=True)
        if each.in_atomic_block or (each.connection is not None and not each.autocommit)
    ]


def check_can_wait(databases: Sequence[str]) -> None:
    """Raise unless Django will run the callbacks of these open transactions at their commits."""
    for alias in databases:
        if not (connections[alias].in_atomic_block and connections[alias].commit_on_exit):
            raise transaction.TransactionManagementError(
                f"the task cannot wait for a manual commit of the database {alias!r}; use "
                "transaction.atomic() instead of turning autocommit off, or install "
                f'"ddq.outbox.django" and add "outbox": "{alias}" to the OPTIONS in TASKS'
            )


def after_first_commit(
    databases: Sequence[str], result: TaskResult, then: Callable[[list[str]], object]
) -> None:
    """Call ``then`` with the other databases at the first commit, unless one has rolled back.

    Blocks of ``atomic`` nest, so each savepoint that is still open then also encloses the enqueue.
    """
    key = result.backend, result.id
    watches: list[weakref.finalize[..., object]] = []

    def committed(alias: str) -> None:
        alive = [each.detach() for each in watches]
        if all(alive):
            del uncommitted[key]
            then([each for each in databases if each != alias])

    uncommitted[key] = result
    for alias in databases:
        callback = functools.partial(committed, alias)
        # Django drops the callback at a rollback.
        watches.append(weakref.finalize(callback, uncommitted.pop, key, None))
        transaction.on_commit(callback, using=alias)
