"""Finds out why a node does not finish copying its master's data.

The server retries a failed synchronization forever, and gives the reason only in its own log.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ddq.node.local.hidden import has_synchronized

_MIB = 1024 * 1024
# The server deletes a failed copy at once, so a sample seldom shows a disk that is entirely full.
_NEARLY_FULL_BYTES = 64 * _MIB


@dataclass(slots=True)
class DiskWatch:
    """Detects a full disk from samples that are taken during a synchronization.

    Attributes:
        problem: why the master's data does not reach the disk, and what to do; None if it does.
    """

    problem: str | None = None
    _received_before_bytes: int | None = None
    _most_free_bytes: int = 0
    _was_nearly_full: bool = False

    def sample(self, info: Mapping[str, Any], free_bytes: int) -> None:
        """Update ``problem`` from the server's INFO and the free space of its disk."""
        total_bytes = info.get("total_net_repl_input_bytes", 0)
        if self._received_before_bytes is None:
            self._received_before_bytes = total_bytes
        self._most_free_bytes = max(self._most_free_bytes, free_bytes)
        self._was_nearly_full |= free_bytes < _NEARLY_FULL_BYTES
        if has_synchronized(info):
            has_failed = info["aof_last_bgrewrite_status"] != "ok"
        else:
            received_bytes = total_bytes - self._received_before_bytes
            has_failed = self._was_nearly_full and received_bytes > self._most_free_bytes
        if not has_failed:
            self.problem = None
        elif self._was_nearly_full:
            self.problem = (
                "its disk has no space for the master's data beside its own copy "
                f"({self._most_free_bytes // _MIB} MiB free). Enlarge the disk to three times the "
                "size of the data, or delete unrelated files; the node then continues by itself"
            )
        else:
            self.problem = "it cannot write its append-only file; the server's log says why"
