"""Send requests when a Django transaction commits, for an App that has no outbox.

Django skips a commit's remaining callbacks once one raises. So a failure is logged, and then fails
the running task, or is raised after the commit's last callback.
"""

import functools
import itertools
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ddq.app.connection import Connection, unsent
from ddq.deferred.causes import Cause, cause_of
from ddq.deferred.outcomes import failure, with_advice
from ddq.deferred.requests import Request
from ddq.deferred.series import RequestSeries
from ddq.telemetry.logs import enable_own_loggers, escaping_logger
from ddq.worker.job import DeadLetter, Job, current_job

log = escaping_logger(__name__)

UNBATCHED_COUNT = 10
"""The first requests of a commit are sent one by one, in turn with its other callbacks."""
BATCH_WAIT_S = 0.1
"""A request that joins a batch of this age sends the batch, in case the callbacks are slow."""


@dataclass(frozen=True, eq=False)
class _Entry:
    """A request, and its callback for ``transaction.on_commit``.

    Attributes:
        waiting: the transaction's entries that are neither sent nor dropped by a rollback.
    """

    request: Request
    connect: Callable[[], Connection]
    job: Job | None
    using: str | None
    waiting: "weakref.WeakSet[_Entry]"

    def __call__(self) -> None:
        from django.db import transaction  # noqa: PLC0415 - Django is optional

        self.waiting.discard(self)
        if (commit := _running.commit) is not None:
            commit.add(self, is_last=not self.waiting)
            return
        # Nothing commits under TestCase. captureOnCommitCallbacks runs a new callback last.
        commit = _Commit()
        commit.add(self, is_last=True)
        if commit.errors:
            transaction.on_commit(commit.raise_first, using=self.using)


class _Commit:
    """Collects and sends the requests of one commit, and of the commits inside its callbacks.

    Attributes:
        errors: the failures to raise after the last callback.
    """

    def __init__(self) -> None:
        self.errors: list[Exception] = []
        self._count = 0
        self._series = RequestSeries(follows=True)
        self._batch: list[_Entry] = []
        self._send_at_s = 0.0

    def add(self, entry: _Entry, *, is_last: bool) -> None:
        """Send a request now, or with the next batch."""
        if not self._batch:
            self._send_at_s = time.monotonic() + BATCH_WAIT_S
        self._count += 1
        self._batch.append(entry)
        if is_last or self._count <= UNBATCHED_COUNT or time.monotonic() >= self._send_at_s:
            self.flush()
        else:
            unsent.flush = self.flush

    def flush(self) -> None:
        """Send the collected requests."""
        batch, self._batch = self._batch, []
        by_topic: defaultdict[str, list[_Entry]] = defaultdict(list)
        for entry in batch:
            by_topic[entry.request.topic].append(entry)
        # Two Apps may share a topic, and then their requests keep their order too.
        for entries in by_topic.values():
            for _, of_app in itertools.groupby(entries, lambda entry: entry.connect):
                self._send(list(of_app))

    def raise_first(self) -> None:
        """Raise the first failure, if there is one."""
        if self.errors:
            self.errors[0].add_note(
                f"The transaction has committed, but {len(self.errors)} of its requests failed; "
                f"the logger {log.name} names each."
            )
            raise self.errors[0]

    def _send(self, entries: list[_Entry]) -> None:
        requests = [entry.request for entry in entries]
        try:
            errors = _send(self._series, entries[0].connect(), requests)
        except Exception as error:  # noqa: BLE001 - reported below, such as a closed client
            errors = [error] * len(entries)
        for entry, each in zip(entries, errors, strict=True):
            if each is not None:
                self._report(entry, each)

    def _report(self, entry: _Entry, error: Exception) -> None:
        request = entry.request
        enable_own_loggers()
        log.error(
            "%(topic)s: the transaction has committed, but the request to %(action)s failed: "
            "%(error)s",
            {"topic": request.topic, "action": request.action, "error": with_advice(error)},
            exc_info=error,
        )
        if entry.job is None:
            self.errors.append(error)
        else:
            _fail(entry.job, request, error)


def _fail(job: Job, request: Request, error: Exception) -> None:
    """Fail an attempt, without a retry if that would only repeat the committed transaction."""
    if (cause := cause_of(request, error)) is Cause.TAKEN_ID:
        return
    text = f"The task's transaction committed, but could not {request.action}"
    if not cause.retries_task and not isinstance(job.failure, DeadLetter):
        job.failure = DeadLetter(
            f"{text}: {type(error).__name__}: {error}. A redrive repeats the transaction."
        )
        job.failure.__cause__ = error
    elif job.failure is None:
        error.add_note(f"{text}.")
        job.failure = error


def _send(
    series: RequestSeries, connection: Connection, requests: list[Request]
) -> list[Exception | None]:
    outcomes = connection.call(functools.partial(series.send, requests))
    return list(map(failure, requests, outcomes))


class _Running(threading.local):
    """The commit whose callbacks this thread is running, if it has requests."""

    commit: _Commit | None = None


_running = _Running()


class _SetAutocommit:
    """Wraps ``set_autocommit`` of one connection, to act after a commit's last callback.

    Django has no hook for that moment, but documents that the callbacks run when it restores
    autocommit.

    Attributes:
        waiting: the entries of the current transaction.
    """

    def __init__(self, original: Callable[..., None]) -> None:
        self._original = original
        self.waiting: weakref.WeakSet[_Entry] = weakref.WeakSet()

    def __call__(self, autocommit: bool, *args: Any, **kwargs: Any) -> None:
        if not (autocommit and self.waiting):
            self._original(autocommit, *args, **kwargs)
            return
        self.waiting = weakref.WeakSet()
        outer = _running.commit
        commit = _running.commit = outer or _Commit()
        try:
            self._original(autocommit, *args, **kwargs)
        finally:
            _running.commit = outer
            commit.flush()
        if outer is None:
            commit.raise_first()


def on_commit(request: Request, connect: Callable[[], Connection], using: str | None) -> None:
    """Send a request when the transaction of this database commits, or now if there is none.

    Raises:
        DdqError: the request failed outside a transaction.
    """
    from django.db import transaction  # noqa: PLC0415 - Django is optional

    # Wrong TLS or token settings also fail while the transaction can still roll back.
    connection = connect()
    if not transaction.get_autocommit(using):
        entry = _Entry(request, connect, current_job.get(), using, _waiting_in(using))
        transaction.on_commit(entry, using=using)
        entry.waiting.add(entry)
    elif _running.commit is not None:
        _Entry(request, connect, current_job.get(), using, weakref.WeakSet())()
    else:
        (error,) = _send(RequestSeries(follows=False), connection, [request])
        if error is not None:
            raise error


def _waiting_in(using: str | None) -> weakref.WeakSet[_Entry]:
    from django.db import DEFAULT_DB_ALIAS, connections  # noqa: PLC0415 - Django is optional

    database = connections[DEFAULT_DB_ALIAS if using is None else using]
    if not isinstance(wrapper := database.set_autocommit, _SetAutocommit):
        wrapper = database.set_autocommit = _SetAutocommit(wrapper)
    return wrapper.waiting
