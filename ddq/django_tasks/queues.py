"""Give each queue of a backend an App, whose functions are the declared tasks.

A payload is an ordinary call, in which empty parts are left out:
``{"function": "shop.tasks.remind", "arguments": {"args": [7], "kwargs": {"again": true}}}``.
"""

import functools
import inspect
import threading
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS
from django.tasks import TaskResult
from django.utils import timezone
from pydantic import AwareDatetime

from ddq.app import App, TaskFunction
from ddq.app.arguments.payload import Codec
from ddq.app.connection import Connection
from ddq.app.retries import retry_rule
from ddq.client import Task
from ddq.deferred.requests import Request
from ddq.django_tasks import declared, transactions
from ddq.django_tasks.attempt import Attempt
from ddq.django_tasks.checks import default_has_outbox
from ddq.django_tasks.options import Options
from ddq.errors import NotFound
from ddq.outbox.django import DjangoOutbox


class Queues:
    """The Apps of one entry of ``TASKS``, which all threads of a process share.

    Attributes:
        main_app: the App whose connection all queues use.
    """

    def __init__(self, alias: str, options: Options) -> None:
        self.options = options
        self.main_app: App | None = None
        self.alias = alias
        self._apps: dict[str, _QueueApp] = {}
        self._senders: dict[tuple[str, str], TaskFunction[..., Any]] = {}
        self._lock = threading.RLock()

    @functools.cached_property
    def outbox_database(self) -> str | None:
        """The alias of the database whose outbox the queues use."""
        options = self.options
        if options.outbox or options.on_commit or options.sends_at_once:
            return options.outbox
        return DEFAULT_DB_ALIAS if default_has_outbox() else None

    def followed_databases(self) -> list[str]:
        """Return the databases whose open transactions have to commit for an enqueue to count.

        Raises:
            TransactionManagementError: Django would not report one of these commits.
        """
        if self.options.sends_at_once:
            return []
        only = self.options.outbox or self.options.on_commit
        databases = [each for each in transactions.open_databases() if only in (None, each)]
        if only is None and databases != [self.outbox_database]:
            transactions.check_can_wait(databases)
        return databases

    def app(self, queue: str) -> "_QueueApp":
        """Return the App of a queue."""
        with self._lock:
            if queue not in self._apps:
                self._apps[queue] = _QueueApp(self, queue)
                self.main_app = self.main_app or self._apps[queue]
            return self._apps[queue]

    def sender(self, queue: str, path: str) -> TaskFunction[..., Any]:
        """Return the function that enqueues a declared task in a queue."""
        with self._lock:
            if (queue, path) not in self._senders:
                sender = self.app(queue).add(path).options(timeout_s=self.options.timeout_s)
                sender.codec = Codec(path, sender.function)
                self._senders[queue, path] = sender
            return self._senders[queue, path]

    def local_queues(self) -> list[str]:
        """Return the queues that this process has used."""
        return [*self._apps]

    def used_queues(self) -> set[str]:
        """Return the queues that this process or the server knows, for an empty ``QUEUES``."""
        prefix = self.options.topic_prefix
        topics = (each for each in self.app("default").topic_names() if each.startswith(prefix))
        return {*self._apps, *(each.removeprefix(prefix) for each in topics)}

    def for_worker(self, queues: Sequence[str]) -> list[App]:
        """Return Apps that have every declared task, since ``using`` can choose any queue."""
        with self._lock:
            for queue in queues:
                for path in sorted(declared.tasks):
                    self.app(queue).add(path)
            # `ddq work --address` changes only these Apps, and a task may enqueue in any queue.
            self.main_app = self.app(queues[0])
            return [self.app(queue) for queue in queues]


class _QueueApp(App):
    def __init__(self, queues: Queues, queue: str) -> None:
        options, database = queues.options, queues.outbox_database
        outbox = None if database is None else DjangoOutbox(database)
        topic = options.topic(queue)
        super().__init__(topic, address=options.address, access=options.access, outbox=outbox)
        self._queues, self._queue = queues, queue
        self._first: TaskFunction[..., Any] | None = None

    def add(self, path: str) -> TaskFunction[..., Any]:
        """Register a declared task, as a copy of the first task's function.

        The copies share a codec, which decodes any task's calls but encodes only the first name.
        With a codec each, 400 tasks in 8 queues would cost a starting worker 12 s and 110 MB.
        """
        call = _caller(self._queues, self._queue, path)
        self._first = self._first or self.task(call, name=path)
        options = self._queues.options.of_task(path)
        max_run = options.pop("max_run")
        rule = retry_rule(
            options.pop("at_most_once"),
            options.pop("retry_on"),
            options["retry_policy"],
            options["expire_after"],
        )
        function = self._first.options(**options)
        function.retry_rule = rule
        function.name, function.function, function.max_run = path, call, max_run
        self._functions[path] = function
        self._has_time_limits |= max_run is not None
        return function

    def submit(self, request: Request, result: TaskResult, databases: list[str]) -> None:
        """Make an enqueue take effect if the open transactions of these databases all commit."""
        queues = self._queues
        last = queues.outbox_database or queues.options.on_commit or databases[0]
        if any(each != last for each in databases):
            again = functools.partial(self.submit, request, result)
            transactions.after_first_commit(databases, result, again)
            return
        self._transactions.add(request, last)
        if self.outbox is None and queues.options.results and databases:
            # Lets get_result find the task until the commit.
            transactions.after_first_commit(databases, result, lambda _: None)

    def find_task(self, task_id: str) -> Task | None:
        """Read a task of this queue from the server."""
        timeout_s = self._queues.options.timeout_s
        try:
            return self._connect().call(
                lambda client: client.get_task(self.topic, task_id, timeout_s=timeout_s)
            )
        except NotFound:
            return None

    def topic_names(self) -> list[str]:
        """List the server's topics."""
        timeout_s = self._queues.options.timeout_s
        topics = self._connect().client.list_topics(page_size=1_000, timeout_s=timeout_s)
        return [topic.name for topic in topics]

    def _connect(self) -> Connection:
        return App._connect(self._queues.main_app or self)  # noqa: SLF001 - the base class's


def _caller(queues: Queues, queue: str, path: str) -> Callable[..., Any]:
    """Return the function that an App calls for a task. Its parameters define the payload."""

    def attempt(args: Any, kwargs: Any, run_after: datetime | None) -> Attempt:
        if run_after is not None and not settings.USE_TZ:
            run_after = timezone.make_naive(run_after)
        task = declared.tasks[path].using(
            backend=queues.alias, queue_name=queue, priority=0, run_after=run_after
        )
        return Attempt(task, args or [], kwargs or {}, keeps_result=queues.options.results)

    def call(
        args: list[Any] | None = None,
        kwargs: dict[str, Any] | None = None,
        run_after: AwareDatetime | None = None,
    ) -> None:
        attempt(args, kwargs, run_after).run()

    async def call_async(
        args: list[Any] | None = None,
        kwargs: dict[str, Any] | None = None,
        run_after: AwareDatetime | None = None,
    ) -> None:
        await attempt(args, kwargs, run_after).run_async()

    return call_async if inspect.iscoroutinefunction(declared.tasks[path].func) else call
