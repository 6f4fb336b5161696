"""The public Worker, which runs in the application's loop and starts the worker's thread."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import timedelta

from ddq.client import Client
from ddq.client.codec.arguments import check_spans, listed, wrong_type
from ddq.config import Settings
from ddq.worker import integrations
from ddq.worker.bridge import BLOCKED_MAX_S, LoopMonitor, Mailbox, Reports, call_in, run_in_thread
from ddq.worker.fetcher import Fetcher
from ddq.worker.handlers import Handler, Handlers, check_handler
from ddq.worker.hooks import ErrorHooks
from ddq.worker.job import Job, Verdict, current_job
from ddq.worker.observer import Observer
from ddq.worker.options import WorkerOptions
from ddq.worker.signals import sigint_cannot_raise, stop_on_signals

log = logging.getLogger("ddq.worker")

JOIN_S = 10.0
"""How long run() waits for cancelled handlers after the worker has stopped."""
CALLS_END_S = 1.0
"""How long the worker's loop waits for gRPC's calls to finish after the client was closed."""

_CLOCK_SKEW = timedelta(milliseconds=Settings().max_clock_skew_ms)


@dataclass(slots=True)
class WorkerStats:
    """Counters of a worker's deliveries, updated in the event loop that runs ``Worker.run``.

    Attributes:
        delivered: tasks received; always ``running`` plus the sum of ``verdicts``.
        early: tasks received before their due time by the store's clock.
        running: tasks that are prefetched, running, or waiting for their result to be confirmed.
        verdicts: finished deliveries, by result.
    """

    delivered: int = 0
    early: int = 0
    running: int = 0
    verdicts: dict[Verdict, int] = field(default_factory=lambda: dict.fromkeys(Verdict, 0))


class Worker:
    """Runs a handler for each due task of one or more topics.

    If the handler returns, the task is acknowledged. If it raises, the attempt fails and the task
    is retried by its retry policy. Raise ``Retry``, ``Snooze`` or ``DeadLetter`` for more control::

        async with Client("127.0.0.1:50051") as client:
            await Worker(client, "mail", send_mail, concurrency=10).run()

    Sync handlers run in threads. Async handlers share the application's event loop and **must not
    block it**; a warning names a handler that does. The worker extends leases from its own thread.

    A handler is asked to stop when its lease is lost, it exceeds ``max_run``, or ``grace`` is over:
    an async handler is cancelled, and a sync handler should check ``Job.is_lost``. Once a handler
    has seen a stop request, returning does not acknowledge its task. A handler that ignores the
    request keeps its lease until it ends, even after ``run`` has returned, so that no retry starts
    beside it. From about 10 s after ``max_run`` it runs outside ``concurrency``. It does not keep
    the process alive.

    Tasks whose workers keep crashing or freezing are retried one at a time, so that the culprit
    does not use up the attempts of the others. If the application has loaded Django or Sentry, each
    attempt gets its database connections and its Sentry scope as a web request does. If it has
    pushed a Flask application context, each attempt runs as a view does: in a thread, with a new
    context, and an async handler in an event loop of its own.

    Args:
        client: supplies the address and credentials; the worker opens its own connection.
        topics: one topic name, or up to 16.
        concurrency: the maximum number of handlers that run at once.
        prefetch: the number of tasks to lease beyond the free slots, which speeds up short
            handlers. While they wait, a cancel is too late and a crash uses their attempts. None
            holds the tasks that the slots start in 20 ms and a round trip, each for up to 0.1 s.
            That is none without a backlog, for handlers slower than 20 ms, if a topic has a rate or
            concurrency limit, and for 10 s after a task that was on its last attempt or had its
            deadline within a minute after its lease. With a number, tasks wait for up to 5 s or a
            tenth of the time to their deadline, but 0.1 s on a topic with limits, and a worker
            whose topics all have limits does not prefetch. A task that waits longer, or at a stop,
            is released without using an attempt. A task on its last attempt is never prefetched,
            and pauses the prefetch for the next 1,000 tasks. A prefetched task counts against its
            ``key_limit``.
        lease: the lease duration; None uses the topic's. The worker extends a lease after a third
            of this time, and that is also when it notices a revoked lease.
        max_run: the time limit of a handler, after which its attempt fails. If the topic has a
            limit too, the smaller one applies.
        grace: how long handlers may continue after ``stop``. Then they are asked to stop, and their
            tasks are released as they end, without using an attempt.
        poll: the long-poll timeout, up to 60 s, behind a proxy that does not route StreamRetrieve.
        max_jobs: start this many handlers, let them finish, and stop. A task that is released
            before it starts does not count.
        stop_when_idle: stop when no task was due for this long. The token needs the read scope, or
            the worker cannot see tasks that a topic's limits hold back.
        clock_skew: how far the store's clock may jump at a failover. A lease counts as lost this
            long before it expires, but by no more than a quarter of its duration.
        handle_signals: in the main thread, SIGTERM and SIGINT call ``stop``, and a second signal
            ends the grace period. Signals that the application handles itself are left alone.
        on_settled: called with the job and verdict of each delivery, in the application's loop. If
            it raises, the worker stops and ``run`` raises the exception.
        on_error: called with the job and exception of each failed attempt (TimeoutError after
            ``max_run``): in a thread, or if async in the application's loop. Exceptions are logged.
            At a stop, running calls get the rest of the grace period, and at least 10 s.
        lifespan: returns an async context manager that ``run`` enters before it takes a task, and
            exits after the handlers have stopped. After ``stop``, entering it is cancelled when the
            grace period is over.
        name: shown by ``ddq workers``, up to 128 bytes. Defaults to the host name and process id.

    Raises:
        TypeError, ValueError: an argument has the wrong type or is out of range.
    """

    def __init__(
        self,
        client: Client,
        topics: str | Sequence[str],
        handler: Handler,
        *,
        concurrency: int = 10,
        prefetch: int | None = None,
        lease: timedelta | None = None,
        max_run: timedelta | None = None,
        grace: timedelta = timedelta(seconds=30),
        poll: timedelta = timedelta(seconds=20),
        max_jobs: int | None = None,
        stop_when_idle: timedelta | None = None,
        clock_skew: timedelta = _CLOCK_SKEW,
        handle_signals: bool = True,
        on_settled: Callable[[Job, Verdict], None] | None = None,
        on_error: Callable[[Job, BaseException], object] | None = None,
        lifespan: Callable[[], AbstractAsyncContextManager[object]] = contextlib.nullcontext,
        name: str | None = None,
    ) -> None:
        check_spans({"grace": grace, "poll": poll, "clock_skew": clock_skew})
        check_spans(
            {"lease": lease, "max_run": max_run, "stop_when_idle": stop_when_idle}, optional=True
        )
        check_handler(handler)
        if on_error is not None and not callable(on_error):
            raise wrong_type("on_error", on_error, "a function")
        if not callable(lifespan):
            raise wrong_type("lifespan", lifespan, "a function")
        self.stats = WorkerStats()
        self.observers: list[Observer] = []
        self._client = client
        self._handler = handler
        self._options = WorkerOptions(
            topics=tuple(listed("topics", topics)),
            concurrency=concurrency,
            lease=lease or None,
            max_run=max_run,
            grace_s=grace.total_seconds(),
            poll_s=poll.total_seconds(),
            max_jobs=max_jobs,
            idle_s=stop_when_idle.total_seconds() if stop_when_idle is not None else None,
            clock_skew_s=clock_skew.total_seconds(),
            prefetch=prefetch,
            name=name,
        )
        self._handle_signals = handle_signals
        self._on_settled = on_settled
        self._lifespan = lifespan
        self._hooks = ErrorHooks(on_error, concurrency)
        self._grace_end_s = math.inf
        self._starting: tuple[asyncio.Timeout, asyncio.AbstractEventLoop] | None = None
        # Plain flags: a signal that interrupts Event.set() would deadlock on the event's lock.
        self._stop_wanted = self._stop_now_wanted = self._has_stopped = False
        self._fetcher: tuple[Fetcher, asyncio.AbstractEventLoop] | None = None
        self._failure: BaseException | None = None

    async def run(self) -> None:
        """Process tasks until ``stop``, ``max_jobs`` or ``stop_when_idle``; outages are retried.

        Cancelling this call stops the handlers at once and releases their tasks. It returns within
        20 s after the grace period, unless an async handler blocks the event loop.

        Raises:
            InvalidArgument, Unauthenticated, PermissionDenied, Unimplemented: the server rejects
                the worker, and a retry would not help.
            WrongProcessError: the client was created before a fork.
        """
        async with contextlib.AsyncExitStack() as stack:
            if not await self._start(stack):
                return
            # Only now, since a start hook may have set up a framework.
            with integrations.around_worker(self._handler) as handler:
                await self._run(handler)

    async def _start(self, stack: contextlib.AsyncExitStack) -> bool:
        """Enter the lifespan; return False if the worker was stopped and its grace is over."""
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._starting = limit, asyncio.get_running_loop()
                self._pass_on_stop()
                await stack.enter_async_context(self._lifespan())
        except TimeoutError:
            if not limit.expired():
                raise
            log.warning("the worker stops without waiting any longer for its start hooks")
            return False
        finally:
            self._starting = None
        return True

    def _limit_start(self) -> None:
        if self._starting is not None:
            limit, loop = self._starting
            end_s = loop.time() + (0 if self._stop_now_wanted else self._options.grace_s)
            if not limit.expired():
                limit.reschedule(min(end_s, limit.when() or end_s))

    async def _run(self, handler: Handler) -> None:
        app_loop = asyncio.get_running_loop()
        ended: asyncio.Future[BaseException | None] = app_loop.create_future()
        closed: asyncio.Future[BaseException | None] = app_loop.create_future()
        signals = stop_on_signals(self.stop, lambda: self.stop(now=True))
        with signals if self._handle_signals else contextlib.nullcontext():
            context, slots = integrations.inherited_context(), self._options.concurrency
            mailbox = context.run(Mailbox, app_loop)
            handlers = context.run(
                Handlers, handler, mailbox, slots, owns_interrupts=sigint_cannot_raise()
            )
            lease = self._options.lease
            limit_s = lease.total_seconds() / 3 if lease else BLOCKED_MAX_S
            monitor = LoopMonitor(handlers.describe, limit_s) if handlers.is_async else None

            async def work() -> None:
                async with self._client.duplicate() as client:
                    reports = Reports(self._delivered, self._settled, self._hooks.start)
                    fetcher = Fetcher(client, handlers, self._options, reports, mailbox, monitor)
                    self._fetcher = fetcher, asyncio.get_running_loop()
                    fetcher.executor.observers = self.observers
                    try:
                        for observer in self.observers:
                            observer.opened(fetcher.retire)
                        self._pass_on_stop()
                        await fetcher.run()
                    finally:
                        self._has_stopped = True
                        self._fetcher = None
                        for observer in self.observers:
                            observer.closed()
                        if fetcher.executor.hung:
                            # run() returns, while this thread keeps the leases of hung handlers.
                            _post_result(mailbox, sys.exception(), ended)
                        await fetcher.executor.close()
                # gRPC finishes its calls a moment after the close, and logs errors if this loop
                # is gone by then.
                if others := asyncio.all_tasks() - {asyncio.current_task()}:
                    await asyncio.wait(others, timeout=CALLS_END_S)

            run_in_thread(work, lambda failure: _post_result(mailbox, failure, ended, closed))
            try:
                await asyncio.shield(ended)
                await handlers.join(closed, JOIN_S)
                await self._hooks.join(JOIN_S, self._options.grace_s, lambda: self._grace_end_s)
            except asyncio.CancelledError:
                self.stop(now=True)
                # An application that exits may cancel this call twice. The releases have a time
                # limit, and without them the tasks would wait for their leases to expire.
                while not ended.done():
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.shield(ended)
                await handlers.join(closed, JOIN_S)
                raise
            finally:
                handlers.close()
        failure = ended.result() or self._failure
        if failure is not None:
            raise failure

    def stop(self, *, now: bool = False) -> None:
        """Take no more tasks, and let running handlers finish within the grace period.

        Safe to call repeatedly, from any thread or a signal handler. A stopped worker cannot be
        restarted: a later ``run`` returns without taking a task.

        Args:
            now: skip the grace period: stop the handlers and release their tasks at once.
        """
        end_s = time.monotonic() + (0 if now else self._options.grace_s)
        self._grace_end_s = min(self._grace_end_s, end_s)
        self._stop_wanted = True
        if now:
            self._stop_now_wanted = True
        self._pass_on_stop()

    @property
    def stopping(self) -> bool:
        """Whether the worker is stopping, after ``stop``, ``max_jobs`` or ``stop_when_idle``.

        Inside a handler it is true only after ``stop``, and counts as a stop request: if the
        handler reads True and then returns, its task is released instead of acknowledged.
        """
        wanted, working = self._stop_wanted, self._fetcher
        job = current_job.get()
        if job is None:
            if working is None:
                return wanted or self._has_stopped
            return wanted or working[0].stopping or working[0].has_all_jobs
        if wanted:
            job.saw_stop = True
        return wanted

    def _pass_on_stop(self) -> None:
        # stop() sets its flag and then reads the fetcher; work() does the reverse. So a stop()
        # during the start is not lost.
        if (starting := self._starting) is not None and self._stop_wanted:
            call_in(starting[1], self._limit_start)
        if (working := self._fetcher) is not None and self._stop_wanted:
            fetcher, loop = working
            fetcher.executor.is_stop_wanted = True
            call_in(loop, fetcher.stop_now if self._stop_now_wanted else fetcher.stop)

    # In the application's loop

    def _delivered(self, jobs: Sequence[Job]) -> None:
        self.stats.delivered += len(jobs)
        self.stats.running += len(jobs)
        self.stats.early += sum([job.lease.early for job in jobs])

    def _settled(self, jobs: Sequence[Job], verdict: Verdict) -> None:
        self.stats.running -= len(jobs)
        self.stats.verdicts[verdict] += len(jobs)
        if self._on_settled is None:
            return
        for job in jobs:
            try:
                self._on_settled(job, verdict)
            except BaseException as error:  # noqa: BLE001 - run() raises it
                self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if (working := self._fetcher) is not None:
            fetcher, loop = working
            call_in(loop, fetcher.fail, error)
        # For run() to raise if the fetcher has already finished.
        self._failure = self._failure or error


def _post_result(
    mailbox: Mailbox, failure: BaseException | None, *futures: asyncio.Future[BaseException | None]
) -> None:
    with contextlib.suppress(RuntimeError):
        mailbox.post_all((_set_result, (future, failure)) for future in futures)


def _set_result(ended: asyncio.Future[BaseException | None], failure: BaseException | None) -> None:
    if not ended.done():
        ended.set_result(failure)
