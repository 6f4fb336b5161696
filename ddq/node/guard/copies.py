"""Tells which links are silent, and which full copies a new term would waste. Uses no I/O."""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState
from ddq.store.sickness import Sickness
from ddq.store.term import is_majority

LONG_COPY_S = 2
"""A younger copy is cheap to repeat. A copy that keeps failing is young again and again."""
SILENT_S = 2
"""The leader passes on a message of each Sentinel this often."""
SILENT_COPY_S = 10
"""A transfer can pause for seconds, and is costly to repeat."""


def has_silent_link(node: NodeState, leader: NodeState) -> bool:
    """Return whether a replica keeps a link to the leader over which nothing passes."""
    if node.source != leader.address or node.info.get("async_loading") == "1":
        # With repl-diskless-load swapdb, a replica does not count the data that it loads.
        return False
    if node.is_receiving:
        return int(node.info.get("master_sync_last_io_seconds_ago", 0)) >= SILENT_COPY_S
    return node.is_connected and node.address not in leader.replicas and not hears_master(node)


def hears_master(node: NodeState) -> bool:
    """Return whether a replica has just got writes or a part of a copy.

    A silent link stays open for long.
    """
    name = "master_sync_last_io_seconds_ago" if node.is_receiving else "master_last_io_seconds_ago"
    return (node.is_connected or node.is_receiving) and int(node.info.get(name, 0)) < SILENT_S


def has_lost_link(node: NodeState, group: Group) -> bool:
    """Return whether the network has silenced a replica's link to the leader.

    A copy also stands still while a receiver's disk does. So it counts only if the observer has
    lost touch with the leader or a receiver since the copy's last input. An earlier loss explains
    nothing, and is usual: most copies follow the receiver's restart.
    """
    assert group.leader is not None
    still_s = int(node.info.get("master_sync_last_io_seconds_ago", 0))
    ends = {group.leader.address, *group.copying}
    is_cut = any(group.missed_s.get(at, inf) < still_s for at in ends)
    is_stalled = node.is_receiving and (not is_cut or node.sickness is Sickness.SLOW_DISK)
    return has_silent_link(node, group.leader) and not is_stalled


def is_copy_lost(group: Group, silent: Collection[str]) -> bool:
    """Return whether the transfer in flight has a silent link, and reaches no other receiver.

    The nodes that wait behind that transfer get no copy until the leader has closed the link.
    """
    receivers = {at: node for at, node in group.nodes.items() if node.is_receiving}
    return bool(receivers.keys() & silent) and not any(map(hears_master, receivers.values()))


def has_long_copy(group: Group) -> bool:
    """Return whether a healthy member loads the leader's data, or has long been receiving it."""
    leader = group.leader
    if leader is None:
        return False
    is_long = int(leader.info.get("rdb_current_bgsave_time_sec", -1)) >= LONG_COPY_S
    # The leader keeps the link of a lost host for a minute, so the node must show that it runs.
    loading = {*group.loading, *leader.replicas} - group.nodes.keys()
    receiving = {
        at
        for at, node in group.nodes.items()
        if node.source == leader.address and not has_silent_link(node, leader)
    }
    receiving = receiving if is_long else receiving & leader.replicas
    return bool(group.copying & (loading | receiving) - group.sick)


def waits_for_copy(group: Group) -> bool:
    """Return whether too few nodes have the leader's data, so that even a new term needs a copy."""
    current = {
        at
        for at, node in group.nodes.items()
        if node.stamp.term == group.stamp.term and (node.is_intact or node.is_connected)
    }
    has_majority = group.is_working or is_majority(current - group.copying, group.members)
    return bool(group.copying) and not has_majority


def slow_receivers(group: Group, earlier: Collection[str]) -> set[str]:
    """Return the nodes whose present copy has advanced although their disk was slow.

    A node qualifies if it has received data within the last second. That rules out a disk that
    hangs, since a disk is reported as slow only after a second.

    Args:
        earlier: the previous result. Such a node is kept while it is blocked or still receives on
            a slow disk, because its first report after a block shows no recent data.
    """
    inputs_s = {
        at: int(node.info.get("master_sync_last_io_seconds_ago", 0))
        for at, node in group.nodes.items()
        if node.sickness is Sickness.SLOW_DISK and node.is_receiving
    }
    blocked = group.copying - {*group.nodes, *group.loading}
    kept = blocked.union(inputs_s).intersection(earlier)
    return kept | {at for at, ago_s in inputs_s.items() if ago_s == 0}


def blocking_copies(group: Group) -> set[str]:
    """Return the lost or stalled receivers that hold up a copy which writes wait for."""
    copying = {at: node for at, node in group.nodes.items() if at in group.copying}
    # The receivers share one transfer, which therefore advances for all of them or for none.
    if any(map(hears_master, copying.values())) or not waits_for_copy(group):
        return set()
    lost = group.copying - {*group.nodes, *group.loading}
    stalled = {at for at in copying.keys() & group.sick if copying[at].is_receiving}
    if copying.keys() - group.sick:
        return stalled | lost
    # A sick node gains nothing from a new transfer that a stalled receiver would hold up again.
    return lost if copying and not stalled else set()
