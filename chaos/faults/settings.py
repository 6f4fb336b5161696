"""Faults in the store's settings: replicas that differ or are unknown, and rejected writes."""

from __future__ import annotations

import contextlib
from typing import cast

from chaos.clusters import Role, StoreNode, Unconfigured
from chaos.clusters.resp import as_pairs
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.targets import nodes, one

_DEFAULT_PRIORITY = 100
_MIN_REPLICAS = "min-replicas-to-write"
_TOO_MANY = "99"


class PriorityFault:
    """Sentinel prefers one replica, whatever that one has received.

    Strength:
        priority: lower is preferred; 0 is never promoted, and still answers WAIT.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._cluster = context.cluster
        self._target = target
        self._priority = int(strength.get("priority", 1))
        self._node: StoreNode | None = None

    async def inject(self) -> Evidence:
        """CONFIG SET replica-priority."""
        self._node = one(await nodes(self._cluster, self._target), self._target)
        await self._set(self._node, self._priority)
        return {"node": self._node.name, "priority": self._priority}

    async def _set(self, node: StoreNode, priority: int) -> None:
        await self._cluster.command(node, "CONFIG", "SET", "replica-priority", str(priority))

    async def verify(self) -> Evidence:
        """It says so itself."""
        assert self._node is not None
        reply = await self._cluster.command(self._node, "CONFIG", "GET", "replica-priority")
        if as_pairs(reply).get("replica-priority") != str(self._priority):
            raise DidNotHappenError(f"{self._node.name} answers {reply!r}")
        return {}

    async def heal(self) -> None:
        """As all others."""
        node, self._node = self._node, None
        if node is not None:
            # One that is down comes back with the priority of its file.
            with contextlib.suppress(OSError):
                await self._set(node, _DEFAULT_PRIORITY)


class WritesRejectedFault:
    """The master rejects every write, as if its replicas were down, and no connection breaks.

    Without a reconnect or a failover, only ddq's own retries resume the work afterwards.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = context.cluster
        self._target = target
        self._changed: tuple[StoreNode, str] | None = None

    async def inject(self) -> Evidence:
        """Require more replicas than there are."""
        node = one(await nodes(self._cluster, self._target), self._target)
        self._changed = node, await self._required(node)
        await self._cluster.command(node, "CONFIG", "SET", _MIN_REPLICAS, _TOO_MANY)
        return {"node": node.name}

    async def verify(self) -> Evidence:
        """Check that the node still has the setting."""
        assert self._changed is not None
        if (found := await self._required(self._changed[0])) != _TOO_MANY:
            raise DidNotHappenError(f"{self._changed[0].name} has {_MIN_REPLICAS} {found}")
        return {}

    async def heal(self) -> None:
        """Restore the setting."""
        changed, self._changed = self._changed, None
        if changed is not None:
            await self._cluster.command(changed[0], "CONFIG", "SET", _MIN_REPLICAS, changed[1])

    async def _required(self, node: StoreNode) -> str:
        reply = await self._cluster.command(node, "CONFIG", "GET", _MIN_REPLICAS)
        return as_pairs(reply)[_MIN_REPLICAS]


class UnconfiguredReplicaFault:
    """A replica that is not a configured data node attaches itself, and answers WAIT too."""

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = context.cluster
        self._node: StoreNode | None = None

    @property
    def _unconfigured(self) -> Unconfigured:
        return cast("Unconfigured", self._cluster)

    async def inject(self) -> Evidence:
        """Starts it and waits until it is in sync."""
        self._node = await self._unconfigured.attach_unconfigured()
        return {"node": self._node.name}

    async def verify(self) -> Evidence:
        """It still follows a master, or the Sentinels have promoted it, which is the worst case."""
        assert self._node is not None
        role = await self._cluster.role(self._node)
        if role not in {Role.REPLICA, Role.MASTER}:
            raise DidNotHappenError(f"{self._node.name} does not answer")
        return {"role": role.value}

    async def heal(self) -> None:
        """Ends it."""
        if self._node is not None:
            await self._unconfigured.detach_unconfigured(self._node)
            self._node = None
