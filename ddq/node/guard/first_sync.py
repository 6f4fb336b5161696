"""Reports a restarted node whose disk has no space for the leader's data.

The server retries a failed synchronization forever, and gives the reason only in its own log.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ddq.config import MIB
from ddq.node.guard.access import Access
from ddq.node.guard.disk_probe import in_daemon_thread
from ddq.node.guard.link import Link, checked
from ddq.node.guard.poller import Poller
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.store.topology.info import info_fields

_SAMPLE_S = 0.02

# The server deletes a failed copy at once, so a sample seldom shows a disk that is entirely full.
_NEARLY_FULL_BYTES = 64 * MIB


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
                f"({self._most_free_bytes // MIB} MiB free). Enlarge the disk to three times the "
                "size of the data, or delete unrelated files; the node then continues by itself"
            )
        else:
            self.problem = "it cannot write its append-only file; the server's log says why"


async def watch_first_sync(access: Access, own: str, data: Path) -> None:
    """Log a lack of space, until the node leads or has the leader's data on its disk."""
    disk, log = DiskWatch(), WaitLog()
    with contextlib.closing(Poller(access.to_node, _read_info)) as poller:
        while True:
            info = (await poller.poll([own])).get(own)
            if info:
                disk.sample(info, await in_daemon_thread(lambda: shutil.disk_usage(data).free))
                if disk.problem:
                    log.waiting(disk.problem)
                elif info["role"] == "master" or (
                    has_synchronized(info) and not is_rewriting(info)
                ):
                    return
            is_copying = info and (info.get("master_sync_in_progress") or is_rewriting(info))
            await asyncio.sleep(_SAMPLE_S if is_copying else ASK_INTERVAL_S)


async def _read_info(_address: str, link: Link) -> dict[str, Any]:
    fields = info_fields(*checked(await link.send(("INFO", "persistence", "stats", "replication"))))
    return {name: int(v) if v.removeprefix("-").isdecimal() else v for name, v in fields.items()}


def has_synchronized(info: Mapping[str, Any]) -> bool:
    """Return whether the server has synchronized with a master since it started.

    This stays true if the link goes down again, since the server may have acknowledged writes in
    the meantime.
    """
    return (
        info.get("master_link_status") == "up"
        or info.get("master_link_down_since_seconds", -1) != -1
    )


def is_rewriting(info: dict[str, Any]) -> bool:
    """Return whether the server is writing a new append-only file, or is about to."""
    return bool(info["aof_rewrite_in_progress"] or info["aof_rewrite_scheduled"])
