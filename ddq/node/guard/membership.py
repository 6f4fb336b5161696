"""Decides which nodes take part in the next term. Uses no I/O and no clock.

The members are in the stamp, so all guards count the same majority, whatever their ``--peers``. A
node that is not a member proposes its own ``--peers``, when a host is replaced or the store grows.
A newcomer may replicate only after a majority has the new list. Otherwise the new members could
confirm a write while a majority of the old members starts a term without that write.

An operator removes members one at a time, each from a settled term. Any majority of the shorter
list then shares a node with any majority of the longer list, whichever of them a guard counts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from ddq.node.guard.state import NodeState
from ddq.store.term import Stamp, awaited, is_majority

NODES_MIN_COUNT = 3


@dataclass(frozen=True)
class Group:
    """The members of the next term, and the states of those that responded.

    Attributes:
        stamp: the latest stamp that any node has.
        members: see Stamp.members.
        held: the newcomers that must not replicate yet.
        foreign: the members that are left out, because their data is that of another store.
        loading: the members that are left out, because they are loading data.
        own: the observer's own node, which reaches every node that the observer reaches.
        blocked: that node, if a slow disk keeps it from responding in time.
        missed_s: how long ago each member last stopped responding to the observer; 0 if it has not
            responded since.
        slow_receivers: the members whose present copy has advanced on a slow disk.
    """

    stamp: Stamp
    members: Mapping[str, str]
    nodes: Mapping[str, NodeState]
    held: Collection[str] = ()
    foreign: Collection[str] = ()
    loading: Collection[str] = ()
    blocked: str | None = None
    own: str | None = None
    missed_s: Mapping[str, float] = field(default_factory=dict)
    slow_receivers: Collection[str] = ()

    @property
    def sick(self) -> set[str]:
        """Return the nodes that respond, but cannot do their whole job."""
        return {at for at, node in self.nodes.items() if node.sickness or at == self.blocked}

    @cached_property
    def writable(self) -> dict[str, NodeState]:
        """Return the nodes that can lead or copy a leader."""
        return {at: node for at, node in self.nodes.items() if node.can_write}

    @property
    def intact(self) -> list[str]:
        """Return the nodes that count towards a majority."""
        return [at for at, node in self.nodes.items() if node.is_intact and at not in self.held]

    @property
    def awaited(self) -> list[str]:
        """Return the nodes without which no term can start."""
        return awaited(self.members, self.nodes, self.intact)

    def can_start(self, storing: Collection[str]) -> bool:
        """Return whether a term can start if only these nodes store their promises.

        A node of 0.10.0 restarts with the promise that it has stored, and could then copy an old
        leader. So the other nodes count as absent, unless all members are fenced.
        """
        best = max((node.position for node in self.writable.values()), default=(-1, -1))
        # No node can copy the further data of a node that cannot write.
        fenced = [at for at, node in self.nodes.items() if node.position <= best]
        stored = [at for at in fenced if at in storing]
        # While the members change, the old leader may be no member.
        is_settled = self.members == self.stamp.members and all(self.members.values())
        present = fenced if is_settled and is_majority(stored, self.members) else stored
        intact = [at for at in self.intact if at in stored]
        return bool(stored) and not awaited(self.members, present, intact)

    @cached_property
    def leader(self) -> NodeState | None:
        """Return the leader of the latest stamp's term, if it can write and was not fenced."""
        current = (node for node in self.writable.values() if node.stamp.term == self.stamp.term)
        return next((node for node in current if node.leads), None)

    @cached_property
    def copying(self) -> set[str]:
        """Return the members that receive or load a full copy of the leader's data."""
        connected = {at for at, node in self.nodes.items() if node.is_connected}
        return (
            (self.leader.new_replicas & self.members.keys()) - connected if self.leader else set()
        )

    @cached_property
    def is_working(self) -> bool:
        """Return whether a leader can confirm writes."""
        leader = self.leader
        if leader is None or leader.source or not leader.stamp.leader:
            return False
        return is_majority({leader.address, *leader.replicas} - self.copying, self.members)

    @property
    def has_terms(self) -> bool:
        """Return whether any node has made a promise."""
        return any(node.promise is not None for node in self.nodes.values())

    @property
    def runs_without_terms(self) -> bool:
        """Return whether an older release runs the store without terms, so guards leave it alone.

        Its writes have no ticks, so the nodes' positions do not tell which node has them all.
        """
        has_unpromised = any(node.promise is None for node in self.nodes.values())
        return has_unpromised and not self.stamp.has_terms

    def has_settled(self) -> bool:
        """Return whether a majority has the latest stamp, and has promised no later term."""
        term = self.stamp.term
        nodes = (self.nodes[at] for at in self.intact)
        current = [node.address for node in nodes if node.promise == node.stamp.term == term]
        return self.members.keys() == self.stamp.members.keys() and is_majority(
            current, self.members
        )

    def is_whole(self, master: str | None) -> bool:
        """Return whether this node is a master, and every other member is in sync with it."""
        if master is None or master not in self.nodes or self.nodes.keys() != self.members.keys():
            return False
        others = [node for at, node in self.nodes.items() if at != master]
        return self.nodes[master].source is None and all(
            node.source == master and node.is_connected for node in others
        )


