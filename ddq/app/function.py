"""Enqueue, reschedule and cancel calls of a decorated function, and read their results."""

import functools
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from datetime import datetime, timedelta, tzinfo
from operator import methodcaller
from typing import Any, Generic, NoReturn, ParamSpec, Self, TypeVar, Unpack, cast, overload

from ddq.app import changes, series
from ddq.app.arguments.payload import ArgumentError, Codec, Encoded
from ddq.app.bulk import PreparedCall
from ddq.app.changes import (
    CancelResult,
    RescheduleResult,
    cancel_id,
    cancel_key,
    cancel_now,
    cancel_now_async,
)
from ddq.app.connection import Connection
from ddq.app.limits import CONDITIONAL, check_name, check_task
from ddq.app.results import ResultCodec
from ddq.app.retries import RetryRule
from ddq.app.transactions import Transactions, key_cancel
from ddq.app.waiting import Wait
from ddq.base.task_options import TaskOptions
from ddq.client import Client, Enqueued, KeyCancelled, NewTask, OnConflict, RetryPolicy
from ddq.client.codec.tasks import given_id, refused
from ddq.config import LIMITS
from ddq.deferred.guard import IsForeign, guarded
from ddq.deferred.ids import ordered_id
from ddq.deferred.outcomes import is_other_content
from ddq.deferred.requests import Kind, Request, kind_of
from ddq.deferred.series import RequestSeries
from ddq.errors import DdqError, TaskIdConflict
from ddq.worker.job import current_job

P = ParamSpec("P")
R = TypeVar("R", covariant=True)  # noqa: PLC0105 - the name appears in the reference
T = TypeVar("T")

_NO_LIMIT = timedelta(milliseconds=LIMITS.delay_max_ms)
_KEEPING = {OnConflict.FAIL, OnConflict.RETURN_EXISTING}


class Options(TaskOptions, total=False):
    """The keyword arguments of Client.enqueue, and the rule of a series."""

    task_id: str | None
    delay: timedelta | None
    due: datetime | None
    headers: Mapping[str, str] | None
    retry_policy: RetryPolicy | None
    on_conflict: OnConflict
    expected_revision: int | None
    debounce_limit: timedelta | None
    timeout_s: float | None
    cron: str | None
    timezone: str | tzinfo
    every: timedelta | None


async def _send_one(request: Request, client: Client) -> Enqueued:
    (outcome,) = await RequestSeries(follows=False).send([request], client)
    if isinstance(outcome, DdqError):
        raise outcome
    return cast("Enqueued", outcome)


def _reject_direct_call() -> NoReturn:
    raise TypeError(
        "options(using=...) names a session, but this call would take effect even after a "
        "rollback; use enqueue_on_commit or another *_on_commit method, or leave out using"
    )


