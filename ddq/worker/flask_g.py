"""Lend the values in the ``g`` of the import's Flask context to each attempt.

Looking at a value runs none of its code: a property or a lazy proxy could open a session.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import inspect
import itertools
import logging
import threading
from collections.abc import Collection, Iterator
from types import FunctionType, ModuleType
from typing import Any, ClassVar

from ddq.worker.job import AttemptStopped, Job

log = logging.getLogger("ddq.worker")

_LOAN = "_ddq_shared_sessions"
_PARTS_MAX_COUNT = 200
"""A value with more parts is a cache, and looking through it would delay the worker's start."""
_POLL_S = 0.1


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
    if issubclass(kind, type | ModuleType | FunctionType) or _has(kind, "remove"):
        return []
    found = gc.get_referents(value)[:_PARTS_MAX_COUNT]
    if issubclass(kind, dict):
        return found
    # Depending on its history, an object refers to its attributes or to their dict.
    return found + [each for part in found if type(part) is dict for each in _parts(part)]


class _Loan:
    """The import's sessions, which one sync attempt at a time may use."""

    _turns = threading.Condition()
    _holder: ClassVar[Job | None] = None

    def __init__(self, job: Job, values: dict[str, object]) -> None:
        self.values = values
        self._job = job
        self._is_over = False

    def read(self, name: str) -> object:
        _warn_once(f"the database session or connection in Flask's g.{name}")
        # In the event loop, a wait would also block the attempt that has the turn.
        if not is_in_event_loop():
            self._wait_for_turn()
        return self.values[name]

    def _wait_for_turn(self) -> None:
        with self._turns:
            while not self._is_over and (holder := _Loan._holder) is not self._job:
                # A handler that hangs beyond max_run would keep its turn forever.
                if holder is None or holder.was_reported_early:
                    _Loan._holder = self._job
                elif self._job.is_lost:
                    raise AttemptStopped("stopped while another task used a connection in g")
                else:
                    self._turns.wait(_POLL_S)

    def end(self) -> None:
        with self._turns:
            self._is_over = True
            if _Loan._holder is self._job:
                _Loan._holder = None
                self._turns.notify()


def is_in_event_loop() -> bool:
    """Return whether an event loop runs in this thread."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


@contextlib.contextmanager
def lending(job: Job, outer: dict[str, Any], holders: Collection[str], g: Any) -> Iterator[None]:
    """Give ``g`` the outer values for the block. ``holders`` names those that hold a session."""
    own = vars(g)
    lent = {name: value for name, value in outer.items() if name not in own}
    names = [name for name, value in lent.items() if name in holders or is_session(value)]
    loan = _Loan(job, {name: lent.pop(name) for name in names}) if names else None
    if loan is not None:
        kind: type = type(g)
        object.__setattr__(g, "__class__", _with_fallback(kind))
        lent[_LOAN] = loan
    own.update(lent)
    try:
        yield
    finally:
        # A teardown function would close a client that later attempts need.
        for name, value in lent.items():
            if own.get(name) is value:
                own.pop(name, None)
        if loan is not None:
            loan.end()


@functools.cache
def _with_fallback(base: Any) -> type:
    """Return a class for ``g`` that returns the outer context's sessions, but does not list them.

    After ``if "db" not in g`` or ``g.setdefault``, a task opens its own session. A task that only
    reads ``g.db`` has no way to open one.
    """

    def loan_of(g: object, name: str) -> _Loan | None:
        loan: _Loan | None = vars(g).get(_LOAN)
        return loan if loan is not None and name in loan.values else None

    def find(self: object, name: str) -> object:
        loan = loan_of(self, name)
        return base.__getattr__(self, name) if loan is None else loan.read(name)

    def get(self: object, name: str, default: object = None) -> object:
        return base.get(self, name, default) if loan_of(self, name) is None else getattr(self, name)

    return type(base.__name__, (base,), {"__getattr__": find, "get": get})


@functools.cache
def _warn_once(shared: str) -> None:
    log.warning(
        "all tasks share %(shared)s, so sync tasks take turns with it, and an async task can "
        "commit or discard the changes of another; open it in @app.middleware instead of at "
        "import or in a start hook",
        {"shared": shared},
    )
