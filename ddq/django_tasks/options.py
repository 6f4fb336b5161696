"""Read and check one entry of Django's ``TASKS`` setting."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from ddq.app import App
from ddq.app.limits import check_topic
from ddq.app.retries import RetryOn
from ddq.client import Access, RetryPolicy
from ddq.client.codec.arguments import seconds
from ddq.errors import InvalidArgument

_NAMES = (list, tuple, set, frozenset)
# The type of each option, and its description in an error.
_TASK_OPTIONS: dict[str, tuple[Any, str]] = {
    "retry_policy": (RetryPolicy | None, "a ddq.client.RetryPolicy"),
    "max_run": (timedelta | None, "a timedelta"),
    "expire_after": (timedelta | None, "a timedelta"),
    "at_most_once": (bool, "True or False"),
    "retry_on": ((*_NAMES, type, type(None)), "a tuple of exception classes"),
}
OPTIONS: dict[str, tuple[Any, str]] = {
    "address": (str | None, 'a str such as "127.0.0.1:50051"'),
    "access": (Access | None, "a ddq.client.Access"),
    "timeout_s": (int | float | None, "a number of seconds"),
    "topic_prefix": (str, "a str"),
    "outbox": (str | None, 'the alias of a database, such as "default"'),
    "on_commit": (str | None, 'the alias of a database, such as "default"'),
    "results": (bool, "True or False"),
    "imports": (_NAMES, "a list of module names"),
    **_TASK_OPTIONS,
    "tasks": (Mapping, "a dict from the dotted path of a task to its options"),
}


@dataclass(frozen=True, slots=True)
class Options:
    """The ``OPTIONS`` of a backend.

    Attributes:
        sends_at_once: ``outbox`` is given as None, and ``on_commit`` names no database.
    """

    address: str | None = None
    access: Access | None = None
    timeout_s: float | None = None
    topic_prefix: str = ""
    outbox: str | None = None
    imports: tuple[str, ...] = ()
    retry_policy: RetryPolicy | None = None
    max_run: timedelta | None = None
    expire_after: timedelta | None = None
    tasks: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    on_commit: str | None = None
    results: bool = False
    at_most_once: bool = False
    retry_on: RetryOn | None = None
    sends_at_once: bool = False

    def of_task(self, path: str) -> dict[str, Any]:
        """Return the keyword arguments of ``App.task`` for the task with this dotted path."""
        own = self.tasks.get(path, {})
        inherited = {name: getattr(self, name) for name in _TASK_OPTIONS}
        # A task's own choice replaces the backend's opposite choice.
        if own.get("at_most_once"):
            inherited |= {"retry_policy": None, "retry_on": None}
        elif own.get("retry_on") or (getattr(own.get("retry_policy"), "max_attempts", 0) or 0) > 1:
            inherited["at_most_once"] = False
        options = inherited | dict(own)
        # Django has no retries, so its tasks are written to run once.
        if options["retry_on"] is None and options["retry_policy"] is None:
            options["retry_on"] = ()
        return options

    def topic(self, queue: str) -> str:
        """Return the topic of a queue, or raise ValueError if its name is invalid."""
        topic = f"{self.topic_prefix}{queue}"
        try:
            check_topic(topic)
        except InvalidArgument as error:
            raise ValueError(
                f"the queue {queue!r} cannot use the topic {topic!r}: {error.message}"
            ) from None
        return topic


def read_options(alias: str, params: Mapping[str, Any]) -> Options:
    """Return the options of ``TASKS[alias]``, or raise ImproperlyConfigured."""
    given, queues = params.get("OPTIONS", {}), params.get("QUEUES", ["default"])
    try:
        _check_types("OPTIONS", given, OPTIONS)
        at_once = given.get("outbox", "") is None and given.get("on_commit") is None
        options = Options(**given, sends_at_once=at_once)
        _check_names("imports", options.imports)
        _check_names("QUEUES", queues)
        for queue in queues:
            options.topic(queue)
        if options.timeout_s is not None and seconds("timeout_s", options.timeout_s) <= 0:
            raise ValueError(f"timeout_s is {options.timeout_s}; give a positive number")
        _check_databases(options)
        _check_ranges("OPTIONS", options.of_task(""))
        for path, own in options.tasks.items():
            _check_types(f"tasks[{path!r}]", own, _TASK_OPTIONS)
            _check_ranges(f"tasks[{path!r}]", options.of_task(path))
    except (InvalidArgument, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error}") from None
    return options


def _check_types(where: str, given: object, known: Mapping[str, tuple[Any, str]]) -> None:
    if not isinstance(given, Mapping):
        raise TypeError(f"{where} has the type {type(given).__name__}; give a dict")
    for name, value in given.items():
        if name not in known:
            raise TypeError(f"{where} has the unknown key {name!r}; use {', '.join(known)}")
        kind, description = known[name]
        if not isinstance(value, kind):
            # The value itself may be a token.
            found = type(value).__name__
            raise TypeError(f"{name} in {where} has the type {found}; give {description}")


def _check_databases(options: Options) -> None:
    for name, database in (("outbox", options.outbox), ("on_commit", options.on_commit)):
        if database is not None and database not in settings.DATABASES:
            raise ValueError(f"{name} is {database!r}; give an alias from DATABASES")
    if options.outbox is not None and options.on_commit is not None:
        raise ValueError("an outbox already waits for the commit; remove on_commit")


def _check_names(where: str, names: object) -> None:
    if not (isinstance(names, _NAMES) and all(isinstance(name, str) for name in names)):
        raise TypeError(f"{where} is {names!r}; give a list of names")


def _check_ranges(where: str, task_options: Mapping[str, Any]) -> None:
    """Let an App check the values now, instead of at the first enqueue."""
    try:
        App("check").task(lambda: None, **task_options).prepare()
    except (InvalidArgument, TypeError, ValueError) as error:
        raise ValueError(f"in {where}, {error}") from None
