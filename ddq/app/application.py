"""Register functions by name, and dispatch delivered tasks to them."""

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, timedelta, tzinfo
from typing import Any, ParamSpec, TypeVar, Unpack, overload

from pydantic import ValidationError

from ddq.app.arguments.payload import ArgumentError, call_prefix, read_envelope
from ddq.app.arguments.signature import name_of
from ddq.app.bulk import PreparedCall, enqueue_all, requests_of
from ddq.app.changes import cancel_key, cancel_now, cancel_now_async
from ddq.app.connection import ConnectionOwner
from ddq.app.dispatch import dispatch, name_in
from ddq.app.function import TaskFunction
from ddq.app.hooks import LifeHook, LifeHooks, check_hook
from ddq.app.limits import check_declared
from ddq.app.recurring import RecurringWorker, Series
from ddq.app.results import ResultCodec
from ddq.app.retries import RetryOn, retry_rule
from ddq.app.schedule import Cron, Interval
from ddq.app.series import SUFFIX
from ddq.app.transactions import Transactions, key_cancel
from ddq.base.task_options import TaskOptions, check_option_names
from ddq.client import Access, Client, Enqueued, ItemResult, KeyCancelled, RetryPolicy
from ddq.client.codec.arguments import check_spans, wrong_type
from ddq.deferred.requests import Request
from ddq.outbox import Outbox
from ddq.outbox.background import relaying
from ddq.worker import Handler, Job, Worker
from ddq.worker.handlers import MixedHandler
from ddq.worker.job import current_job as _job
from ddq.worker.middleware import Middleware, check_middleware, check_wraps_sync
from ddq.worker.rollback import with_rollback

P = ParamSpec("P")
R = TypeVar("R")
Hook = Callable[[Job, BaseException], Any]
H = TypeVar("H", bound=Hook)
L = TypeVar("L", bound=LifeHook)
M = TypeVar("M", bound=Middleware)


def current_job() -> Job:
    """Return the Job of the running task, with its id, attempt and headers.

    Raises:
        LookupError: the function was not called by a worker.
    """
    if (job := _job.get()) is None:
        raise LookupError(
            "current_job() was called while no task is running; "
            "in a test, use the ddq_queue fixture"
        )
    return job


