"""Turns WAIT's count of replication links into a count of nodes. Uses no I/O and no clock.

A replica whose link was reset on its side reconnects, and the master keeps the dead link until
`repl-timeout`. If the replica acknowledged a write on both links, WAIT counts it twice. Subtracting
ROLE's duplicates would be wrong in two ways: the dead link may close before ROLE runs, and a dead
link acknowledges no later write. So a node counts only if its offset in ROLE covers the writes.
"""

from __future__ import annotations

from collections import Counter

from ddq.store.connection import Reply


def count_nodes(links_count: int, before: Reply, after: Reply, *, unique_addresses: bool) -> int:
    """Return the number of different replicas that are known to have a connection's writes.

    Args:
        links_count: the count of WAIT or WAITAOF.
        before: the reply to a ROLE between the writes and WAIT, or None. Its offset covers the
            writes. Without that reply, only the furthest links are known to have them.
        after: the reply to the ROLE after WAIT.
        unique_addresses: whether each replica has its own address. Behind NAT, or in a managed
            store, different replicas can have the same address.
    """
    if links_count <= 1:
        return links_count
    links = [((host, port), _offset(offset)) for host, port, offset in after[2]]
    needed = _offset(before[1]) if before else max((offset for _, offset in links), default=0)
    reached = [address for address, offset in links if offset >= needed]
    nodes_count = len(set(reached))
    if nodes_count == len(reached) >= links_count:
        return links_count
    earlier = Counter((host, port) for host, port, _ in (before[2] if before else ()))
    attached = Counter(address for address, _ in links)
    if not reached and attached == earlier and not (unique_addresses and _has_offsets(after)):
        # A managed store may hide its replicas, or their offsets.
        return links_count
    if not unique_addresses:
        # A replica uses one link at a time, so links that were attached before the writes, and
        # acknowledged them, belong to different nodes. A new link may be a reconnection.
        new = attached - earlier
        nodes_count = sum(max(1, count - new[at]) for at, count in Counter(reached).items())
    # WAITAOF counts only some of the links that have the writes, and these may be the duplicates.
    duplicates_count = len(reached) - nodes_count
    return max(1, min(nodes_count, links_count - duplicates_count))


def replicas_behind(before: Reply, after: Reply) -> frozenset[tuple[str, int]]:
    """Return the replicas that report an offset short of the writes; see ``count_nodes``."""
    needed = _offset((before or after)[1])
    links = [((host.decode(), int(port)), _offset(offset)) for host, port, offset in after[2]]
    reached = {address for address, offset in links if offset >= needed}
    return frozenset(address for address, offset in links if offset and address not in reached)


def shared_offset(role: Reply, links_count: int) -> int:
    """Return the highest offset that this many links have reported; 0 if there are fewer links."""
    offsets = sorted(_offset(offset) for _, _, offset in role[2])
    return offsets[-links_count] if 0 < links_count <= len(offsets) else 0


def _has_offsets(role: Reply) -> bool:
    return any(_offset(offset) for _, _, offset in role[2])


def _offset(word: Reply) -> int:
    """Return a replication offset; 0 if the store reports something else in its place."""
    try:
        return int(word)
    except ValueError:
        return 0
