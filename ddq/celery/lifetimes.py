"""Tells which queues are temporary."""

import uuid
from collections.abc import Mapping
from typing import Any

from celery import current_app
from celery.backends.rpc import RPCBackend

Lifetime = tuple[float | None, bool]
"""The idle seconds after which a queue expires, and whether only its declarer can read it."""
_OID_VERSION = 3


def _is_oid(queue: str) -> bool:
    """Return whether a name has the form of Kombu's id of a thread, which rpc:// uses."""
    try:
        return uuid.UUID(queue).version == _OID_VERSION
    except ValueError:
        return False


def declared(queue: str, options: Mapping[str, Any]) -> Lifetime | None:
    """Return the lifetime that the options of ``queue_declare`` give, or None if it has no end."""
    expires_ms = (options.get("arguments") or {}).get("x-expires")
    if not (expires_ms or options.get("auto_delete") or options.get("exclusive")):
        return None
    expires_s = int(expires_ms) / 1_000 if expires_ms else None
    return expires_s, bool(options.get("auto_delete")) and _is_oid(queue)


def of_results(queue: str) -> Lifetime | None:
    """Return the lifetime of a client's queue of results, or None for any other queue."""
    if _is_oid(queue) and isinstance(backend := current_app.backend, RPCBackend):
        return backend.expires or None, True
    return None


def of_own_results(queue: str | None) -> Lifetime | None:
    """Like ``of_results``, for this thread's queue. Celery may use that without declaring it."""
    return of_results(queue) if queue and queue == current_app.thread_oid else None
