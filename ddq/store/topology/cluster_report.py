"""Queries one node for its view of the Cluster: the slots, their masters and the epochs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import redis.exceptions

from ddq.store.connection import Connection, NotSentError, ReplyLostError
from ddq.store.topology.base import info_fields
from ddq.store.topology.node import Node
from ddq.store.topology.refresh import ANSWER_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class Range:
    """The slots from ``first`` to ``last``, their master and its replicas."""

    first: int
    last: int
    master: Node
    replicas: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class ClusterReport:
    """One node's view of the Cluster.

    Attributes:
        ok: whether the node considers the Cluster healthy. A node in a minority partition does not.
        epoch: the newest epoch (configuration version) that the node knows.
        ranges: the slot ranges that have a master.
        mastery_epochs: maps each master to the epoch of the failover or migration that gave it its
            slots.
        known_count: the number of nodes that it knows, including those that are down.
        known_replicas: each master's replicas, including those that are down.
    """

    ok: bool
    epoch: int
    ranges: tuple[Range, ...]
    mastery_epochs: dict[Node, int]
    known_count: int = 0
    known_replicas: dict[Node, frozenset[Node]] = field(default_factory=dict)

    @property
    def slots_count(self) -> int:
        """Return the number of slots that have a master."""
        return sum(found.last - found.first + 1 for found in self.ranges)

    @property
    def nodes(self) -> frozenset[Node]:
        """Return all masters and replicas in the report."""
        return frozenset(node for found in self.ranges for node in (found.master, *found.replicas))

    def __str__(self) -> str:
        state = "ok" if self.ok else "fail"
        return f"cluster_state {state}, {self.slots_count} slots served, epoch {self.epoch}"


class _NoReportError(Exception):
    """The node did not respond, or its response is unusable."""


async def ask_node(connection: Connection, asked: Node) -> ClusterReport:
    """Query one node for its view of the Cluster.

    Raises:
        Exception: the node does not respond, or is not part of a Cluster.
    """
    try:
        replies = await connection.send(
            [("CLUSTER", "SLOTS"), ("CLUSTER", "INFO"), ("CLUSTER", "NODES")], ANSWER_TIMEOUT_S
        )
    except (NotSentError, ReplyLostError) as error:
        raise _NoReportError(str(error)) from error
    for reply in replies:
        if isinstance(reply, redis.exceptions.RedisError):
            raise _NoReportError(str(reply)) from reply
    slots, info, nodes = replies
    try:
        fields = info_fields(info)
        # The fields: id, address, flags, master, ping, pong, config-epoch, link, slots.
        lines = [line.split(" ") for line in nodes.decode().splitlines()]
        epochs = {words[0]: int(words[6]) for words in lines}
        masters = {
            address: ids[2].decode() for _, _, ids, *_ in slots if (address := _address(ids, asked))
        }
        return ClusterReport(
            ok=fields["cluster_state"] == "ok",
            epoch=int(fields["cluster_current_epoch"]),
            ranges=tuple(_ranges(slots, asked)),
            mastery_epochs={node: epochs[name] for node, name in masters.items()},
            known_count=len(epochs),
            known_replicas={node: _replicas_of(name, lines) for node, name in masters.items()},
        )
    except (KeyError, ValueError, IndexError, TypeError, AttributeError) as error:
        raise _NoReportError(f"its answer cannot be read: {error!r}") from error


Link = tuple[bytes, int]
"""An inbound link from another Cluster node: that node's id, and the creation time in ms."""


async def ask_links(connection: Connection) -> frozenset[Link]:
    """Return a node's inbound links from other Cluster nodes; empty if the query fails."""
    try:
        (reply,) = await connection.send([("CLUSTER", "LINKS")], ANSWER_TIMEOUT_S)
        links = [dict(zip(link[::2], link[1::2], strict=True)) for link in reply]
        return frozenset(
            (link[b"node"], link[b"create-time"]) for link in links if link[b"direction"] == b"from"
        )
    except (NotSentError, ReplyLostError, KeyError, ValueError, TypeError):
        # TypeError also covers an error reply, for example if the ACL forbids the command.
        return frozenset()


def importing_slots(nodes: str) -> list[int]:
    """Return the slots that are being moved to a node, given its reply to CLUSTER NODES.

    Raises:
        ValueError: the reply cannot be parsed.
    """
    (own,) = (line for line in nodes.splitlines() if "myself" in line.split(" ")[2])
    # "[slot-<-source]" marks a slot being imported, "[slot->-target]" a slot being exported.
    return [int(word[1:].split("-", 1)[0]) for word in own.split(" ") if "-<-" in word]


def _ranges(slots: Sequence[Any], asked: Node) -> Iterator[Range]:
    for first, last, master, *replicas in slots:
        address = _address(master, asked)
        if address is not None:
            others = (_address(replica, asked) for replica in replicas)
            yield Range(first, last, address, tuple(node for node in others if node))


def _address(entry: Sequence[Any], asked: Node) -> Node | None:
    """Parse a node entry of CLUSTER SLOTS; return None if the node has no address yet.

    An empty host means the host that was queried. "?" means that the node should announce a host
    name but has none configured, so its IP address is used if the entry has it.
    """
    host = (entry[0] or b"").decode()
    if host == "?":
        details = [value.decode() for value in entry[3]] if len(entry) > 3 else []
        host = dict(zip(details[::2], details[1::2], strict=True)).get("ip", "?")
    return None if host == "?" else Node(host or asked.host, int(entry[1]))


def _replicas_of(master_id: str, lines: Sequence[Sequence[str]]) -> frozenset[Node]:
    """Return a master's replicas, given the split lines of CLUSTER NODES.

    A master that has failed and was replaced is listed without slots, and without its shard. So it
    is included for every master.
    """
    addresses = (
        address.partition("@")[0].rpartition(":")
        for _, address, flags, master, _, _, _, _, *slots in lines
        if master == master_id or (not slots and {"master", "fail"} <= {*flags.split(",")})
    )
    return frozenset(Node(host, int(port)) for host, _, port in addresses if host)
