"""Passes what a guard has learned on to the guard that replaces it."""

from __future__ import annotations

import contextlib
import json
import mmap
from typing import Any

_MAX_BYTES = 65_536


class Memory:
    """One JSON value, which the processes that are forked later share."""

    def __init__(self) -> None:
        self._bytes = mmap.mmap(-1, _MAX_BYTES)

    def write(self, value: object) -> None:
        """Replace the value. Sets are stored as lists."""
        line = f"{json.dumps(value, default=sorted)}\n".encode()[:_MAX_BYTES]
        self._bytes[: len(line)] = line

    def read(self) -> Any:
        """Return the value; None if no complete value was written."""
        with contextlib.suppress(ValueError):
            return json.loads(self._bytes[: self._bytes.find(b"\n", 0) + 1])
        return None
