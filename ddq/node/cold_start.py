"""Chooses the node whose data restarts the store when no data node is running: no I/O, no clock.

ADR 013 gives the reasons for each rule.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TypeAlias

from ddq.node.decision import Wait

STATUS_HINT = "`ddq cold-start status` shows how recent each node's data is"


@dataclass(frozen=True, slots=True)
class Position:
    """How far the data of a waiting node reaches, and where the data came from.

    Attributes:
        shards: the sequence number and the store time, in ms, of the last call on each shard and
            on the table of topics. Both only grow along one history.
        empty: whether the node has no key at all.
        followed: the master that the node last replicated from, if it was a replica.
        master_since_ms: when the node became master, if it was a master. If neither this nor
            ``followed`` is set, the data folder does not say what the node was.
    """

    shards: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    empty: bool = False
    followed: str | None = None
    master_since_ms: int | None = None

    @property
    def calls_count(self) -> int:
        """Sum of the sequence numbers."""
        return sum(sequence for sequence, _ in self.shards.values())

    @property
    def last_write_ms(self) -> int:
        """Store time of the last call on any shard; 0 if there was none."""
        return max((time_ms for _, time_ms in self.shards.values()), default=0)

    def covers(self, other: Position) -> bool:
        """Return whether this node is at least as far as the other node on every shard."""
        if self.empty:
            return other.empty
        for name, (other_sequence, other_ms) in other.shards.items():
            sequence, time_ms = self.shards.get(name, (0, 0))
            if sequence < other_sequence or time_ms < other_ms:
                return False
        return True


class State(Enum):
    """The state of a node that reports no position."""

    RUNNING = "running"
    LOADING = "loading its data"
    UNREACHABLE = "unreachable"
    DENIED = "rejects the password"


Report: TypeAlias = Position | State


@dataclass(frozen=True, slots=True)
class Elect:
    """This node, given as ip:port, has every acknowledged write and may open its port."""

    node: str


def decide_cold_start(
    reports: Mapping[str, Report], *, master: str, min_replicas_count: int = 0
) -> Elect | Wait:
    """Return the node whose data restarts the store, or the reason why all nodes keep waiting.

    Args:
        reports: the report of every data node that a Sentinel knows, by ip:port.
        master: the node that a majority of the Sentinels names.
        min_replicas_count: the nodes' ``min-replicas-to-write``, a majority minus one.
    """
    if running := sorted(node for node, report in reports.items() if report is State.RUNNING):
        return Wait(f"the Sentinels can elect {', '.join(running)}")
    positions = {node: each for node, each in reports.items() if isinstance(each, Position)}
    if len(reports) == 1:
        return Wait("the Sentinels know no replica to compare the data with")
    if len(positions) < len(reports) and not _is_whole(reports, master, min_replicas_count):
        missing = ", ".join(
            f"{node} ({report.value})"
            for node, report in sorted(reports.items())
            if isinstance(report, State)
        )
        return Wait(f"no data node is running, and the newest data may be on {missing}")
    chosen = newest(positions, master=master)
    if chosen is None:
        return Wait("no data node is running, and their data has diverged")
    empty_count = sum(position.empty for position in positions.values())
    if chosen != master and empty_count > len(positions) // 2:
        return Wait("no data node is running, and a majority of them has lost its data")
    return Elect(chosen)


def _is_whole(reports: Mapping[str, Report], master: str, min_replicas_count: int) -> bool:
    """Return whether a full group has reported its data, so that the other nodes are leftovers.

    Sentinels remember a replaced node or a visiting replica until SENTINEL RESET.
    """
    with_data = [
        node for node, each in reports.items() if isinstance(each, Position) and not each.empty
    ]
    return (
        min_replicas_count > 0
        and len(with_data) > max(2 * min_replicas_count, len(reports) // 2)
        and master in with_data
        and all(
            isinstance(each, Position) or each is State.UNREACHABLE for each in reports.values()
        )
    )


def newest(positions: Mapping[str, Position], *, master: str) -> str | None:
    """Return the node that has every write that any of these nodes had acknowledged.

    The master wins a tie, because it needs no election. None means that the positions do not tell.
    """
    nodes = sorted(positions, key=lambda node: (node != master, node))
    named = positions.get(master, Position(empty=True))
    # A deposed master, and a replica that was cut off with it, can be ahead with writes that were
    # never acknowledged. So the history of the named master is ranked first.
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
        since_ms and any((each.master_since_ms or 0) > since_ms for each in rivals)
    ):
        # The folders contradict the Sentinels: the named node was not the last master.
        return furthest
    if since_ms and best.last_write_ms > since_ms:
        # A write after the promotion follows everything that earlier masters had acknowledged.
        return chosen
    if not any(rival.covers(best) for rival in rivals):
        return chosen
    # A rival is further on every shard. Without the time of the promotion, its surplus may hide
    # writes that the named master acknowledged.
    return furthest if since_ms or best.empty else None


def _shares_history(position: Position, named: Position, master: str) -> bool:
    if position.master_since_ms is not None or position.followed not in {master, None}:
        return False
    # A node that was told to follow the master may have stopped before it had synchronized.
    return position.covers(named) or named.covers(position)


def _furthest(nodes: Sequence[str], positions: Mapping[str, Position]) -> str | None:
    for node in nodes:
        if all(positions[node].covers(positions[other]) for other in nodes):
            return node
    return None
