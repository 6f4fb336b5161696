"""The ids of a backend that keeps results.

A TaskResult needs its Task, but ddq forgets the function of a task that was cancelled or whose
result was dropped. So an id ends with a checksum of the task's path. It begins with the time of the
enqueue and a count, so that ids sort in the order of their calls.
"""

import itertools
import re
import secrets
import zlib
from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ID = re.compile(r"(0[0-9a-f]{13})[0-9a-f]{4}-[0-9a-f]{16}-[0-9a-f]{8}")
_counter = itertools.count()


def new_id(path: str) -> str:
    """Return an id for a call of the task with this dotted path."""
    now_us = (datetime.now(UTC) - _EPOCH) // timedelta.resolution
    return f"{now_us:014x}{next(_counter) & 0xFFFF:04x}-{secrets.token_hex(8)}{suffix_of(path)}"


def suffix_of(path: str) -> str:
    """Return the end of every id of a task."""
    return f"-{zlib.crc32(path.encode()):08x}"


def time_of(task_id: str) -> datetime | None:
    """Return the time of the enqueue, or None unless the id is from ``new_id``."""
    found = _ID.fullmatch(task_id)
    return _EPOCH + timedelta(microseconds=int(found[1], 16)) if found else None