def group_of(
    states: Iterable[NodeState], peers: Collection[str], own: str | None, shrinks: bool = False
) -> Group:
    """Return the group as a guard sees it.

    Args:
        peers: the guard's list of all data nodes.
        own: the guard's node; None for a caller that speaks for all nodes in ``peers``.
        shrinks: whether an operator has given up the members that are not in ``peers``.
    """
    found = {node.address: node for node in states}
    store = _store_id(found.values())
    nodes = {at: node for at, node in found.items() if node.stamp.store in {store, ""}}
    stamps = [node.stamp for node in nodes.values()]
    stamp = max(stamps, key=lambda each: (each.term, each.count, each.store), default=Stamp())
    members: Mapping[str, str] = stamp.members
    with_stamp = [at for at, node in nodes.items() if node.stamp.term == stamp.term]
    is_committed = all(members.values()) or is_majority(with_stamp, members)
    proposed = {at: members.get(at, "") for at in sorted(peers)}
    # A replaced host that returns with its data would displace its successor during any cut.
    new = {at for at, node in nodes.items() if at not in {*members, *node.stamp.members}}
    proposes = (own in new if own else bool(new)) and nodes.keys() <= proposed.keys()
    if not members or shrinks or (proposes and _has_moved(nodes, proposed)):
        members, is_committed = proposed, True
    elif proposes and is_committed and _may_replace(members, proposed, nodes):
        members, is_committed = proposed, False
    return Group(
        stamp=stamp,
        members=members,
        nodes={at: node for at, node in nodes.items() if at in members},
        held=[] if is_committed else [at for at, run_id in members.items() if not run_id],
        foreign=sorted(found.keys() - nodes.keys()),
    )


def _store_id(nodes: Collection[NodeState]) -> str:
    """Return the id of the store that most nodes belong to. An intact node wins a tie.

    The id is empty for a store that never had terms.
    """
    counts = Counter(node.stamp.store for node in nodes if node.stamp.store)
    running = {node.stamp.store for node in nodes if node.is_intact}
    store = max(counts, key=lambda store: (counts[store], store in running, store), default="")
    stamped = [node for node in nodes if node.stamp.store == store]
    return "" if _is_outvoted(stamped, nodes) else store


def _is_outvoted(stamped: Collection[NodeState], nodes: Collection[NodeState]) -> bool:
    """Return whether these nodes have restarted with foreign disks, in a store without terms."""
    # An intact node shows that the store has terms.
    has_restarted = any(node.stamp.members for node in stamped)
    has_restarted &= not any(node.is_intact for node in stamped)
    members = {at for node in stamped for at in node.stamp.members}
    # A member with the promise 0 has found at its start that its disk is from before the terms.
    others = [
        node
        for node in nodes
        if node.has_data_without_terms and (node.promise is None or node.address not in members)
    ]
    return has_restarted and len(others) >= len(stamped)


def _has_moved(nodes: Mapping[str, NodeState], proposed: Mapping[str, str]) -> bool:
    """Return whether the store was stopped. Its next term then needs every proposed node."""
    is_cold = not any(node.is_intact for node in nodes.values())
    return is_cold and len(proposed) >= NODES_MIN_COUNT


def _may_replace(
    members: Mapping[str, str], proposed: Mapping[str, str], nodes: Mapping[str, NodeState]
) -> bool:
    """Return whether the proposal keeps a majority of old members, and drops no working node."""
    kept = [at for at, run_id in proposed.items() if run_id]
    # A single extra node is more likely a mistake than a store of four nodes.
    grows = len(proposed) > len(members) and len(proposed) % 2 == 1
    in_use = {at for node in nodes.values() for at in node.replicas if at in members}
    has_size = grows or len(proposed) == len(members)
    return has_size and is_majority(kept, proposed) and in_use <= proposed.keys()
