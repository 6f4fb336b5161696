"""Topology of a store with one address: a server, a primary endpoint, or the embedded store.

Changing a DNS name or a Kubernetes Service affects only new connections. The old primary may keep
running as a master, so an open connection shows no sign of the change. Servers are told apart by
the run id in INFO.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from redis.asyncio.connection import AbstractConnection

from ddq.errors import StoreUnreachable
from ddq.store.connection import Command, Connection, NotSentError, RedisConnection, Reply
from ddq.store.topology.base import Listener, Redirect, Replica, SentinelState
from ddq.store.topology.info import info_fields
from ddq.store.topology.master import OPEN_TIMEOUT_S, MasterConnection, ask_role
from ddq.store.topology.node import Node

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0
"""How often to open a new connection to check which server the address points to."""
CHECK_GAP_S = 1.0
"""The minimum time between two checks. Failed requests trigger checks up to this rate."""
INFO_SERVER = ("INFO", "server")


@dataclass(frozen=True, slots=True)
class Destination:
    """The server that a new connection reached.

    Attributes:
        run_id: empty if the server does not report one.
        at_s: when the connection was opened, in the event loop's time.
    """

    run_id: str = ""
    at_s: float = float("-inf")

    def replaces(self, other: Destination) -> bool:
        """Return whether this connection was opened later and reached a different server."""
        known = bool(self.run_id and other.run_id)
        return known and self.run_id != other.run_id and self.at_s > other.at_s


class SingleTopology:
    """The Topology of a store with one address.

    Args:
        node: the store's address.
        make: creates an unopened connection to that address, with the driver's retries disabled.
    """

    kind = "single"

    def __init__(
        self, node: Node, make: Callable[[], AbstractConnection], username: str | None = None
    ) -> None:
        self.username = username
        self._node = node
        self._make = make
        self._was_replica = False
        self.replaced = asyncio.Event()
        """Set when the address points to a different master than before."""
        self.destination = Destination()
        """The master that the address pointed to at the last check."""
        self._suspected = asyncio.Event()

    async def node_of(self, key: str, deadline_s: float) -> Node:  # noqa: ARG002 - see Topology
        """See Topology.node_of."""
        return self._node

    def known_node(self, key: str) -> Node | None:  # noqa: ARG002 - see Topology
        """See Topology.known_node."""
        return self._node

    async def masters(self, deadline_s: float) -> tuple[Node, ...]:  # noqa: ARG002
        """See Topology.masters."""
        return (self._node,)

    async def replicas(self, master: Node, deadline_s: float) -> tuple[Replica, ...]:
        """See Topology.replicas."""
        connection = RedisConnection(self._make)
        try:
            timeout_s = deadline_s - asyncio.get_running_loop().time()
            role = await ask_role(connection, master, timeout_s)
        except NotSentError as error:
            # There is no other node to ask, so the whole store is unreachable.
            raise StoreUnreachable(str(error)) from error
        finally:
            await connection.close()
        return _replicas(role)

    async def sentinel_settings(
        self,
        deadline_s: float,  # noqa: ARG002
    ) -> tuple[SentinelState, ...]:
        """See Topology.sentinel_settings."""
        return ()

    def known_replicas(self, master: Node) -> frozenset[Node]:  # noqa: ARG002
        """See Topology.known_replicas. Nothing lists the replicas that are down."""
        return frozenset()

    def connect(self, node: Node) -> Connection:
        """See Topology.connect."""
        wire: Connection = RedisConnection(self._make)
        if self._can_move:
            wire = EndpointConnection(wire, self)
        return MasterConnection(wire, node, self._note_role)

    @property
    def _can_move(self) -> bool:
        """Return whether the address can be repointed: true for TCP, false for a Unix socket."""
        return bool(self._node.port)

    def _note_role(self, is_master: bool) -> None:
        if is_master and self._was_replica:
            self.replaced.set()
        self._was_replica = not is_master

    def look_at(self, node: Node) -> Connection:
        """See Topology.look_at. Only the URL's node is reachable, not its replicas."""
        if node == self._node:
            return RedisConnection(self._make)
        return UnreachableConnection(f"there is no URL for {node}")

    def suspect(self, node: Node, error: BaseException | str) -> None:  # noqa: ARG002
        """See Topology.suspect. Triggers a check whether the address points to another server."""
        self._suspected.set()

    def redirected(self, source: Node, reply: Reply) -> Redirect | None:  # noqa: ARG002
        """See Topology.redirected."""
        return None

    def on_change(self, listener: Listener) -> None:
        """See Topology.on_change; connections to a replaced server close themselves."""

    async def subscriber(self, deadline_s: float) -> AbstractConnection:  # noqa: ARG002
        """See Topology.subscriber."""
        self.replaced.clear()
        return self._make()

    async def watch_hints(self, on_loss: Callable[[], None]) -> None:  # noqa: ARG002
        """See Topology.watch_hints.

        A subscription stays open when its master is demoted, but then receives hints only while
        that node replicates from the new master. So it is replaced when the master changes.
        """
        await self.replaced.wait()

    async def run(self) -> None:
        """See Topology.run."""
        if not self._can_move:
            await asyncio.Event().wait()
        while True:
            self._suspected.clear()
            await self._check_destination()
            await asyncio.sleep(CHECK_GAP_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S - CHECK_GAP_S):
                    await self._suspected.wait()

    async def _check_destination(self) -> None:
        """Record the server that a new connection reaches, if that is a master."""
        connection = EndpointConnection(RedisConnection(self._make), self)
        try:
            await ask_role(connection, self._node, OPEN_TIMEOUT_S)
            found = connection.destination or Destination()
        except NotSentError as error:
            # Change nothing: open connections may still work, as on a master with too many clients.
            log.debug("cannot reach a master at the store's address: %(error)s", {"error": error})
            return
        finally:
            await connection.close()
        if found.replaces(self.destination):
            log.info(
                "the store's address %(node)s now points to a different or restarted server; "
                "reconnecting",
                {"node": self._node},
            )
            self.replaced.set()
        self.destination = found

    async def close(self) -> None:
        """See Topology.close."""


