"""Makes a full copy take as long as that of a large store, without the CPU and the memory.

The store gets filler keys, and a node sleeps after each key that it saves. That delay also applies
to a rewrite of the append-only file, which would hold up the node's next copy and leave the node
without a current file. So each node loses the delay shortly before it rewrites that file.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Mapping

from chaos.clusters import StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import ReplyError, as_info

COPY_MS = 20_000
KEYS_COUNT = 1_000
"""On a busy machine each sleep ends a millisecond or two late, so more keys would cost seconds."""
_DDQ_KEYS_COUNT = 120
DELAY_US = COPY_MS * 1_000 // (KEYS_COUNT + _DDQ_KEYS_COUNT)
_VALUE_BYTES = 1_024
"""A master sends a copy in blocks of 16 KB, and a replica gives up if none arrives for 5 s."""
_REWRITE_MIN_BYTES = 64 * 1024 * 1024
"""By default, a server rewrites a file of this size that has doubled since its last rewrite."""
_POLL_S = 0.5


class SlowCopies:
    """Keeps the delay on every data node, also after a node's restart.

    Attributes:
        is_on: whether a copy that begins is slow. A running copy keeps its speed.
    """

    def __init__(self, cluster: SentinelCluster) -> None:
        self._cluster = cluster
        self.is_on = False

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write the filler to a healthy store, and follow ``is_on`` during the block."""
        await self._fill()
        tasks = [asyncio.create_task(self._follow(node)) for node in self._cluster.data]
        try:
            yield
        finally:
            self.is_on = False
            for task in tasks:
                task.cancel()
            for task in tasks:
                with contextlib.suppress(asyncio.CancelledError):
                    await task
            await asyncio.gather(*map(self._adjust, self._cluster.data))

    async def _fill(self) -> None:
        # Random values cannot be compressed. The names are outside of ddq's prefix.
        rng = random.Random("filler")
        pairs = [(f"filler:{n}", rng.randbytes(_VALUE_BYTES // 2).hex()) for n in range(KEYS_COUNT)]
        master = await self._cluster.wait_for_master()
        await self._cluster.command(master, "MSET", *(word for pair in pairs for word in pair))
        await self._cluster.wait_until_in_sync()

    async def _follow(self, node: StoreNode) -> None:
        while True:
            await self._adjust(node)
            await asyncio.sleep(_POLL_S)

    async def _adjust(self, node: StoreNode) -> None:
        with contextlib.suppress(OSError, ReplyError):
            info = as_info(await self._cluster.command(node, "INFO", "persistence", "replication"))
            delay_us = DELAY_US if self.is_on and not _will_rewrite(info) else 0
            await self._cluster.command(node, "CONFIG", "SET", "rdb-key-save-delay", str(delay_us))


def _will_rewrite(info: Mapping[str, str]) -> bool:
    """Return whether a node's next fork rewrites its file, as it may after receiving a copy."""
    due_bytes = max(_REWRITE_MIN_BYTES, 2 * int(info.get("aof_base_size", 0)))
    return (
        info.get("master_sync_in_progress") == "1"
        or info.get("aof_rewrite_scheduled") == "1"
        or int(info.get("aof_current_size", 0)) > 0.95 * due_bytes
    )
