"""The Sentinels of an in-memory store, with the timeouts of real Sentinels."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from tests.node.terms.fake_access import address

DOWN_AFTER_S = 2.0
WRONG_ROLE_S = DOWN_AFTER_S + 20.0
"""How long the named node may run as a replica."""
FAILOVER_TIMEOUT_S = 10.0
STEP_S = 0.8
"""The time until a Sentinel sees its promotion, and then until the other Sentinels agree."""
_TICK_S = 0.1


class FakeSentinels:
    """Replaces a named node that fails, and points the other nodes at a sound named node.

    Args:
        order: the hosts by their run ids, which break a tie between replicas.
    """

    def __init__(self, store, order):
        self._store, self._order, self._since_s = store, order, {}
        self._connected_s = {}
        self.named = "A"

    async def run(self):
        store = self._store
        while True:
            await asyncio.sleep(_TICK_S)
            for node in store.nodes.values():
                if not node.source or (node.upstream and node.upstream.is_up):
                    self._connected_s[node] = store.loop.time()
            silent_s = self._lasted_s("silent", not self._responds(self.named))
            replica_s = self._lasted_s("replica", store.nodes[self.named].source)
            down_s = max(silent_s - DOWN_AFTER_S, replica_s - WRONG_ROLE_S, 0)
            if down_s or store.wants_failover:
                await self._fail_over(down_s)
                store.wants_failover = False
            elif not silent_s and not replica_s:
                for host in self._others():
                    is_wrong = store.nodes[host].source != address(self.named)
                    if self._lasted_s(host, is_wrong) > FAILOVER_TIMEOUT_S:
                        self._point(host, self.named)
                        del self._since_s[host]

    def _lasted_s(self, name, holds):
        now_s = self._store.loop.time()
        if holds:
            return now_s - self._since_s.setdefault(name, now_s)
        self._since_s.pop(name, None)
        return 0

    def _responds(self, host):
        node = self._store.nodes[host]
        return host not in self._store.down and not node.has_write_error and not node.is_blocked

    def _others(self):
        return [host for host in self._order if host != self.named and self._responds(host)]

    async def _fail_over(self, down_s):
        store, now_s = self._store, self._store.loop.time()
        recent = [
            node
            for node in map(store.nodes.get, self._others())
            if now_s - self._connected_s.get(node, now_s) <= down_s + 10 * DOWN_AFTER_S
        ]
        best = min(recent, key=lambda node: int(node.config["replica-priority"]), default=None)
        if best is None or best.is_loading:
            return
        host = best.address[0]
        self._point(host, host)
        store.choices["Z"] = replace(store.choices["Z"], is_promoting=True)
        await asyncio.sleep(STEP_S)
        store.name(host, "Z")
        others = set(self._others()) - {host}
        self.named, self._since_s = host, {}
        await asyncio.sleep(_TICK_S)
        for other in sorted(others):
            self._point(other, host)
        await asyncio.sleep(STEP_S)
        store.name(host)

    def _point(self, host, master):
        node = self._store.nodes[host]
        if not node.is_loading and host not in self._store.down:
            self._store.point(host, master)
            node.rewrite()
            node.clients, node.waiting = [], []