class EndpointConnection:
    """A Connection that closes itself once its address points to a different server."""

    def __init__(self, inner: Connection, topology: SingleTopology) -> None:
        self._inner = inner
        self._topology = topology
        self.destination: Destination | None = None
        """The server that this connection reached; None while the connection is closed."""

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send; the caller must call ``close`` after a failed send."""
        if self.destination is None:
            at_s = asyncio.get_running_loop().time()
            *replies, info = await self._inner.send([*commands, INFO_SERVER], timeout_s)
            self.destination = Destination(info_fields(info).get("run_id", ""), at_s)
            return replies
        if self._topology.destination.replaces(self.destination):
            # Raise an error instead of reconnecting silently. WAIT on a new connection would not
            # cover the unconfirmed writes of this connection.
            await self.close()
            self._topology.replaced.set()
            raise NotSentError("the store's address now points to a different server")
        return await self._inner.send(commands, timeout_s)

    async def close(self) -> None:
        """See Connection.close."""
        self.destination = None
        await self._inner.close()


class UnreachableConnection:
    """A Connection whose sends always fail, for a node that has no known URL."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:  # noqa: ARG002
        """See Connection.send."""
        raise NotSentError(self._reason)

    async def close(self) -> None:
        """See Connection.close."""


async def replicas_by_role(
    connection: Connection, master: Node, deadline_s: float
) -> tuple[Replica, ...]:
    """Return the replicas that a master lists in ROLE, and close the connection.

    Raises:
        StoreUnreachable: the node does not respond, or is not a master.
    """
    try:
        timeout_s = deadline_s - asyncio.get_running_loop().time()
        role = await ask_role(connection, master, timeout_s)
    except NotSentError as error:
        raise StoreUnreachable(
            f"cannot list the replicas of store node {master}: {error}"
        ) from error
    finally:
        await connection.close()
    return _replicas(role)


def _replicas(role: Sequence[Reply]) -> tuple[Replica, ...]:
    """Return the replicas in a master's reply to ROLE."""
    _, _, replicas = role
    # A replica that has reconnected can have two links.
    nodes = dict.fromkeys(Node(host.decode(), int(port)) for host, port, _offset in replicas)
    return tuple(Replica(node, online=True) for node in nodes)
