"""Disks that lose what they held, take no more, or take long."""

from __future__ import annotations

import contextlib
import time
from typing import cast

from chaos.clusters import Cluster, Disk, FullDisk, Kill, NodeKind, StoreNode
from chaos.clusters.resp import ReplyError, as_info
from chaos.eventually import eventually
from chaos.faults.model import (
    FAILOVER_TIMEOUT_S,
    DidNotHappenError,
    Evidence,
    FaultContext,
    Strength,
)
from chaos.faults.signals import KillFault
from chaos.faults.targets import NodeTarget, nodes, one

_POLL_S = 0.05
_SLOW_TIMEOUT_S = 10.0
# Rounds of the event loop in which nothing was written take no time, and count.
_FELT_SHARE = 0.1
_REWRITE_TIMEOUT_S = 120.0
_SPOILT_BYTES = 16_384
_REWRITE_DELAY_US = 100_000


async def _data_node(cluster: Cluster, target: str) -> StoreNode:
    """Return the target's data node; the target may be a host."""
    found = await nodes(cluster, target)
    return one([node for node in found if node.kind is NodeKind.DATA], target)


class ReturnFault:
    """A data node dies and is back at once, without its data or the end of it: a power loss.

    Strength:
        tail_bytes: how much of the append-only file is gone; 0 for the whole disk.
        guarded: whether it is started through ``ddq node``. If not, any mode may lose writes.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._cluster = context.cluster
        self._target = target
        self._tail_bytes = int(strength.get("tail_bytes", 0))
        self._guarded = bool(strength.get("guarded", True))
        self._node: StoreNode | None = None
        self._was_master = False
        self._gone_bytes = 0

    async def inject(self) -> Evidence:
        """Kill the node, damage its disk, and restart the node."""
        self._node = await _data_node(self._cluster, self._target)
        self._was_master = self._node == await self._cluster.master()
        disk, kill = cast("Disk", self._cluster), cast("Kill", self._cluster)
        await kill.kill(self._node)
        try:
            if self._tail_bytes:
                self._gone_bytes = await disk.truncate_log(self._node, self._tail_bytes)
            else:
                await disk.empty_disk(self._node)
        finally:
            await kill.restart(self._node, guarded=self._guarded)
        return {"node": self._node.name, "gone_bytes": self._gone_bytes}

    async def verify(self) -> Evidence:
        """Check that data was removed, and that a guarded master was replaced."""
        assert self._node is not None
        if self._tail_bytes and not self._gone_bytes:
            raise DidNotHappenError(f"{self._node.name} had nothing to lose")
        if not (self._was_master and self._guarded):
            return {}
        # A node that the Sentinels still name leads again once it has copied the data.
        new = await self._cluster.wait_for_master(None, FAILOVER_TIMEOUT_S)
        return {"old_master": self._node.name, "new_master": new.name}

    async def heal(self) -> None:
        """Do nothing: ``inject`` has restarted the node."""


class SpoiltLogFault:
    """A data node dies, and restarts with zeros in the middle of its append-only file.

    The server refuses to start from it, and the operator gives the node an empty disk.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = context.cluster
        self._target = target
        self._node: StoreNode | None = None

    @property
    def _kill(self) -> Kill:
        return cast("Kill", self._cluster)

    async def inject(self) -> Evidence:
        """Kill the node, damage its append-only file, and restart the node."""
        self._node = await _data_node(self._cluster, self._target)
        await self._kill.kill(self._node)
        spoilt_bytes = await cast("Disk", self._cluster).spoil_log(self._node, _SPOILT_BYTES)
        await self._kill.restart(self._node)
        return {"node": self._node.name, "spoilt_bytes": spoilt_bytes}

    async def verify(self) -> Evidence:
        """Check that the server exits when it reads the damaged file."""
        node = self._node
        assert node is not None
        try:
            await eventually(lambda: not self._kill.alive(node), FAILOVER_TIMEOUT_S)
        except TimeoutError:
            raise DidNotHappenError(
                f"{node.name} did not end over its append-only file within {FAILOVER_TIMEOUT_S:g} s"
            ) from None
        return {}

    async def heal(self) -> None:
        """Restart the node with an empty disk, so that it copies its master's data."""
        node, self._node = self._node, None
        if node is None:
            return
        await self._kill.kill(node)
        await cast("Disk", self._cluster).empty_disk(node)
        await self._kill.restart(node)


class KillInRewriteFault(KillFault):
    """A data node dies while it rewrites its append-only file."""

    async def inject(self) -> Evidence:
        """Start a slow rewrite, and kill the node before the rewrite ends."""
        cluster = self._context.cluster
        node = await _data_node(cluster, self._target)
        # The delay applies to each key. A restart resets the setting.
        await cluster.command(node, "CONFIG", "SET", "rdb-key-save-delay", str(_REWRITE_DELAY_US))
        await cluster.command(node, "BGREWRITEAOF")

        async def rewrites() -> bool:
            info = as_info(await cluster.command(node, "INFO", "persistence"))
            return info["aof_rewrite_in_progress"] == "1"

        try:
            await eventually(rewrites, _SLOW_TIMEOUT_S, poll_s=_POLL_S)
        except TimeoutError:
            await cluster.command(node, "CONFIG", "SET", "rdb-key-save-delay", "0")
            raise DidNotHappenError(f"{node.name} did not begin to rewrite its log") from None
        target = NodeTarget(cluster, node)
        self._targets = [target]
        await target.kill()
        return {"node": node.name}


