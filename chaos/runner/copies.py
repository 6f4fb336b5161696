"""Tells which replicas receive a full copy, and whether docs/GUARANTEES.md lets writes wait."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import NamedTuple

from chaos.clusters import StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import ReplyError, as_info
from chaos.faults import Mode

_ANSWER_TIMEOUT_S = 0.5


class SeenCopies(NamedTuple):
    """The replicas that the nodes list, and whether too few nodes are left beside the copies."""

    copying_ips: set[str]
    online_ips: set[str]
    blocks_writes: bool


class Copies:
    """Asks the masters, because only they list a replica that waits for another's copy to end."""

    def __init__(self, cluster: SentinelCluster, mode: Mode) -> None:
        self._cluster, self._mode = cluster, mode

    async def look(self, lost: frozenset[StoreNode], slow_ips: Collection[str] = ()) -> SeenCopies:
        """Return the copies to the nodes that are not lost.

        Args:
            slow_ips: the nodes with a slow disk, which confirm no write in time.
        """
        data = self._cluster.data
        nodes = [node for node in data if node not in lost]
        lists = await asyncio.gather(*map(self._replicas_of, nodes))
        ips = {node.ip for node in nodes}
        replicas = [each for listed in lists for each in listed if each["ip"] in ips]
        copying = {each["ip"] for each in replicas if each["state"] != "online"}
        online = {each["ip"] for each in replicas} - copying
        needed_count = len(data) if self._mode is Mode.ALL else len(data) // 2 + 1
        # Count the master and its online replicas. No master lists a node that has restarted
        # during a long copy, because the guards admit that node only after the copy.
        prompt_count = 1 + len(online.difference(slow_ips))
        return SeenCopies(copying, online, bool(copying) and prompt_count < needed_count)

    async def _replicas_of(self, node: StoreNode) -> list[dict[str, str]]:
        words = ("INFO", "replication")
        try:
            info = as_info(await self._cluster.command(node, *words, timeout_s=_ANSWER_TIMEOUT_S))
        except (OSError, ReplyError):
            return []
        lines = (line for name, line in info.items() if name.removeprefix("slave").isdecimal())
        return [dict(field.split("=", 1) for field in line.split(",")) for line in lines]
