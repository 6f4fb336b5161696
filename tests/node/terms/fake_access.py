"""Connects a real guard to in-memory nodes and Sentinels, over links that can stall anywhere."""

from __future__ import annotations

import asyncio
from collections import deque

from ddq.node.guard.access import Sentinels
from ddq.node.guard.link import CHANGE_TIMEOUT_S, LinkError
from tests.node.terms.fake_nodes import ROUNDING_S, encoded


def address(host):
    return f"{host}:1"


class FakeAccess:
    """Stands for Access.

    Attributes:
        budgets: by host, how many more commands arrive there before the link stalls. The reading
            of a node's state is free, and so are the trial and stepping down. A lock takes one
            command, and the promise is the second.
        times_out: whether a stalled send fails, and leaves its commands in flight. Otherwise the
            guard waits, like a paused process.
    """

    replication_user = "default"
    roster_memory = None
    sentinels = Sentinels([(host, 2) for host in "XYZ"], "ddq")

    def __init__(self, store, host, name):
        self.store, self.host, self.client_name = store, host, name
        self.budgets, self.times_out, self.stalled = {}, False, []

    def learn(self, passwords):
        pass

    async def to_node(self, at):
        if not self.store.reaches(self.host, at[0]):
            raise LinkError("is unreachable")
        return NodeLink(self, self.store.nodes[at[0]])

    async def to_sentinel(self, at):
        return SentinelLink(self.store, at[0])

    def allow(self, budgets):
        """Set new budgets, and deliver the stalled commands that fit in."""
        self.budgets, stalled, self.stalled = dict(budgets), self.stalled, []
        for link in stalled:
            link.deliver()


class NodeLink:
    def __init__(self, access, node):
        self.name, self.queued = access.client_name, None
        self._access, self._node, self._host = access, node, node.address[0]
        self._in_flight, self._replies = deque(), []
        self._is_closed, self._done = False, asyncio.Event()
        self._steps_down = False
        node.clients.append(self)

    async def send(self, *commands, timeout_s=None):
        if not self._is_closed:
            self._in_flight, self._replies = deque(commands), []
            self._done.clear()
            self.deliver()
            await self._until_unblocked(timeout_s or CHANGE_TIMEOUT_S)
            if not self._access.times_out:
                await self._done.wait()
            if not self._in_flight:
                return self._replies
        self.close()
        raise LinkError("closed the connection")

    async def _until_unblocked(self, timeout_s):
        node = self._node
        deadline_s = node.clock() + timeout_s
        while node.is_blocked:
            if node.clock() + ROUNDING_S >= deadline_s:
                self.close()
                raise LinkError("does not respond in time")
            await asyncio.sleep(min(deadline_s, node.blocked_until_s) - node.clock())

    def deliver(self):
        access, host = self._access, self._host
        if self._node.is_blocked:
            access.store.loop.call_at(self._node.blocked_until_s, self.deliver)
            return
        is_reachable = access.store.reaches(access.host, host)
        while self._in_flight and is_reachable and self in self._node.clients:
            command = self._in_flight[0]
            is_free = self._steps_down or command[1:2] == ("PAUSE",)
            self._steps_down = is_free and command[1:2] != ("UNPAUSE",)
            is_free |= command == ("CONFIG", "REWRITE") and not self._replies
            if host in access.budgets and not is_free and not _only_reads(command):
                if not access.budgets[host]:
                    access.stalled.append(self)
                    return
                access.budgets[host] -= 1
            self._replies.append(self._node.execute(self, self._in_flight.popleft()))
        self._done.set()

    def close(self):
        self._is_closed = True
        if self in self._node.clients and self not in self._access.stalled:
            self._node.clients.remove(self)


def _only_reads(command):
    return command[0] in {"INFO", "HGETALL"} or command[1:2] in {("GET",), ("LIST",), ("DRYRUN",)}


class SentinelLink:
    def __init__(self, store, host):
        self._store, self._host = store, host

    async def send(self, *commands, timeout_s=None):
        choice = self._store.choices[self._host]
        if choice.named is None:
            raise LinkError("is unreachable")
        ip, port = choice.named.split(":")
        state = ["ip", ip, "port", port, "flags", "master"]
        state += ["config-epoch", choice.epoch, "down-after-milliseconds", 2000]
        state += ["failover-state", "wait_promotion" if choice.is_promoting else "none"]
        return [encoded([ip, port]), encoded(state), b""]

    def close(self):
        pass
