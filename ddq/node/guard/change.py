"""Starts a new term, as the view change of Viewstamped Replication does. Safety needs no clock.

A *guard*, the ddq process beside each data node, runs these steps over one *link* to each node:

1. *Lock*: close all other connections to each node. A link never reconnects, so this stops any
   earlier guard. Then choose a term above every promise, even one that a restart has ended.
2. *Fence*: make each node *promise* to copy only that term's leader, and end its replication. Then
   read its *position*, the term and count of its last tick. The *furthest* node has the highest
   position among a majority that has lost no data.
3. *Lead*: write the term's record, the *stamp*, to the furthest node. Create the term's replication
   user there, and point the other nodes at that node.

A confirmed write is on a majority, and steps 1 and 2 each need a majority. One node is in both
sets, so the furthest node has the write, and the old leader can confirm no further write.
A restarted node may have lost writes, so a change can need more nodes; see membership.py.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from importlib.resources import files

import redis.exceptions

from ddq.node.guard.link import LinkError, checked, split_address
from ddq.node.guard.membership import Group, group_of
from ddq.node.guard.sentinel_links import until_sentinels_reconnect
from ddq.node.guard.state import PREFIX, NodeState, read_state, user_at_start, user_of
from ddq.node.guard.steps import on_each, timeout_of
from ddq.store.connection import Command
from ddq.store.schema.keys import TERM
from ddq.store.term import COPY_STAMP, Stamp, is_majority

FORCED_STEP = 1_000_000
"""A forced term is the next multiple of this, so that it exceeds the terms of the missing nodes."""
NOWHERE = "127.0.0.1:0"
"""The master of a detached node. Connections to this address must fail at once.

A server that has just reconnected to its master otherwise blocks for up to 5 s. The announced host
can drop connections, as a Kubernetes Service does, and so can ``::1`` on a host that lacks it.
"""
DETACH = ("REPLICAOF", *split_address(NOWHERE))
"""Ends a node's replication, but still allows a partial resync."""
CALLS = files("ddq.node.guard").joinpath("calls.lua").read_text(encoding="utf-8")
# DEL comes first, because a script that has begun to write may continue on a full store.
STAMP = "redis.call('DEL', KEYS[1]) redis.call('HSET', KEYS[1], unpack(ARGV))" + COPY_STAMP
STORE_PROMISE = ("CONFIG", "REWRITE")
_DISCONNECT_OTHERS = ("CLIENT", "KILL", "TYPE", "normal")
_MAY_REPLICATE = ("+psync", "+sync", "+replconf", "+ping")


class ChangeError(Exception):
    """No term was started. Some nodes may be fenced, so the change must be retried."""


def seal(replication_user: str) -> Command:
    """Return the command that denies replication to nodes without a promise."""
    return ("ACL", "SETUSER", replication_user, "-psync", "-sync")


def promise_settings(term: int, password: str | None) -> dict[str, str]:
    """Return the settings of a node that has promised this term, given its replication password."""
    return {
        "masteruser": user_of(term),
        # A replica without a password would not log in at all.
        "masterauth": password or PREFIX + secrets.token_hex(32),
        # A snapshot on disk can be shared with a replica that already has newer data.
        "repl-diskless-sync": "yes",
    }


def start_settings(stored_promise: int, password: str | None) -> dict[str, str]:
    """Return the settings of a node that starts, which can copy no node until it joins a term."""
    return promise_settings(0, password) | {"masteruser": user_at_start(stored_promise)}


