"""Reads the state of all data nodes and Sentinels, for a guard or for an operator's command."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
from collections.abc import Collection
from dataclasses import replace
from functools import partial

from ddq.node.guard.access import Access
from ddq.node.guard.choice import Choice, combine, read_choice
from ddq.node.guard.link import LinkError, checked
from ddq.node.guard.membership import NODES_MIN_COUNT, Group, group_of
from ddq.node.guard.poller import Poller
from ddq.node.guard.roster import Roster
from ddq.node.guard.state import NodeState, read_state

FOREIGN = "has the data of another store; give it the right data folder, or an empty one"
_GUARD = re.compile(rb" name=(ddq-guard/\S+)")


def guard_name(own: str, peers: Collection[str]) -> str:
    """Return the client name by which a guard shows that it runs, and which peers it has."""
    return f"ddq-guard/{own}/{hashlib.sha256(' '.join(sorted(peers)).encode()).hexdigest()[:8]}"


async def connected_guards(node: NodeState) -> set[str]:
    """Return the client names of the guards that are logged in to a node."""
    with contextlib.suppress(LinkError):
        (clients,) = checked(await node.link.send(("CLIENT", "LIST", "TYPE", "normal")))
        return {name.decode() for name in _GUARD.findall(clients)}
    return set()


async def unguarded(group: Group) -> list[str]:
    """Return the members that lack a guard which lists these members and reaches all of them."""
    seen = await asyncio.gather(*map(connected_guards, group.nodes.values()))
    names = {at: guard_name(at, group.members) for at in group.members}
    return [at for at, name in names.items() if not all(name in each for each in seen)]


class Observer:
    """Keeps a link to each data node and Sentinel.

    Attributes:
        peers, own: see ``group_of``.
    """

    def __init__(self, access: Access, peers: Collection[str], own: str | None = None) -> None:
        self.access, self.peers, self.own = access, peers, own
        query = partial(read_state, replication_user=access.replication_user)
        self.nodes = Poller(access.to_node, query)
        self.sentinels = Poller(
            access.to_sentinel, partial(read_choice, access.sentinels.master_name)
        )
        self._roster = Roster(
            (f"{host}:{port}" for host, port in access.sentinels.addresses),
            access.roster_memory if own else None,
        )

    async def observe(self) -> tuple[Group, Choice]:
        """Return the state of the data nodes, and the Sentinels' choice."""
        roster = self._roster
        # The --peers of a member may list a replaced host, whose address has another use by now.
        asked = {*roster.members, *(() if self.own in roster.members else self.peers)}
        states, responses = await asyncio.gather(
            self.nodes.poll(asked), self.sentinels.poll(roster.sentinels)
        )
        reports = roster.hear_sentinels(responses)
        choice = combine(reports, roster.sentinels_count)
        if choice.named and len(asked) <= 1:
            states = await self.nodes.poll(asked := {*asked, choice.named})
            replicas = [at for node in states.values() for at in node.replicas]
            if not self.peers:
                states = await self.nodes.poll(asked := {*asked, *replicas})
        while True:
            group = group_of(states.values(), self.peers or asked, self.own)
            if states:
                roster.members = set(self._to_query(group.stamp.members))
            if asked >= roster.members:
                break
            states = await self.nodes.poll(asked := {*asked, *roster.members})
        for node in group.nodes.values():
            self.access.learn([node.config["masterauth"], node.config["requirepass"]])
        roster.save()
        return replace(group, loading=sorted(self.nodes.loading), own=self.own), choice

    def _to_query(self, members: Collection[str]) -> Collection[str]:
        # A store at entirely new addresses may be a copy, and must leave its original alone.
        has_moved = len(self.peers) >= NODES_MIN_COUNT and set(members).isdisjoint(self.peers)
        return () if has_moved else members

    def cause(self, address: str, group: Group) -> str:
        """Return why a member is missing from the group, as the rest of a sentence about it."""
        if address in group.foreign:
            return FOREIGN
        return self.nodes.failures.get(address, "did not respond")

    def close(self) -> None:
        """Close all links."""
        self.nodes.close()
        self.sentinels.close()