class TaskFunction(Generic[P, R]):
    """A function decorated by ``App.task``. Calling it runs it directly, without the queue."""

    def __init__(
        self,
        function: Callable[P, R],
        name: str,
        topic: str,
        connect: Callable[[], Connection],
        retry_policy: RetryPolicy | None,
        *,
        transactions: Transactions | None = None,
        max_run: timedelta | None = None,
        variadic: bool = False,
        result_codec: ResultCodec | None = None,
        retry_rule: RetryRule | None = None,
        is_foreign: IsForeign = lambda _own, _found: False,
        **options: Unpack[TaskOptions],
    ) -> None:
        functools.update_wrapper(self, function)
        self.function = function
        self.name = name
        self.topic = topic
        self.max_run = max_run
        self.codec = Codec(name, function, variadic=variadic)
        self.result_codec = result_codec
        self.retry_rule = retry_rule
        self._connect = connect
        self._transactions = transactions or Transactions(connect)
        self._options = cast("Options", {"retry_policy": retry_policy, **options})
        self._using: object = None
        self._rule: dict[str, Any] = {}
        self._names = name, name + series.SUFFIX
        self._is_foreign = is_foreign

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def options(self, *, using: object = None, **options: Unpack[Options]) -> Self:
        """Return a copy that passes these keyword arguments to ``Client.enqueue``.

        Common ones are ``task_id``, ``delay`` or ``due``, ``expire_after`` and ``key``. With a
        ``task_id`` and ``on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW``, each enqueue replaces the
        pending call and restarts its delay. ``debounce_limit`` is optional here, also for DEBOUNCE.

        A ``delay`` or ``due`` replaces the time of an earlier ``options``. ``reschedule`` reads
        that time too. The cancels read ``timeout_s``, ``using`` and ``expected_revision``.

        With ``cron`` and an optional ``timezone``, or with ``every``, the enqueue starts a series
        under its ``task_id``, which runs until it is cancelled. It begins at ``due`` or after
        ``delay``; ``every`` needs one of them, and counts from it.

        Args:
            using: the transaction of the ``*_on_commit`` methods: the alias of a Django database,
                or a SQLAlchemy session or connection, with which the other methods raise TypeError.
        """
        # Not copy.copy, which takes four times as long.
        changed = object.__new__(type(self))
        changed.__dict__ = self.__dict__.copy()
        if "cron" in options or "every" in options or "timezone" in options:
            given = cast("dict[str, Any]", options)
            rule = self._rule | {n: given.pop(n) for n in series.OPTION_NAMES if n in given}
            changed._rule = {n: v for n, v in rule.items() if v is not None or n == "timezone"}
        changed._options = self._options | options
        if options.get("due") is not None:
            if "delay" not in options:
                changed._options.pop("delay", None)
        elif options.get("delay") is not None:
            changed._options.pop("due", None)
        changed._using = using or self._using
        if using and not isinstance(using, str) and self._transactions.outbox is not None:
            changed._connect = _reject_direct_call
        return changed

    def payload(self, /, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Encode a call as a task payload without enqueueing it, for ``Client.enqueue_batch``."""
        return self.codec.encode(args, kwargs).payload

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Enqueued:
        """Enqueue a call with these arguments, and block until the server confirms it.

        Raises:
            ArgumentError: the arguments do not match the function's annotations.
            TaskIdConflict: the id belongs to a different call, to a cancelled or dead task, or to
                the calling task, and ``on_conflict`` does not replace it.
            WrongFunction: the task to replace is one of the App's other functions.
            OutcomeUnknown: the task may exist. Enqueue again only with the same ``task_id``, which
                is the error's ``metadata["id"]``.
            DdqError: the enqueue failed; see ``Client.enqueue``.
        """
        request = self._enqueuer(args, kwargs)
        return self._connect().call(request)

    async def enqueue_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Enqueued:
        """Enqueue a call with these arguments; the async form of ``enqueue``."""
        request = self._enqueuer(args, kwargs)
        return await self._connect().call_async(request)

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> PreparedCall:
        """Check and encode a call with its options, for ``App.enqueue_many``.

        Raises:
            ArgumentError: the arguments do not match the function's annotations.
            InvalidArgument: an option or the size of the payload is out of range.
        """
        if self._connect is _reject_direct_call:
            _reject_direct_call()
        return self._prepare(args, kwargs)

    def _prepare(self, args: Sequence[object], kwargs: Mapping[str, object]) -> PreparedCall:
        try:
            call = self.codec.encode(args, kwargs)
        except ArgumentError as error:
            if "keyword argument 'using'" not in str(error):
                raise
            raise ArgumentError(f"{error}; choose the database with options(using=...)") from None
        fields: dict[str, Any] = dict(self._enqueue_options())
        timeout_s = fields.pop("timeout_s", None)
        fields["headers"] = dict(fields.get("headers") or {})
        task_id = given_id("task.id", fields.pop("task_id", None)) or ordered_id()
        task = NewTask(call.payload, task_id, **fields)
        # An option such as delay=30 must fail while the transaction can still roll back.
        check_task(task, task_id)
        equivalents = call.equivalents if call.equivalents and self._compares_content else ()
        if self._rule:
            self._check_series()
            task, equivalents = series.as_series(self.name, task, equivalents, self._rule)
            check_task(task, task_id)
        request = Request(
            self.topic, kind_of(task), task_id, task.key, task, self.name, equivalents, timeout_s
        )
        request.functions, request.is_foreign = self._names, self._is_foreign
        request.keeps_result = self.result_codec is not None
        return PreparedCall(task_id, request)

    def _check_series(self) -> None:
        if self._options.get("task_id") is None:
            raise ValueError(
                f'a series needs an id, by which it is cancelled; give task_id="{self.name}:7"'
            )
        if self.result_codec is not None:
            raise TypeError(f"a series cannot keep a result; remove keep_result from {self.name}")
        if self._options.get("debounce_limit") is not None:
            raise ValueError("a series runs only at the times of its rule; remove debounce_limit")

    def enqueue_on_commit(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Enqueue a call if the current transaction commits, and return its task id now.

        The arguments and options are checked immediately, and a rollback discards the call.
        Requests for one id or key apply in order. DEBOUNCE acts as DEBOUNCE_OR_FOLLOW wherever the
        caller could not see TaskLeased.

        If the App has an outbox, the call is a row in the transaction, and a worker enqueues it
        whatever crashes or is down. A ``delay`` counts from this call.

        Without an outbox, the call is sent when Django's transaction commits, or immediately
        outside a transaction, and a ``delay`` counts from then. A failure at the commit is raised
        there, after all of its callbacks have run. Inside a task, it fails the attempt instead.
        After a timeout, the failures of the commit's remaining requests take at most one more
        second.

        Raises:
            ArgumentError: the arguments do not match the function's annotations.
            InvalidArgument: an option or the size of the payload is out of range.
            DdqError: the App has no outbox, and the enqueue failed outside a transaction.
            ImportError: the App has no outbox, and Django is not installed.
        """
        call = self._prepare(args, kwargs)
        self._transactions.add(call.request, self._using)
        return call.id

    async def enqueue_on_commit_async(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Write a call into the App's outbox; the async form of ``enqueue_on_commit``."""
        call = self._prepare(args, kwargs)
        await self._transactions.add_async(call.request, self._using)
        return call.id

    @overload
    def result(self: "TaskFunction[..., Awaitable[T]]", task_id: str, *, timeout_s: float) -> T: ...

    @overload
    def result(self, task_id: str, *, timeout_s: float) -> R: ...

    def result(self, task_id: str, *, timeout_s: float) -> Any:
        """Wait until a call has succeeded, and return its value as the return annotation's type.

        The function needs ``keep_result=True``. If the App has an outbox, this first queries the
        database, whose errors pass through. In Django's ``atomic()``, the query uses the caller's
        own connection, and only PostgreSQL limits it to ``timeout_s``.

        Args:
            timeout_s: how long to wait; 0 reads once. See ``Client.wait``.

        Raises:
            TaskPending: the task has not finished, or may still be in the outbox.
            TaskDead: the task is dead, or its outbox row was rejected.
            TaskCancelled: the task was cancelled or purged.
            ResultMissing, ResultDropped: the task succeeded, but has no result.
            TaskNotFound: the id is unknown, or the topic's ``tombstone_retention`` has passed.
            ResultMismatch: the task calls another function, or its value has another type.
            RuntimeError: the caller is a task of the same topic, and ``timeout_s`` is not 0.
        """
        codec, wait = self._begin_wait(task_id, timeout_s)
        with codec.hiding_others(wait.label):
            return codec.decode(wait.label, wait.run())

    @overload
    async def result_async(
        self: "TaskFunction[..., Awaitable[T]]", task_id: str, *, timeout_s: float
    ) -> T: ...

    @overload
    async def result_async(self, task_id: str, *, timeout_s: float) -> R: ...

    async def result_async(self, task_id: str, *, timeout_s: float) -> Any:
        """Wait until a call has succeeded, and return its value; the async form of ``result``."""
        codec, wait = self._begin_wait(task_id, timeout_s)
        with codec.hiding_others(wait.label):
            return codec.decode(wait.label, await wait.run_async())

    def _begin_wait(self, task_id: str, timeout_s: float) -> tuple[ResultCodec, Wait]:
        if self.result_codec is None:
            raise TypeError(
                f"{self.name} keeps no result; declare it with @app.task(keep_result=True)"
            )
        check_name("id", task_id)
        return self.result_codec, Wait(self._transactions, self.topic, task_id, timeout_s)

    def cancel(self, task_id: str) -> CancelResult:
        """Cancel the task with this id, so that no further attempt or run of it starts.

        If the App has an outbox, this first removes a committed call from there. The database's
        errors pass through.

        Raises:
            WrongFunction: the task is one of the App's other functions.
            RevisionMismatch: see ``reschedule``.
        """
        request = self._cancel_request(task_id)
        return cancel_now(cancel_id, request, self._connect(), self._transactions)

    async def cancel_async(self, task_id: str) -> CancelResult:
        """Cancel the task with this id; the async form of ``cancel``."""
        request = self._cancel_request(task_id)
        return await cancel_now_async(cancel_id, request, self._connect(), self._transactions)

    def reschedule(
        self, task_id: str, *, delay: timedelta | None = None, due: datetime | None = None
    ) -> RescheduleResult:
        """Change the due time of the task with this id if it is still pending.

        Give ``delay``, which counts from now, or ``due``. Without both, the task gets the time
        of ``options``, or is due now if the options have none.

        Raises:
            WrongFunction: the task is one of the App's other functions.
            RevisionMismatch: the task does not have the ``expected_revision`` of ``options``. Next
                to an ``on_conflict`` that replaces tasks, that option applies only to enqueues.
        """
        request, connection = self._cancel_request(task_id), self._connect()
        send = self._rescheduler(request, delay, due)
        if self._transactions.awaits_replacement(request):
            return RescheduleResult.NOT_FOUND
        return connection.call(send)

    async def reschedule_async(
        self, task_id: str, *, delay: timedelta | None = None, due: datetime | None = None
    ) -> RescheduleResult:
        """Change the due time of a pending task; the async form of ``reschedule``."""
        request, connection = self._cancel_request(task_id), self._connect()
        send = self._rescheduler(request, delay, due)
        if await self._transactions.awaits_replacement_async(request):
            return RescheduleResult.NOT_FOUND
        return await connection.call_async(send)

    def cancel_on_commit(self, task_id: str, *, using: object = None) -> None:
        """Cancel a task if the current transaction commits; see ``enqueue_on_commit``.

        Args:
            using: the transaction; overrides that of ``options``.
        """
        self._transactions.add(self._cancel_request(task_id), using or self._using)

    async def cancel_on_commit_async(self, task_id: str, *, using: object = None) -> None:
        """Write a cancel into the App's outbox; the async form of ``cancel_on_commit``."""
        await self._transactions.add_async(self._cancel_request(task_id), using or self._using)

    def cancel_by_key(self, key: str, *, revoke_lease: bool = False) -> KeyCancelled:
        """Cancel all pending tasks with this key, including calls of the app's other functions.

        Args:
            revoke_lease: also stop the attempts that are running, which otherwise may finish.
        """
        request = self._key_request(key, revoke_lease)
        return cancel_now(cancel_key, request, self._connect(), self._transactions)

    async def cancel_by_key_async(self, key: str, *, revoke_lease: bool = False) -> KeyCancelled:
        """Cancel all pending tasks with this key; the async form of ``cancel_by_key``."""
        request = self._key_request(key, revoke_lease)
        return await cancel_now_async(cancel_key, request, self._connect(), self._transactions)

    def cancel_by_key_on_commit(
        self, key: str, *, revoke_lease: bool = False, using: object = None
    ) -> None:
        """Cancel a key if the current transaction commits; see ``cancel_on_commit``."""
        self._transactions.add(self._key_request(key, revoke_lease), using or self._using)

    async def cancel_by_key_on_commit_async(
        self, key: str, *, revoke_lease: bool = False, using: object = None
    ) -> None:
        """Write a cancel into the App's outbox; the async form of ``cancel_by_key_on_commit``."""
        request = key_cancel(self.topic, key, revoke_lease)
        await self._transactions.add_async(request, using or self._using)

    def _key_request(self, key: str, revoke_lease: bool) -> Request:
        request = key_cancel(self.topic, key, revoke_lease, self._options.get("timeout_s"))
        request.is_foreign = self._is_foreign
        return request

    def _cancel_request(self, task_id: str) -> Request:
        check_name("id", task_id)
        return Request(
            self.topic,
            Kind.CANCEL,
            task_id,
            timeout_s=self._options.get("timeout_s"),
            functions=self._names,
            is_foreign=self._is_foreign,
            expected_revision=self._expected_revision,
        )

    @property
    def _expected_revision(self) -> int | None:
        # An enqueue with these same options may have raised the revision already.
        guards_enqueue = self._options.get("on_conflict") in CONDITIONAL
        return None if guards_enqueue else self._options.get("expected_revision")

    def _enqueuer(
        self, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Callable[[Client], Coroutine[Any, Any, Enqueued]]:
        """Encode a call in the caller's thread, and return what sends it in the client's."""
        if self._rule:
            return functools.partial(_send_one, self._prepare(args, kwargs).request)
        call, options = self.codec.encode(args, kwargs), self._enqueue_options()
        if "on_conflict" in options and options["on_conflict"] not in _KEEPING:
            return functools.partial(self._replace, call, options)
        if call.equivalents:
            return functools.partial(self._enqueue_any_form, call, options)
        # The usual case. Client.enqueue chooses an id, unless the options have one.
        return methodcaller("enqueue", self.topic, call.payload, **options)

    def _enqueue_options(self) -> dict[str, Any]:
        options = cast("dict[str, Any]", self._options)
        job = current_job.get()
        is_own = job is not None and (job.id, job.topic) == (options.get("task_id"), self.topic)
        if is_own and self._compares_content:
            raise TaskIdConflict(
                f"{self.topic}/{options['task_id']} is the running task, so this enqueue would "
                "schedule nothing; call current_job().run_again(delay=...), or give "
                "on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW"
            )
        if (rule := self.retry_rule) is not None:
            options = options | {"retry_policy": rule.stored(options.get("retry_policy"))}
            if rule.expire_after and options.get("expire_after") is None:
                # The worker would apply the function's limit to a call that states none.
                options["expire_after"] = _NO_LIMIT
        if options.get("key_limit") is not None and options.get("key") is None:
            raise refused(
                "task.key_limit",
                f"needs a key; give this call one with {self.name}.options(key=...), or give "
                "key= next to key_limit= to limit all calls together",
            )
        if (
            options.get("on_conflict") == OnConflict.DEBOUNCE
            and options.get("debounce_limit") is None
        ):
            return options | {"debounce_limit": _NO_LIMIT}
        return options

    def _replace(
        self, call: Encoded, options: dict[str, Any], client: Client
    ) -> Coroutine[Any, Any, Enqueued]:
        """Enqueue a call that may replace a task, unless that is another function's."""
        replace = functools.partial(client.enqueue, self.topic, call.payload, **options)
        task_id = options.get("task_id") or ""
        return guarded(self.topic, task_id, self._names, self._is_foreign, replace)

    async def _enqueue_any_form(
        self, call: Encoded, options: dict[str, Any], client: Client
    ) -> Enqueued:
        """Enqueue a call. If its id has other content, that may be another form of the call."""
        *forms, last = call.payload, *call.equivalents
        for payload in forms:
            try:
                return await client.enqueue(self.topic, payload, **options)
            except TaskIdConflict as error:
                if not is_other_content(error):
                    raise
        return await client.enqueue(self.topic, last, **options)

    @property
    def _compares_content(self) -> bool:
        return self._options.get("on_conflict", OnConflict.FAIL) == OnConflict.FAIL

    def _rescheduler(
        self, request: Request, delay: timedelta | None, due: datetime | None
    ) -> Callable[[Client], Coroutine[Any, Any, RescheduleResult]]:
        if delay is None and due is None:
            if self._rule:
                raise ValueError(
                    "reschedule moves one run of a series, and needs delay= or due=; to change its "
                    "rule, enqueue it again with on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW"
                )
            delay, due = self._options.get("delay"), self._options.get("due")
        return functools.partial(changes.reschedule, request, delay, due)