class App(ConnectionOwner):
    """A set of functions whose calls run as the tasks of one topic.

    The app connects at its first enqueue or cancel. It can be used from any thread or event loop.

    Args:
        address: the server's address. Defaults to ``DDQ_ADDRESS``, or else 127.0.0.1:50051.
        access: TLS and token settings. Defaults to ``Access.from_environment()``.
        outbox: a DjangoOutbox or a SQLAlchemyOutbox. The ``*_on_commit`` methods then write rows
            in the caller's transaction, and the app's workers send them.
    """

    def __init__(
        self,
        topic: str,
        *,
        address: str | None = None,
        access: Access | None = None,
        outbox: Outbox | None = None,
    ) -> None:
        if not isinstance(outbox, Outbox | None):
            raise wrong_type("outbox", outbox, "DjangoOutbox() or SQLAlchemyOutbox(engine)")
        super().__init__(address, access)
        self.topic = topic
        self.error_hook: Hook | None = None
        self.life_hooks = LifeHooks()
        self._middleware: list[Middleware] = []
        self._functions: dict[str, TaskFunction[..., Any]] = {}
        self._series: dict[str, Series] = {}
        self._has_time_limits = False
        self._transactions = Transactions(self._connect, outbox)

    @overload
    def task(
        self,
        function: Callable[P, R],
        *,
        name: str | None = None,
        retry_policy: RetryPolicy | None = None,
        max_run: timedelta | None = None,
        variadic: bool = False,
        keep_result: bool = False,
        at_most_once: bool = False,
        retry_on: RetryOn | None = None,
        **options: Unpack[TaskOptions],
    ) -> TaskFunction[P, R]: ...

    @overload
    def task(
        self,
        *,
        name: str | None = None,
        retry_policy: RetryPolicy | None = None,
        max_run: timedelta | None = None,
        variadic: bool = False,
        keep_result: bool = False,
        at_most_once: bool = False,
        retry_on: RetryOn | None = None,
        **options: Unpack[TaskOptions],
    ) -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...

    def task(
        self,
        function: Callable[..., Any] | None = None,
        *,
        name: str | None = None,
        retry_policy: RetryPolicy | None = None,
        max_run: timedelta | None = None,
        variadic: bool = False,
        keep_result: bool = False,
        at_most_once: bool = False,
        retry_on: RetryOn | None = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Decorate a sync or async function so that its calls can be enqueued.

        Args:
            name: the name by which workers find the function; it is stored in each task. Defaults
                to the function's name, without its module.
            retry_policy: overrides the topic's retry policy. Its ``max_attempts``, like
                ``expire_after``, also holds for a call that states none, as from Go.
            max_run: the time limit of an attempt. It replaces the worker's ``max_run``, and may be
                longer. If the topic has a smaller limit, that limit applies.
            variadic: accept a function with ``*args`` or ``**kwargs``. By default these parameters
                are an error, since they often belong to a decorator without ``functools.wraps``.
            keep_result: store the return value with the task's ack, for ``TaskFunction.result``.
            at_most_once: never start a call twice. If a started attempt does not finish, because
                of an exception, a crash or the worker's shutdown, the task is dead. Only Snooze,
                ``run_again`` and a redrive run it again.
            retry_on: the exception classes that are retried, besides Retry. Any other exception
                makes the task dead at once. None retries every exception.
            options: task options for every call, such as ``expire_after``; see NewTask. With
                ``key_limit``, each call needs a ``key``, from here or from ``options``.

        Raises:
            TypeError: the function is a generator or a method, or the type of a parameter or of a
                kept result cannot be stored as JSON.
            ValueError: the app already has a function with this name, ``max_run`` is not
                positive, or ``at_most_once`` contradicts ``retry_policy`` or ``retry_on``.
        """
        check_option_names("task", options)
        if not isinstance(keep_result, bool):
            raise wrong_type(
                "keep_result",
                keep_result,
                "True or False. A result lasts for the topic's tombstone_retention",
            )
        check_declared(options)
        rule = retry_rule(at_most_once, retry_on, retry_policy, options.get("expire_after"))
        check_spans({"max_run": max_run}, optional=True)
        if max_run is not None and max_run <= timedelta(0):
            raise ValueError(f"max_run is {max_run}; give a positive duration or None")

        def register(function: Callable[..., Any]) -> TaskFunction[..., Any]:
            if isinstance(function, TaskFunction):  # stacked decorators
                function = function.function
            task_name = name or name_of(function)
            if task_name in self._functions:
                raise ValueError(
                    f"the App {self.topic} already has a task {task_name!r}; give another name="
                )
            is_own = functools.partial(self._is_name_of, function)
            self._functions[task_name] = TaskFunction(
                function,
                task_name,
                self.topic,
                self._connect,
                retry_policy,
                transactions=self._transactions,
                max_run=max_run,
                variadic=variadic,
                result_codec=ResultCodec(task_name, function, is_own) if keep_result else None,
                retry_rule=rule,
                is_foreign=self._is_foreign,
                **options,
            )
            self._has_time_limits |= max_run is not None
            return self._functions[task_name]

        return register if function is None else register(function)

    def recurring(
        self,
        *,
        cron: str | None = None,
        timezone: str | tzinfo = "UTC",
        every: timedelta | None = None,
        name: str | None = None,
        retry_policy: RetryPolicy | None = None,
        max_run: timedelta | None = None,
        variadic: bool = False,
        args: Sequence[object] = (),
        kwargs: Mapping[str, object] | None = None,
        skip_stale: bool = False,
        at_most_once: bool = False,
        retry_on: RetryOn | None = None,
        **options: Unpack[TaskOptions],
    ) -> Callable[[Callable[P, R]], TaskFunction[P, R]]:
        """Decorate a function so that the workers run it on a schedule.

        Args:
            cron: a cron expression (minute, hour, day of month, month, day of week), or an alias
                such as ``@daily``.
            timezone: the time zone of ``cron``.
            every: a fixed interval to use instead of ``cron``, 1 s to 366 days. Occurrences fall on
                its multiples since 1970-01-01 UTC.
            name, retry_policy, max_run, variadic, at_most_once, retry_on, options: the same as for
                ``task``. To give a function several schedules, give each its own name.
            args, kwargs: the arguments that the function is called with.
            skip_stale: skip an overdue occurrence if a newer one is already due.

        Raises:
            TypeError, ValueError: the schedule is invalid, or the arguments do not match the
                function's signature.
        """
        if "keep_result" in options:
            raise TypeError(
                "a recurring task cannot keep a result; remove keep_result, and store the value "
                "in your database or cache"
            )
        check_option_names("recurring", options)
        if options.get("key_limit") is not None and options.get("key") is None:
            raise ValueError('key_limit needs a key; give recurring() one, such as key="report"')
        schedule: Cron | Interval
        if cron is not None and every is None:
            schedule = Cron(cron, timezone)
        elif every is not None and cron is None and timezone in ("UTC", UTC):
            schedule = Interval(every)
        else:
            raise ValueError(
                "a recurring task needs a schedule; "
                "give either cron= with an optional timezone=, or every="
            )
        if isinstance(args, str | bytes) or not isinstance(args, Sequence):
            raise TypeError(f"args is {args!r}; give a list, such as args=[{args!r}]")

        def register(function: Callable[P, R]) -> TaskFunction[P, R]:
            task = self.task(
                function,
                name=name,
                retry_policy=retry_policy,
                max_run=max_run,
                variadic=variadic,
                at_most_once=at_most_once,
                retry_on=retry_on,
                **options,
            )
            try:
                call = task.codec.encode(args, kwargs or {}).payload
            except ArgumentError as error:
                del self._functions[task.name]
                raise ArgumentError(
                    f"{error}; check args= and kwargs= of its schedule in recurring()"
                ) from None
            policy = task.retry_rule.stored(retry_policy) if task.retry_rule else retry_policy
            self._series[task.name] = Series(task.name, schedule, policy, skip_stale, call, options)
            return task

        return register

    def enqueue_many(
        self, calls: Iterable[PreparedCall], *, raise_errors: bool = True
    ) -> list[ItemResult[Enqueued]]:
        """Enqueue calls of the app's functions in batches, and return their results in order.

        Calls with the same id apply in order. Each call succeeds or fails by itself::

            app.enqueue_many(remind.options(task_id=cart).prepare(cart) for cart in carts)

        Args:
            raise_errors: after all calls were tried, raise the first DdqError. The calls that have
                not failed stay enqueued.
        """
        send = functools.partial(enqueue_all, requests_of(calls, self.topic), raise_errors)
        return self._connect().call(send)

    async def enqueue_many_async(
        self, calls: Iterable[PreparedCall], *, raise_errors: bool = True
    ) -> list[ItemResult[Enqueued]]:
        """Enqueue calls in batches; the async form of ``enqueue_many``."""
        send = functools.partial(enqueue_all, requests_of(calls, self.topic), raise_errors)
        return await self._connect().call_async(send)

    def cancel_by_key(self, key: str, *, revoke_lease: bool = False) -> KeyCancelled:
        """Cancel all pending tasks with this key, whichever function they call.

        Args:
            revoke_lease: also stop the attempts that are running, which otherwise may finish.

        Returns:
            The number of tasks that were cancelled, and the number that are still running.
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
        """Cancel a key if the current transaction commits.

        See ``TaskFunction.enqueue_on_commit`` for the order of requests and for failures.

        Args:
            using: the alias of a Django database, or a SQLAlchemy session or connection.
        """
        self._transactions.add(key_cancel(self.topic, key, revoke_lease), using)

    async def cancel_by_key_on_commit_async(
        self, key: str, *, revoke_lease: bool = False, using: object = None
    ) -> None:
        """Write a cancel into the outbox; the async form of ``cancel_by_key_on_commit``."""
        await self._transactions.add_async(key_cancel(self.topic, key, revoke_lease), using)

    def on_error(self, hook: H) -> H:
        """Decorate a function that workers call as ``hook(job, exception)`` when an attempt fails.

        The failure is final if ``job.is_last_attempt`` is true or the exception is a DeadLetter.
        A sync hook runs in a thread, and an async hook in the event loop.

        Raises:
            ValueError: the app already has an error hook.
        """
        if self.error_hook is not None:
            raise ValueError(
                f"the App {self.topic} already has an error hook; combine both in one function"
            )
        self.error_hook = hook
        return hook

    def middleware(self, middleware: M) -> M:
        """Decorate a function that wraps each attempt, in the attempt's own thread and context.

        The function receives the Job, and either yields once or returns a context manager. The
        middleware that is registered first is the outermost. Async middleware requires all of the
        app's functions to be async. Middleware does not run unless a function runs, so it never
        sees an unknown function, an undecodable payload or a skipped occurrence.

        The function's exception is raised at the ``yield``. If the function returns but its task
        will not be acked, AttemptStopped is raised there, so that the middleware commits nothing.

        Raises:
            TypeError: the function does not accept a Job, or is an ``async def`` without ``yield``.
        """
        check_middleware(middleware)
        self._middleware.append(middleware)
        return middleware

    def on_start(self, hook: L) -> L:
        """Decorate a function that each worker calls once, before it takes its first task.

        A sync hook runs in a thread. If the hook raises, the worker's ``run`` raises that
        exception. A worker that is stopped meanwhile waits for the hook until its grace period is
        over.

        Raises:
            TypeError: the function requires arguments, or is a generator.
        """
        check_hook("on_start", hook)
        self.life_hooks.start.append(hook)
        return hook

    def on_stop(self, hook: L) -> L:
        """Decorate a function that each worker calls at shutdown, after its tasks have stopped.

        Stop hooks run in reverse order, and only if all start hooks succeeded; see ``on_start``.
        """
        check_hook("on_stop", hook)
        self.life_hooks.stop.append(hook)
        return hook

    def function_name(self, job: Job) -> str | None:
        """Return the name of the function that a job calls, or None if it is not a call."""
        try:
            return name_in(read_envelope(job.payload))
        except ValidationError:
            return None

    def arguments(self, job: Job) -> dict[str, Any] | None:
        """Return a fresh copy of the arguments of a job's call, by name and without defaults.

        Returns None if the job is not a valid call of one of the app's functions.
        """
        try:
            envelope = read_envelope(job.payload)
            name = name_in(envelope)
            payload = self._series[name].call if "occurrence" in envelope else job.payload
            return self._functions[name].codec.decode(payload)
        except (KeyError, ValidationError):
            return None

    def worker(self, client: Client, **options: Any) -> Worker:
        """Return a Worker that runs the functions and schedules declared so far.

        If the app has an outbox, the worker also sends its rows.

        Args:
            options: keyword arguments for Worker.
        """
        options.setdefault("on_error", self.error_hook)
        options.setdefault("lifespan", self.life_hooks.lifespan)
        options["lifespan"] = self._with_relay(options["lifespan"], client)
        if not self._series:
            return Worker(client, self.topic, self.handler, **options)
        series = {self.topic: list(self._series.values())}
        return RecurringWorker(client, series, self.handler, **options)

    @property
    def outbox(self) -> Outbox | None:
        """The outbox that the app was created with."""
        return self._transactions.outbox

    @property
    def functions(self) -> list[str]:
        """The names of the declared functions, including the recurring ones."""
        return list(self._functions)

    @property
    def schedules(self) -> dict[str, str]:
        """A readable description of each schedule, keyed by the name of its function."""
        return {name: str(series.schedule) for name, series in self._series.items()}

    @property
    def handler(self) -> Handler:
        """The Worker handler that calls each job's function, wrapped in the app's middleware."""
        middleware = with_rollback(self._middleware)
        for name, task in sorted(self._functions.items()):
            if not inspect.iscoroutinefunction(task.function):
                for each in middleware:
                    check_wraps_sync(each, name)
        # This saves parsing twice. An async call whose JSON is laid out otherwise is decoded in a
        # thread, and the worker then runs the returned coroutine in the event loop.
        prefixes = tuple(
            call_prefix(name + suffix)
            for name, each in self._functions.items()
            if inspect.iscoroutinefunction(each.function)
            for suffix in ("", SUFFIX)
        )
        run = functools.partial(dispatch, self._functions, self._series, middleware)

        async def run_async(job: Job) -> None:
            if inspect.isawaitable(running := run(job)):
                await running

        return MixedHandler(
            run,
            run_async,
            lambda job: job.payload.startswith(prefixes),
            self._max_run_of,
        )

    def _with_relay(self, lifespan: Callable[[], Any], client: Client) -> Callable[[], Any]:
        """Return a worker's lifespan that also sends the rows of the outbox, if there is one."""
        if (outbox := self.outbox) is None:
            return lifespan
        return functools.partial(relaying, lifespan, outbox, self.topic, client, self._is_foreign)

    def _key_request(self, key: str, revoke_lease: bool) -> Request:
        request = key_cancel(self.topic, key, revoke_lease)
        request.is_foreign = self._is_foreign
        return request

    def _is_name_of(self, function: Callable[..., Any], name: str) -> bool:
        return name in self._functions and self._functions[name].function == function

    def _is_foreign(self, own: str, found: str) -> bool:
        """Return whether a stored name is that of another function than the one named ``own``."""
        other = self._functions.get(found.removesuffix(SUFFIX))
        return other is not None and not self._is_name_of(other.function, own)

    def _max_run_of(self, job: Job) -> timedelta | None:
        if not self._has_time_limits:
            return None  # saves parsing the payload
        task = self._functions.get(self.function_name(job) or "")
        return task.max_run if task else None
