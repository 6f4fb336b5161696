"""Tells which queues are temporary, and whose clients hold their queue of results.

A worker may discard results soon only if their client would have held the queue. So such a client
marks its messages. A client of 0.10.0 does not, and nothing shows whether it has gone.
"""

import uuid
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any

from celery import current_app, current_task
from celery.backends.rpc import RPCBackend

Lifetime = tuple[float | None, bool]
"""The idle seconds after which a queue expires, and whether only its declarer can read it."""
MARK = "ddq_held_queue"
"""The property of a message that repeats its ``reply_to``, if the client holds that queue."""
HELD_MAX_COUNT = 10_000
_OID_VERSION = 3

_held: OrderedDict[str, None] = OrderedDict()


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


def note_held(queue: str) -> None:
    """Remember that a queue of results is held by its client."""
    _held[queue] = None
    _held.move_to_end(queue)
    if len(_held) > HELD_MAX_COUNT:
        _held.popitem(last=False)


def is_held(queue: str) -> bool:
    """Return whether a queue of results is known to be held while its client lives."""
    if queue in _held or of_own_results(queue):
        return True
    # The process of a pool has not received its task's message.
    properties = current_task.request.properties if current_task else None
    return bool(properties and properties.get(MARK) == queue)