@dataclass(slots=True)
class TermChange:
    """One attempt to start a term.

    Attributes:
        peers, own: see ``group_of``.
        replication_user: see ``NodeState.is_sealed``.
        wanted: the node that leads if no other node is further.
        hands_over: if another node leads, that node confirms nothing, so ``wanted`` catches up.
        forced: start the term however many nodes are missing. This can lose confirmed writes.
        imposed: with ``forced``, let ``wanted`` lead even if another node is further.
        shrinks: with ``forced``, drop the members that are not in ``peers``.
        leaving: a stopped member that the new term drops; see membership.py.
        sick: the nodes that promise in memory only; see ``Group.can_start``.
        can_wait: the change only lets nodes join, so it is better repeated than made without one.
    """

    peers: Collection[str]
    own: str | None
    replication_user: str
    wanted: str | None
    hands_over: bool = False
    forced: bool = False
    imposed: bool = False
    shrinks: bool = False
    leaving: str | None = None
    sick: Collection[str] = ()
    can_wait: bool = False
    _has_lost_link: bool = False
    _calls: dict[str, list[int]] = field(default_factory=dict)
    _failures: dict[str, str] = field(default_factory=dict)

    async def run(self, nodes: Collection[NodeState]) -> tuple[int, str]:
        """Start a term among these nodes, and return its number and its leader.

        The module's docstring explains the three steps: lock, fence and lead.

        Raises:
            ChangeError: too few nodes completed a step, or another guard has taken over.
        """
        locked = self._enough(await self._on_each(nodes, self._lock))
        if self.can_wait and self._has_lost_link:
            # A Sentinel closes the connections of a node that it reconfigures. Left out of the
            # term, that node would stop replicating, and need a term and a full copy of its own.
            raise ChangeError("a connection has ended meanwhile")
        if self.leaving and (self.leaving in locked.nodes or not locked.has_settled()):
            raise ChangeError(f"{self.leaving} has started, or another term change has begun")
        term = self._next_term(locked)
        # A new member must not replicate until a majority has the new member list. It promises
        # term 0, which never has a leader.
        terms = {at: 0 if at in locked.held else term for at in locked.nodes}
        fenced = self._enough(
            await self._on_each(locked.nodes.values(), lambda n: self._fence(n, terms[n.address]))
        )
        if fenced.members.keys() != locked.members.keys() or set(fenced.held) - set(locked.held):
            raise ChangeError("the members changed meanwhile")
        for node in nodes:
            if node.is_failing_over:
                await until_sentinels_reconnect(node.link)
        best = self._next_leader(fenced)
        joined = {at: node for at, node in fenced.nodes.items() if node.promise == term}
        try:
            if best.address not in joined:
                best = joined[best.address] = await self._fence(best, term)
            await self._stamp(best, self._new_stamp(term, fenced, best, joined.values()))
            passwords = {node.password_rule for node in joined.values()}
            user = ("ACL", "SETUSER", user_of(term), "on", *sorted(passwords), *_MAY_REPLICATE)
            checked(await best.link.send(user))
        except LinkError as error:
            raise ChangeError(f"{best.address} {error}") from error
        follow = ("REPLICAOF", *split_address(best.address))
        others = (node for node in joined.values() if node is not best and node.can_write)
        await self._on_each(others, lambda node: self._run(node, follow))
        return term, best.address

    async def _lock(self, node: NodeState) -> NodeState:
        try:
            return await self._run(node, _DISCONNECT_OTHERS)
        except LinkError as error:
            self._has_lost_link |= not error.code
            raise

    def _enough(self, nodes: Iterable[NodeState]) -> Group:
        group = group_of(nodes, self.peers, self.own, self.shrinks)
        if not self._can_start(group):
            causes = "; ".join(f"{at} {why}" for at, why in self._failures.items())
            raise ChangeError(causes or "too few data nodes respond and can write")
        return group

    def _can_start(self, group: Group) -> bool:
        if self.forced:
            return self.wanted in group.nodes
        return group.can_start(group.nodes.keys() - self.sick)

    def _next_term(self, group: Group) -> int:
        last = max(group.stamp.term, *(node.last_promise or 0 for node in group.nodes.values()))
        if self.forced:
            return (last // FORCED_STEP + 1) * FORCED_STEP
        return last + 1

    async def _fence(self, node: NodeState, term: int) -> NodeState:
        settings = promise_settings(term, node.config["masterauth"])
        node = await self._run(
            node,
            ("CONFIG", "SET", *(word for pair in settings.items() for word in pair)),
            *(("ACL", "DELUSER", user) for user in node.users),
            seal(self.replication_user),
            ("CLIENT", "KILL", "TYPE", "replica"),
            *([] if node.address in self.sick else [STORE_PROMISE]),
        )
        ending: list[Command] = [DETACH] if node.source else []
        if node.is_failing_over:
            ending = [("FAILOVER", "ABORT")]
        replies = await node.link.send(*ending, ("CLIENT", "UNPAUSE"), ("EVAL", CALLS, 0))
        self._calls[node.address] = checked(replies)[-1]
        return await self._run(node)

    def _next_leader(self, group: Group) -> NodeState:
        """Return the furthest node that can write, if the term needs no node that is further."""
        if self.forced:
            return self._furthest(group)
        best = self._furthest(replace(group, nodes=group.writable))
        reach = (best.position, self._calls[best.address])
        usable = {
            at: node
            for at, node in group.nodes.items()
            if node.can_write or (node.position, self._calls[at]) <= reach
        }
        if not self._can_start(replace(group, nodes=usable)):
            raise ChangeError("the node with the newest data cannot write to its disk")
        return best

    def _furthest(self, group: Group) -> NodeState:
        if self.imposed and self.wanted:
            return group.nodes[self.wanted]
        # An intact majority has every confirmed write. A restarted or sick node can be further only
        # by unconfirmed writes, and as the leader it would cause full copies.
        healthy = [at for at in group.intact if at not in self.sick or at == self.wanted]
        preferred = next((s for s in (healthy, group.intact) if is_majority(s, group.members)), [])
        return max(
            group.nodes.values(),
            key=lambda node: (
                node.stamp.term,
                node.address in preferred,
                node.stamp.count,
                # Nodes that are equal so far have the same confirmed writes. The rest breaks ties.
                self._calls[node.address],
                node.address not in group.held,
                node.address == self.wanted,
                node.address not in self.sick,
                node.source is None,
            ),
        )

    def _new_stamp(
        self, term: int, group: Group, best: NodeState, joined: Iterable[NodeState]
    ) -> Stamp:
        members = {**group.members, **{node.address: node.run_id for node in joined}}
        return Stamp(
            term=term,
            leader="" if self.hands_over and best.address != self.wanted else best.run_id,
            members={at: run_id for at, run_id in members.items() if at != self.leaving},
            store=group.stamp.store or secrets.token_hex(8),
            enabled=True,
        )

    async def _stamp(self, node: NodeState, stamp: Stamp) -> None:
        transaction: list[Command] = [
            ("MULTI",),
            # WAIT compares only offsets, so an old connection could be told that a replica has a
            # write which this node has since discarded.
            _DISCONNECT_OTHERS,
            ("REPLICAOF", "NO", "ONE"),
            ("CONFIG", "SET", "min-replicas-to-write", 0),
            ("EVAL", STAMP, 1, TERM, *stamp.words()),
            ("CONFIG", "SET", "min-replicas-to-write", node.config["min-replicas-to-write"]),
            ("EXEC",),
        ]
        replies = await node.link.send(*transaction)
        if any(isinstance(reply, redis.exceptions.OutOfMemoryError) for reply in replies):
            # A full master of Redis 7.0 accepts no transaction, but a replica ignores maxmemory.
            replies = await node.link.send(DETACH, *transaction)
        checked(checked(replies)[-1])

    async def _run(self, node: NodeState, *commands: Command) -> NodeState:
        return await read_state(
            node.address,
            node.link,
            *commands,
            replication_user=self.replication_user,
            timeout_s=timeout_of(node),
        )

    async def _on_each(
        self, nodes: Iterable[NodeState], step: Callable[[NodeState], Awaitable[NodeState]]
    ) -> list[NodeState]:
        return await on_each(nodes, step, self._need_no_more, self._failures)

    def _need_no_more(self, nodes: Collection[NodeState]) -> bool:
        group = group_of(nodes, self.peers, self.own)
        has_wanted = self.wanted is None or self.wanted in group.nodes
        return has_wanted and not self.forced and self._can_start(group)
