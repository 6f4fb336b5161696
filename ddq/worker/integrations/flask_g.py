"""Lend the values in the ``g`` of the import's Flask context to each attempt.

Looking at a value runs none of its code: a property or a lazy proxy could open a session.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import inspect
import itertools
import logging
from collections.abc import Collection, Iterator
from types import FunctionType, ModuleType
from typing import Any

from ddq.telemetry.logs import once

log = logging.getLogger("ddq.worker")

_SHARED = "_ddq_shared_sessions"
_PARTS_MAX_COUNT = 200
"""A value with more parts is a cache, and looking through it would delay the worker's start."""


def is_session(value: object) -> bool:
    """Return whether a value is a database session or connection."""
    kind: type = type(value)
    # SQLAlchemy's scoped_session has the same methods, but only looks up the current session.
    is_sql = _has(kind, "commit") and _has(kind, "rollback") and not _has(kind, "remove")
    return is_sql or _has(kind, "commit_transaction")


@functools.lru_cache(maxsize=1024)
def _has(kind: type, name: str) -> bool:
    return inspect.getattr_static(kind, name, None) is not None


def holds_session(value: object) -> bool:
    """Return whether a value is a session, or has one within two levels of items or attributes."""
    # Only at the top, since a list within an object is how a pool keeps its idle connections.
    is_list = issubclass(type(value), list | tuple)
    parts = gc.get_referents(value)[:_PARTS_MAX_COUNT] if is_list else _parts(value)
    return any(map(is_session, itertools.chain([value], parts, *map(_parts, parts))))


def _parts(value: object) -> list[object]:
    """Return the items of a dict, or the attributes of an object."""
    kind: type = type(value)
    # Lists, sets and scoped_session have ``remove``.
    if _has(kind, "remove") or issubclass(kind, type | ModuleType | FunctionType):
        return []
    found = gc.get_referents(value)[:_PARTS_MAX_COUNT]
    if issubclass(kind, dict):
        return found
    # Depending on its history, an object refers to its attributes or to their dict.
    return found + [each for part in found if type(part) is dict for each in _parts(part)]


@contextlib.contextmanager
def lending(outer: dict[str, Any], holders: Collection[str], g: Any) -> Iterator[None]:
    """Give ``g`` the outer values for the block. ``holders`` names those that hold a session."""
    own = vars(g)
    lent = {name: value for name, value in outer.items() if name not in own}
    if names := [name for name, value in lent.items() if name in holders or is_session(value)]:
        kind: type = type(g)
        object.__setattr__(g, "__class__", _with_fallback(kind))
        lent[_SHARED] = {name: lent.pop(name) for name in names}
    own.update(lent)
    try:
        yield
    finally:
        # A teardown function would close a client that later attempts need.
        for name, value in lent.items():
            if own.get(name) is value:
                own.pop(name, None)


@functools.cache
def _with_fallback(base: Any) -> type:
    """Return a class for ``g`` that returns the outer context's sessions, but does not list them.

    After ``if "db" not in g`` or ``g.setdefault``, a task opens its own session. A task that only
    reads ``g.db`` has no way to open one.
    """

    def find(self: object, name: str) -> object:
        if name not in (shared := vars(self).get(_SHARED, {})):
            return base.__getattr__(self, name)
        _warn_once(f"the database session or connection in Flask's g.{name}")
        return shared[name]

    def get(self: object, name: str, default: object = None) -> object:
        is_shared = name in vars(self).get(_SHARED, {})
        return getattr(self, name) if is_shared else base.get(self, name, default)

    return type(base.__name__, (base,), {"__getattr__": find, "get": get})


def warn_of_sharing(shared: str) -> None:
    """Log that all tasks share a session."""
    log.warning(
        "all tasks share %(shared)s, so a task can commit or discard the changes of another; "
        "open it in @app.middleware instead of at import or in a start hook",
        {"shared": shared},
    )


_warn_once = once(warn_of_sharing)
