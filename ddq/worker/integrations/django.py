"""Looks after Django's connections, caches and context variables around attempts and hooks."""

from __future__ import annotations

import contextlib
import contextvars
import sys
import threading
from typing import ClassVar

from ddq.worker.job import Job

_OLDEST_DJANGO = (3, 2, 4)
"""The first version that can list the cache clients without creating them."""


def uses_django() -> bool:
    """Return whether this process has loaded Django's settings."""
    return "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured


def manages_django() -> bool:
    """Return whether workers look after Django's connections, which they do outside tests."""
    is_supported = uses_django() and sys.modules["django"].VERSION >= _OLDEST_DJANGO
    return is_supported and DjangoConnections.enabled


def without_locals() -> contextvars.Context:
    """Return a copy of the current context without asgiref's Locals.

    Django keeps cache clients and other state of one thread or request there. Attempts would share
    the state that a start hook or an import has left.
    """
    from asgiref.local import Local  # noqa: PLC0415 - not a dependency of ddq

    # A new Local shows how the context variables of Locals are named.
    probe = contextvars.Context()
    probe.run(setattr, Local(), "probe", None)
    local_names = {variable.name for variable in probe}
    context = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if variable.name not in local_names:
            context.run(variable.set, value)
    return context


class _IdleCaches(threading.local):
    """Passes Django's cache clients from attempt to attempt of a thread, with their connections."""

    def __init__(self) -> None:
        self._idle: list[dict[str, object]] = []

    def lend(self) -> None:
        """Give the current context clients that no other attempt is using."""
        if self._idle:
            for alias, client in self._idle.pop().items():
                sys.modules["django.core.cache"].caches[alias] = client

    def take_back(self) -> None:
        """Remove the clients from the current context, and keep those that may have connections."""
        caches = sys.modules["django.core.cache"].caches
        if not (clients := caches.all(initialized_only=True)):
            return
        from django.core.cache.backends.locmem import LocMemCache  # noqa: PLC0415 - optional
        from django.core.cache.backends.memcached import BaseMemcachedCache  # noqa: PLC0415

        kept = {}
        for alias in caches:
            # Reading an unused alias would create its client, while deleting it raises.
            with contextlib.suppress(AttributeError):
                del caches[alias]
                # All threads of a task inherit a lent client, and memcached's are not thread-safe.
                if not isinstance(client := clients.pop(0), LocMemCache | BaseMemcachedCache):
                    kept[alias] = client
        self._idle.append(kept)


_idle_caches = _IdleCaches()


class DjangoConnections:
    """Handles database and cache connections around an attempt as Django does around a request.

    It does not send Django's request signals, whose other receivers expect an HTTP request.
    """

    enabled: ClassVar[bool] = True
    """Cleared by ddq.testing: closing a test's connection would abort the test's transaction."""

    def __init__(self, _: Job | None) -> None:
        from asgiref import sync  # noqa: PLC0415 - not dependencies of ddq
        from django import db  # noqa: PLC0415
        from django.core.cache import close_caches  # noqa: PLC0415

        self._db, self._close_caches, self._sync = db, close_caches, sync
        self._stack = contextlib.AsyncExitStack()

    def __enter__(self) -> None:
        _set_script_prefix()
        _idle_caches.lend()
        self._db.reset_queries()
        self._db.close_old_connections()

    def __exit__(self, *_: object) -> None:
        self._db.close_old_connections()
        self._close_caches()
        _idle_caches.take_back()

    async def __aenter__(self) -> None:
        _set_script_prefix()
        _idle_caches.lend()
        # As under ASGI, the attempt's queries get a thread of their own.
        await self._stack.enter_async_context(self._sync.ThreadSensitiveContext())

    async def __aexit__(self, *_: object) -> None:
        async with self._stack:
            await self._sync.sync_to_async(self.close_all)()
        _idle_caches.take_back()

    def close_all(self) -> None:
        """Close even the persistent connections of a thread that exits, or idles for long."""
        self._db.connections.close_all()
        self._close_caches()


def _set_script_prefix() -> None:
    """Let ``reverse()`` give the same URLs as in a request; the prefix is in a Local too."""
    if prefix := sys.modules["django.conf"].settings.FORCE_SCRIPT_NAME:
        from django.urls import set_script_prefix  # noqa: PLC0415 - not a dependency of ddq

        set_script_prefix(prefix)
