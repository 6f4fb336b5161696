"""The ids of a backend that keeps results.

A TaskResult needs its Task, but ddq forgets the function of a task that was cancelled or whose
result was dropped. So an id ends with a checksum of the task's path. A checksum of the queue comes
before that, so that a lookup reads only one queue. An id begins with the time of the enqueue and a
count, so that ids sort in the order of their calls.
"""

import itertools
import re
import secrets
import zlib
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ID = re.compile(r"(0[0-9a-f]{13})[0-9a-f]{4}-[0-9a-f]{16}(-[0-9a-f]{8})?-[0-9a-f]{8}")
_counter = itertools.count()


def new_id(path: str, queue: str) -> str:
    """Return an id for a call, in this queue, of the task with this dotted path."""
    now_us = (datetime.now(UTC) - _EPOCH) // timedelta.resolution
    head = f"{now_us:014x}{next(_counter) & 0xFFFF:04x}-{secrets.token_hex(8)}"
    return head + suffix_of(queue) + suffix_of(path)


def named_queues(task_id: str, queues: Iterable[str]) -> list[str] | None:
    """Return the queues whose checksum is in an id, or None if the id has no such checksum."""
    found = _ID.fullmatch(task_id)
    if not (found and found[2]):
        return None
    return [queue for queue in queues if suffix_of(queue) == found[2]]


def suffix_of(path: str) -> str:
    """Return the end of every id of a task."""
    return f"-{zlib.crc32(path.encode()):08x}"


def time_of(task_id: str) -> datetime | None:
    """Return the time of the enqueue, or None unless the id is from ``new_id``."""
    found = _ID.fullmatch(task_id)
    return _EPOCH + timedelta(microseconds=int(found[1], 16)) if found else None
