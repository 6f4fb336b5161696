"""Reports a restarted node whose disk has no space for the leader's data."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from pathlib import Path
from typing import Any

from ddq.node.local.hidden import has_synchronized, is_rewriting
from ddq.node.local.sync_watch import DiskWatch
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.node.terms.access import Access
from ddq.node.terms.disk_probe import in_daemon_thread
from ddq.node.terms.link import Link, checked
from ddq.node.terms.poller import Poller
from ddq.store.topology.info import info_fields

_SAMPLE_S = 0.02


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
