"""Keeps the attribute names and constructors of earlier releases working (ADR 002)."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from importlib import import_module
from operator import attrgetter
from typing import Any, TypeVar

T = TypeVar("T")


def alias(path: str) -> Any:
    """Return a read-only property for the attribute at this dotted path."""
    get = attrgetter(path)
    # In Python 3.14 a dataclass with slots needs a property's getter to be a Python function.
    return property(lambda self: get(self), doc=f"Alias of ``{path}``.")  # noqa: PLW0108


class _OldName:
    """Reads, sets and deletes the attribute at a dotted path, so that patching an object works."""

    def __init__(self, path: str) -> None:
        *self._owners, self._name = path.split(".")

    def __get__(self, instance: object, cls: type) -> Any:
        start = cls if instance is None else instance
        return functools.reduce(getattr, [*self._owners, self._name], start)

    def __set__(self, instance: object, value: object) -> None:
        setattr(functools.reduce(getattr, self._owners, instance), self._name, value)

    def __delete__(self, instance: object) -> None:
        delattr(functools.reduce(getattr, self._owners, instance), self._name)


def old_names(**paths: str) -> Callable[[type[T]], type[T]]:
    """Let each of these names stand for the attribute at its path."""

    def decorate(cls: type[T]) -> type[T]:
        for name, path in paths.items():
            setattr(cls, name, _OldName(path))
        return cls

    return decorate


def old_constructor(adapter: Callable[..., None]) -> Callable[[type[T]], type[T]]:
    """Let a class also accept the arguments of ``adapter``.

    Args:
        adapter: gets the instance's current ``__init__`` and the old arguments, and calls it.
    """

    def decorate(cls: type[T]) -> type[T]:
        current = cls.__init__

        @functools.wraps(current)
        def init(self: T, *args: Any, **kwargs: Any) -> None:
            try:
                old = inspect.signature(adapter).bind(current.__get__(self), *args, **kwargs)
            except TypeError:
                old = None
            if old is None:
                current(self, *args, **kwargs)
            else:
                adapter(*old.args, **old.kwargs)

        cls.__init__ = init  # type: ignore[method-assign,assignment]
        return cls

    return decorate


# The arguments' classes are in higher layers, which this module must not import.


def job_store_from_registry(init: Any, topics: Any, entropy: Any) -> None:
    """Support the old constructor JobStore(topics, entropy) and its three-value ``retrieve``."""
    init(topics, topics.scripts, entropy)
    jobs = init.__self__
    current = jobs.retrieve

    async def retrieve(*args: Any, **options: Any) -> Any:
        return (await current(*args, **options))[:3]

    jobs.retrieve = retrieve


def group_commit_from_connection(
    init: Any, connection: Any, timeout_s: float, queue_max_count: int, policy: Any = None,
    **options: Any,
) -> None:  # fmt: skip
    """Support the old constructor of GroupCommit, which made its own sender."""
    senders, sender = (
        import_module("ddq.store.without_terms.chain_sender"),
        options.pop("by_terms", None),
    )
    own = {
        name: options.pop(name)
        for name in {"queue_max_bytes", "on_trouble", "on_held"} & {*options}
    }
    if not sender and policy and policy.waits:
        given = {name: each for name, each in options.items() if each is not None}
        sender = senders.ChainSender(connection, timeout_s, policy, **{"heartbeat": None} | given)
    init(sender or senders.Sender(connection, timeout_s), queue_max_count, **own)


def store_from_old_parts(
    init: Callable[..., None], topics: Any, jobs: Any, upkeep: Any, operations: Any, repair: Any,
    hints: Any, settings: Any, clock: Any, entropy: Any, router: Any, metrics: Any,
) -> None:  # fmt: skip
    """Support the old constructor of Store, which did not take the registry's parts."""
    init(
        topics, topics.shard_settings, topics.scripts, topics.directory, jobs, upkeep, operations,
        repair, hints, settings, clock, entropy, router, metrics,
    )  # fmt: skip
