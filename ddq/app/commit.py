"""Send requests when a Django transaction commits, for an App that has no outbox.

Django skips a commit's remaining callbacks once one raises. So a failure is logged, may fail the
running task, and is raised only by the commit's last request, if the App asks for that.
"""

import contextvars
import functools
import itertools
import threading
import weakref
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ddq.app.connection import Connection, unsent
from ddq.deferred.causes import Cause, cause_of
from ddq.deferred.outcomes import failure, warn_if_ineffective, with_advice
from ddq.deferred.requests import Request
from ddq.deferred.series import RequestSeries
from ddq.telemetry.logs import enable_own_loggers, escaping_logger
from ddq.worker.job import DeadLetter, Job, current_job

log = escaping_logger(__name__)
_function_log = escaping_logger("ddq.app.function")

UNBATCHED_COUNT = 10
"""The first requests of a commit are sent one by one, in turn with its other callbacks."""
BATCH_WAIT_S = 0.1
"""How long a batch waits for the commit's last callback, which Django skips after an exception."""


@dataclass(frozen=True, slots=True)
class _Entry:
    request: Request
    connect: Callable[[], Connection]
    raises: bool
    job: Job | None


class _Commit:
    """Collects and sends the requests of one commit.

    Attributes:
        count: the number of requests whose callbacks have run.
        errors: the failures to raise after the last request.
    """

    def __init__(self) -> None:
        self.count = 0
        self.errors: list[Exception] = []
        self._series = RequestSeries(follows=True)
        self._batch: list[_Entry] = []
        self._timer: threading.Timer | None = None
        self._lock = threading.RLock()

    def add(self, entry: _Entry, *, is_last: bool) -> None:
        """Send a request now, or with the next batch."""
        with self._lock:
            self.count += 1
            self._batch.append(entry)
            if is_last or self.count <= UNBATCHED_COUNT:
                self.flush()
            elif self._timer is None:
                unsent.flush = self.flush
                run = contextvars.copy_context().run
                self._timer = threading.Timer(BATCH_WAIT_S, run, [self.flush])
                self._timer.daemon = False
                try:
                    self._timer.start()
                except RuntimeError:  # the interpreter is exiting, or has no thread left
                    self.flush()

    def flush(self) -> None:
        """Send the collected requests."""
        with self._lock:
            if self._timer is not None:
                self._timer.cancel()
            batch, self._batch, self._timer = self._batch, [], None
            by_topic: defaultdict[str, list[_Entry]] = defaultdict(list)
            for entry in batch:
                by_topic[entry.request.topic].append(entry)
            # Two Apps may share a topic, and then their requests keep their order too.
            for entries in by_topic.values():
                for _, of_app in itertools.groupby(entries, lambda entry: entry.connect):
                    self._send(list(of_app))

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
        if entry.raises:
            self.errors.append(error)
        elif entry.job is not None:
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
    for request, outcome in zip(requests, outcomes, strict=True):
        warn_if_ineffective(_function_log, request, outcome)
    return list(map(failure, requests, outcomes))


@dataclass(slots=True)
class _Database:
    """The state of one database connection.

    Attributes:
        commit: the latest commit. After a rollback it serves the next transaction.
        waiting: the commit of each request that is neither sent nor rolled back, by its number.
    """

    commit: _Commit = field(default_factory=_Commit)
    waiting: dict[int, _Commit] = field(default_factory=dict)


_databases: weakref.WeakKeyDictionary[Any, _Database] = weakref.WeakKeyDictionary()
_numbers = itertools.count()


def on_commit(
    request: Request, connect: Callable[[], Connection], using: str | None, *, raises: bool
) -> None:
    """Send a request when the transaction of this database commits, or now if there is none.

    Args:
        raises: raise a failure at the commit, after all its requests were tried.

    Raises:
        DdqError: the request failed outside a transaction.
    """
    from django.db import connections, transaction  # noqa: PLC0415 - Django is optional

    # Wrong TLS or token settings also fail while the transaction can still roll back.
    connection = connect()
    unsent.send()
    database = _databases.setdefault(
        connections["default" if using is None else using], _Database()
    )
    if database.commit.count:
        database.commit = _Commit()
    commit, waiting, number = database.commit, database.waiting, next(_numbers)
    entry = _Entry(request, connect, raises, current_job.get())
    is_deferred = has_run = False

    def send() -> None:
        nonlocal has_run
        has_run = True
        waiting.pop(number, None)
        # With requests waiting, the caller is an earlier callback of their commit.
        if not (is_deferred or waiting):
            (error,) = _send(RequestSeries(follows=False), connection, [request])
            if error is not None:
                raise error
            return
        newest, outer = next(reversed(waiting.items()), (number, None))
        commit.add(entry, is_last=newest <= number)
        if newest <= number and commit.errors:
            errors, commit.errors = commit.errors, []
            # In a test's transaction, the callbacks of waiting requests never run.
            if outer is None or not transaction.get_autocommit(using):
                errors[0].add_note(
                    f"The transaction has committed, but {len(errors)} of its requests failed; "
                    f"the logger {log.name} names each."
                )
                raise errors[0]
            outer.errors += errors

    transaction.on_commit(send, using=using)
    if not has_run:
        is_deferred = True
        waiting[number] = commit
        # Django drops the callback at a rollback.
        weakref.finalize(send, waiting.pop, number, None)
