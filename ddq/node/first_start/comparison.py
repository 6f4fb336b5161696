"""Compares the data of nodes that have no terms. Uses no I/O and no clock.

Each waiting node reports a *position*, which says how recent its data is (position.py). The *named
master* is the node that the Sentinels report as master. ADR 013 gives the reasons for each rule.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ddq.node.position import Position, Start, last_id


def accounts_for(starts: Sequence[Start], own: Position, *, is_same_store: bool) -> bool:
    """Return whether a store with terms and these starts has made a node's data obsolete.

    Args:
        is_same_store: whether the node's stamp has that store's id.
    """
    history = last_id(starts)
    if (history or is_same_store) and history in {last_id(own.starts), own.reach.history}:
        # The store enabled its terms within this node's history, while all nodes were in sync.
        return True
    return any(start.supersedes(own) for start in starts)


def newest(positions: Mapping[str, Position], *, master: str, elected: bool = True) -> str | None:
    """Return the node that has every acknowledged write of these nodes; None if that is unclear.

    Args:
        master: the node that the Sentinels report as master.
        elected: whether the Sentinels remember electing that master. If not, they may only be
            repeating their initial configuration, which says nothing about the data.
    """
    positions = _without_superseded(positions)
    full = [each for each in positions.values() if not each.empty]
    if len({each.reach.history for each in full}) > 1 or len({at.store for at in full} - {""}) > 1:
        return None
    return (_newest_by_sentinels if elected else _newest_by_folders)(positions, master)


def _without_superseded(positions: Mapping[str, Position]) -> dict[str, Position]:
    """Drop the nodes whose data is obsolete because the store was since restarted without it."""
    histories = {node: position.reach.history for node, position in positions.items()}
    return {
        node: position
        for node, position in positions.items()
        if not any(
            start.supersedes(position)
            for name, other in positions.items()
            if histories[name] != histories[node]
            for start in other.written_starts
        )
    }


def _newest_by_folders(positions: Mapping[str, Position], master: str) -> str | None:
    promoted = {node: at.master_since_ms or 0 for node, at in positions.items() if not at.empty}
    # The most recent master wins a tie, because it may be ahead on keys that are not compared.
    nodes = sorted(positions, key=lambda node: (-promoted.get(node, 0), node != master, node))
    furthest = _furthest(nodes, positions)
    last = positions[nodes[0]] if nodes else Position()
    since_ms = last.master_since_ms
    # Use the promotion time only if a write followed it. The time is a file's modification time,
    # and copying the folder can change that, but only to a time after the last write.
    if since_ms is None or last.last_write_ms <= since_ms:
        return furthest
    if furthest is not None:
        # If an earlier master is ahead, its extra writes may never have been acknowledged.
        deposed = furthest != nodes[0] and positions[furthest].master_since_ms is not None
        return None if deposed else furthest
    rivals = [position for position in positions.values() if not last.covers(position)]
    return nodes[0] if all(rival.last_write_ms < since_ms for rival in rivals) else None


def _newest_by_sentinels(positions: Mapping[str, Position], master: str) -> str | None:
    # The named master wins a tie, because it can start without an election.
    nodes = sorted(positions, key=lambda node: (node != master, node))
    named = positions.get(master, Position(empty=True))
    # A deposed master, and a replica that was cut off with it, can be ahead with writes that were
    # never acknowledged. So first compare only the named master and the nodes that replicated from
    # it.
    history = [
        node for node in nodes if node == master or _shares_history(positions[node], named, master)
    ]
    furthest = _furthest(nodes, positions)
    chosen = _furthest(history, positions)
    if chosen is None:
        return None if history else furthest
    best = positions[chosen]
    rivals = [position for position in positions.values() if not best.covers(position)]
    if not rivals:
        return chosen
    since_ms = named.master_since_ms
    if named.followed or (
        since_ms and any((each.master_since_ms or 0) >= since_ms for each in rivals)
    ):
        # The data folders contradict the Sentinels: the named master was not the last master.
        return furthest
    if since_ms and best.last_write_ms > since_ms:
        # The chosen node has a write from after the promotion, so it also has everything that
        # earlier masters acknowledged. But if a replica is ahead on every shard, the named master
        # may have an outdated disk, and the operator must decide.
        in_doubt = any(each.master_since_ms is None and each.covers(best) for each in rivals)
        return None if in_doubt else chosen
    if not any(rival.covers(best) for rival in rivals):
        return chosen
    # A rival is ahead on every shard. If the promotion time is unknown, the rival's higher counters
    # may hide that it lacks writes which the named master acknowledged.
    return furthest if since_ms or best.empty else None


def _shares_history(position: Position, named: Position, master: str) -> bool:
    if position.master_since_ms is not None or position.followed not in {master, None}:
        return False
    # Check the data too: a node that was told to replicate may have stopped before it synchronized.
    return position.covers(named) or named.covers(position)


def _furthest(nodes: Sequence[str], positions: Mapping[str, Position]) -> str | None:
    for node in nodes:
        if all(positions[node].covers(positions[other]) for other in nodes):
            return node
    return None
