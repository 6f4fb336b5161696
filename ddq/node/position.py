"""Describes how recent the data of a node without terms is. Uses no I/O and no clock.

A *position* is the counters of every shard, plus the list of starts. A *start* records that the
store was started from one node's data, for example after all nodes were down. The writes that
follow a start form its *history*. Counters are only comparable within one history.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import Enum
from typing import Any, TypeAlias


@dataclass(frozen=True, slots=True)
class Reach:
    """A position reduced to its history, its total of calls and the time of its last write.

    Attributes:
        history: the id of the last start that was followed by a write; empty if there is none.
    """

    history: str
    calls_count: int
    last_write_ms: int

    def includes(self, other: Reach) -> bool:
        """Return whether ``other`` has the same history and is not ahead of this data."""
        return (
            self.history == other.history
            and self.calls_count >= other.calls_count
            and self.last_write_ms >= other.last_write_ms
        )


@dataclass(frozen=True, slots=True)
class Start:
    """Records that the store was started from one node's data. It is replicated with that data.

    The record is needed because sequence numbers cannot tell two histories apart. A master that
    started from a stale disk soon has higher numbers than the nodes that have the writes it lacks.

    Attributes:
        id: a random id.
        at_ms: the store's time at the start.
        base: the data that the store started from.
        compared: the data of every node that was considered, including ``base`` unless it is empty.
        by_operator: whether an operator accepted the loss of the other nodes' writes.
    """

    id: str
    at_ms: int
    base: Reach
    compared: tuple[Reach, ...] = ()
    by_operator: bool = False

    def supersedes(self, position: Position) -> bool:
        """Return whether this start made the position's data obsolete."""
        reach = position.reach
        if any(each.includes(reach) for each in self.compared):
            return True
        return (
            self.by_operator and self.at_ms >= reach.last_write_ms and self not in position.starts
        )


@dataclass(frozen=True, slots=True)
class Position:
    """A waiting node's report: how recent its data is, its last role, and the peers it knows.

    Attributes:
        shards: the sequence number and the store time, in ms, of the last call on each shard and on
            the topic registry. Within one history, neither value ever decreases.
        empty: whether the node has no keys other than the list of starts and a term's stamp.
        followed: the master that the node last replicated from, if it was a replica.
        master_since_ms: when the node became master, if it was a master. If neither this nor
            ``followed`` is set, the data folder does not show the node's last role.
        starts: the starts that led to this data, oldest first.
        stamp, store: the term and count, and the store id, of a stamp from disabled or requested
            terms.
        peers: all data nodes, as the node's ``--peers`` lists them.
        bootstrap: whether the node has ``--bootstrap``.
    """

    shards: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    empty: bool = False
    followed: str | None = None
    master_since_ms: int | None = None
    starts: tuple[Start, ...] = ()
    stamp: tuple[int, int] = (0, 0)
    store: str = ""
    peers: tuple[str, ...] = ()
    bootstrap: bool = False

    @property
    def calls_count(self) -> int:
        """Return the sum of all shards' sequence numbers."""
        return sum(sequence for sequence, _ in self.shards.values())

    @property
    def last_write_ms(self) -> int:
        """Return the store time of the last call on any shard; 0 if there was none."""
        return max((time_ms for _, time_ms in self.shards.values()), default=0)

    @property
    def written_starts(self) -> Sequence[Start]:
        """Return the starts before the last write. Later starts did not change the data."""
        starts, now = list(self.starts), (self.calls_count, self.last_write_ms)
        while starts and (starts[-1].base.calls_count, starts[-1].base.last_write_ms) == now:
            starts.pop()
        return starts

    @property
    def reach(self) -> Reach:
        """Return the summary of this position."""
        return Reach(last_id(self.written_starts), self.calls_count, self.last_write_ms)

    def covers(self, other: Position) -> bool:
        """Return whether this node is at least as up to date as ``other`` on every shard."""
        if self.empty:
            return other.empty
        for name, (other_sequence, other_ms) in other.shards.items():
            sequence, time_ms = self.shards.get(name, (0, 0))
            if sequence < other_sequence or time_ms < other_ms:
                return False
        return True

    def restarted(
        self, start_id: str, at_ms: int, compared: Iterable[Position], *, by_operator: bool
    ) -> tuple[Start, ...]:
        """Return the list of starts, extended by a new start from this node's data."""
        reaches = dict.fromkeys(each.reach for each in (self, *compared) if not each.empty)
        # Never date the start before the last write, even if the clock has been set back.
        at_ms = max([at_ms, *(reach.last_write_ms for reach in reaches)])
        start = Start(start_id, at_ms, self.reach, tuple(reaches), by_operator)
        return (*self.starts, start)


class State(Enum):
    """The state of a node that reports no position."""

    RUNNING = "running"
    LOADING = "loading its data"
    UNREACHABLE = "unreachable"
    DENIED = "rejects the password"


Report: TypeAlias = Position | State


def last_id(starts: Sequence[Start]) -> str:
    """Return the id of the latest start; empty if there is none."""
    return starts[-1].id if starts else ""


def encode_starts(starts: Iterable[Start]) -> str:
    """Return a list of starts as JSON, the form in which it is stored."""
    return json.dumps([asdict(start) for start in starts], separators=(",", ":"))


def decode_starts(documents: Iterable[Any]) -> tuple[Start, ...]:
    """Convert parsed JSON into a list of starts.

    Raises:
        KeyError, TypeError, ValueError: the JSON has the wrong structure.
    """
    return tuple(
        Start(
            id=str(each["id"]),
            at_ms=int(each["at_ms"]),
            base=_decode_reach(each["base"]),
            compared=tuple(map(_decode_reach, each["compared"])),
            by_operator=bool(each["by_operator"]),
        )
        for each in documents
    )


def _decode_reach(document: Any) -> Reach:
    return Reach(
        str(document["history"]), int(document["calls_count"]), int(document["last_write_ms"])
    )
