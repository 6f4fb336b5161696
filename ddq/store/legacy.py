"""Keeps the attribute names and constructors of ddq 0.2 working (ADR 002)."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from operator import attrgetter
from typing import Any, TypeVar

T = TypeVar("T")


def alias(path: str) -> Any:
    """Return a read-only property for the attribute at this dotted path."""
    get = attrgetter(path)
    # In Python 3.14 a dataclass with slots needs a property's getter to be a Python function.
    return property(lambda self: get(self), doc=f"Alias of ``{path}``.")  # noqa: PLW0108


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
