"""The interface of all topologies: finding the node that serves a key, and connecting to it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from redis.asyncio.connection import AbstractConnection

from ddq.store.connection import Connection, Reply
from ddq.store.reply_errors import error_code
from ddq.store.topology.info import info_fields as info_fields  # noqa: PLC0414 - re-exported
from ddq.store.topology.master import is_from_replica
from ddq.store.topology.node import Node

Listener = Callable[[Node, str], None]
"""A callback that receives a demoted node and the reason. It must neither block nor raise."""


@dataclass(frozen=True, slots=True)
class Redirect:
    """A Cluster's MOVED or ASK reply, which sends a command to another node.

    Attributes:
        node: the node to send the command to.
        asking: True for ASK, which applies to this command only. ASKING must then directly precede
            the command in the same send. False for MOVED: the slot has moved, and the topology has
            already updated its slot map.
    """

    node: Node
    asking: bool


@dataclass(frozen=True, slots=True)
class Replica:
    """A replica, as its master or a Sentinel reports it.

    Attributes:
        online: whether its link to the master is up.
        priority: its replica-priority, by which Sentinel picks a new master; None if unknown.
    """

    node: Node
    online: bool
    priority: int | None = None


@dataclass(frozen=True, slots=True)
class Peer:
    """A Sentinel, as reported by another Sentinel.

    Attributes:
        down: whether it has not responded for down-after-milliseconds.
    """

    node: Node
    run_id: str
    down: bool


@dataclass(frozen=True, slots=True)
class SentinelState:
    """One Sentinel's settings for monitoring the master, and the nodes that it sees.

    Attributes:
        sentinel: the Sentinel's address.
        down_after_ms: the Sentinel considers the master down after this long without a response.
        failover_timeout_ms: if a Sentinel dies while it leads a failover, the next failover waits
            twice this long.
        quorum: how many Sentinels must agree that the master is down.
        sentinels_count: how many Sentinels this Sentinel knows, including itself.
        config_epoch: the *epoch* (Sentinel's election number) of the failover that promoted the
            current master.
    """

    sentinel: Node
    down_after_ms: int
    failover_timeout_ms: int
    quorum: int
    sentinels_count: int
    config_epoch: int
    run_id: str
    master_name: str
    master: Node
    master_down: bool
    peers: tuple[Peer, ...]
    replicas_up: tuple[Node, ...]
    replicas_down: tuple[Node, ...]


class Topology(Protocol):
    """Knows the store's nodes, and which of them serves a key.

    Deadlines are in seconds of event loop time. A topology runs no scripts, and never retries a
    caller's command.
    """

    @property
    def kind(self) -> str:
        """Return "single", "sentinel" or "cluster"."""

    @property
    def username(self) -> str | None:
        """Return the user as which this process logs in to data nodes; None for the default."""

    async def node_of(self, key: str, deadline_s: float) -> Node:
        """Return the master that serves a key. Look it up first if it is unknown or suspect.

        Raises:
            StoreUnreachable: no master was found. The message lists the queried nodes and their
                responses.
        """

    def known_node(self, key: str) -> Node | None:
        """Return the cached master of a key without querying the store; None if it is unknown.

        The result may be stale. Use it to spread work over nodes, never to route a command.
        """

    async def masters(self, deadline_s: float) -> tuple[Node, ...]:
        """Return every master, in a stable order.

        Raises:
            StoreUnreachable: see ``node_of``.
        """

    async def replicas(self, master: Node, deadline_s: float) -> tuple[Replica, ...]:
        """Return the replicas of one master.

        Raises:
            StoreUnreachable: no node could list them.
        """

    def known_replicas(self, master: Node) -> frozenset[Node]:
        """Return the nodes that were last listed as a master's replicas, without a query.

        The result includes the nodes that are down. Use it only to name them in messages.
        """

    async def sentinel_settings(self, deadline_s: float) -> tuple[SentinelState, ...]:
        """Return the settings of each Sentinel that responds; empty for other kinds of store.

        Raises:
            StoreUnreachable: no Sentinel responds.
        """

    def connect(self, node: Node) -> Connection:
        """Return a new connection to a master, which opens at its first send.

        Each time it opens, it sends ROLE first, and raises NotSentError if the node is not a
        master.
        """

    def look_at(self, node: Node) -> Connection:
        """Return a connection to any node without checking its role, for reading settings."""

    def suspect(self, node: Node, error: BaseException | str) -> None:
        """Report a failure on a node, so that its role is checked again before its next use.

        Call it after READONLY, a lost connection, a timeout, or a WAIT with too few confirmations.
        The call is cheap, and harmless if the node is healthy.
        """

    def redirected(self, source: Node, reply: Reply) -> Redirect | None:
        """Return the redirect in a reply from ``source``; None if the reply is not a redirect."""

    def on_change(self, listener: Listener) -> None:
        """Register ``listener`` to be called with each node that is demoted.

        The listener must close its connections to that node. If the node were promoted again, an
        old connection could confirm writes that were lost in between.
        """

    async def subscriber(self, deadline_s: float) -> AbstractConnection:
        """Return an unopened connection for subscribing to hints (the scripts' pub/sub messages).

        Raises:
            StoreUnreachable: see ``node_of``.
        """

    async def watch_hints(self, on_loss: Callable[[], None]) -> None:
        """Wait until the connection from ``subscriber`` should be replaced by a new connection.

        Args:
            on_loss: called when hints may have been lost on their way from another node to the
                subscribed node.
        """

    async def run(self) -> None:
        """Watch the store for topology changes until cancelled."""

    async def close(self) -> None:
        """Close the topology's own connections. Callers close those from ``connect``."""


def is_lost_role(reply: Reply) -> bool:
    """Return whether an error reply suggests that the node no longer works as a master."""
    return error_code(reply) in {"CLUSTERDOWN", "NOREPLICAS"} or is_from_replica(reply)