async def rewrite_log(cluster: Cluster, node: StoreNode) -> None:
    """Has a node rewrite its append-only file, and waits until it has.

    Raises:
        OSError: the node does not answer.
        ReplyError: it refuses, as during another rewrite.
    """

    async def has_ended() -> bool:
        info = as_info(await cluster.command(node, "INFO", "persistence"))
        return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"

    # A storm with slow copies has set a delay, and sets it again by itself.
    await cluster.command(node, "CONFIG", "SET", "rdb-key-save-delay", "0")
    await cluster.command(node, "BGREWRITEAOF")
    problem = f"{node.name} did not finish the rewrite of its log"
    await eventually(has_ended, _REWRITE_TIMEOUT_S, problem, poll_s=_POLL_S)


class FullDiskFault:
    """A data node has no room for its append-only file: the server exits at its next write.

    Strength:
        failed_write: whether the fault begins only when the server has exited.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._needs_failed_write = bool(strength.get("failed_write", False))
        self._context = context
        self._target = target
        self._node: StoreNode | None = None

    @property
    def _disk(self) -> FullDisk:
        return cast("FullDisk", self._context.cluster)

    async def inject(self) -> Evidence:
        """Fill the node's disk."""
        self._node = await _data_node(self._context.cluster, self._target)
        await self._disk.fill_disk(self._node)
        if self._needs_failed_write:
            await self._wait_for_failed_write(self._node)
        return {"node": self._node.name}

    async def _wait_for_failed_write(self, node: StoreNode) -> None:
        def has_failed() -> bool:
            return not cast("Kill", self._context.cluster).alive(node)

        problem = f"no write of {node.name} failed on its full disk"
        await eventually(
            has_failed, _SLOW_TIMEOUT_S, problem, error=DidNotHappenError, poll_s=_POLL_S
        )

    async def verify(self) -> Evidence:
        """Check that the disk is still full."""
        assert self._node is not None
        free_bytes = await self._disk.free_disk_bytes(self._node)
        if free_bytes:
            raise DidNotHappenError(f"{self._node.name} has {free_bytes} bytes of room again")
        return {}

    async def heal(self) -> None:
        """Free the disk, then restart the node or rewrite its log, as an operator would."""
        node, self._node = self._node, None
        if node is None:
            return
        await self._disk.free_disk(node)
        kill = cast("Kill", self._context.cluster)

        # With appendfsync always, a server exits if a write fails. A node that continues can have
        # zeros in its file, and would not start from it: see TROUBLESHOOTING.md#after-a-full-disk.
        async def ended_or_repaired() -> bool:
            if kill.alive(node):
                await rewrite_log(self._context.cluster, node)
            return True

        await eventually(
            ended_or_repaired,
            _REWRITE_TIMEOUT_S,
            f"{node.name} neither exited nor rewrote its log after its disk was freed",
            poll_s=_POLL_S,
            ignoring=(OSError, ReplyError),
        )
        if not kill.alive(node):
            await kill.restart(node)


class SlowDiskFault:
    """Each write to a data node's append-only file takes long, and all clients wait meanwhile.

    Strength:
        sleep_ms: the delay of each write.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._cluster = context.cluster
        self._target = target
        self._sleep_ms = int(strength.get("sleep_ms", 100))
        self._node: StoreNode | None = None

    async def inject(self) -> Evidence:
        """DEBUG AOF-FLUSH-SLEEP."""
        self._node = await _data_node(self._cluster, self._target)
        await self._set(self._node, self._sleep_ms)
        return {"node": self._node.name, "sleep_ms": self._sleep_ms}

    async def _set(self, node: StoreNode, sleep_ms: int) -> None:
        await self._cluster.command(node, "DEBUG", "AOF-FLUSH-SLEEP", str(sleep_ms * 1_000))

    async def verify(self) -> Evidence:
        """Check that the node's event loop is slow, which requires writes to the node."""
        assert self._node is not None
        node, took_us = self._node, 0

        async def slow() -> bool:
            nonlocal took_us
            began_ns = time.monotonic_ns()
            info = as_info(await self._cluster.command(node, "INFO", "stats"))
            # Redis 7.0 does not report its event loop, so the reply's delay stands in.
            reply_us = (time.monotonic_ns() - began_ns) // 1_000
            if reply_us < self._sleep_ms * 1_000 // 2:
                reply_us = 0
            took_us = int(info.get("instantaneous_eventloop_duration_usec", reply_us))
            return took_us >= self._sleep_ms * 1_000 * _FELT_SHARE

        try:
            await eventually(slow, _SLOW_TIMEOUT_S, poll_s=_POLL_S)
        except TimeoutError:
            raise DidNotHappenError(
                f"a round of {node.name}'s event loop takes {took_us} us, as if its disk "
                "were as fast as ever"
            ) from None
        return {"eventloop_us": took_us}

    async def heal(self) -> None:
        """Remove the delay."""
        node, self._node = self._node, None
        if node is not None:
            # A node that is down restarts without the delay.
            with contextlib.suppress(OSError):
                await self._set(node, 0)
