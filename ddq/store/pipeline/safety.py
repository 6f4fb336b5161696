"""Stops confirmations at QUORUM and ALL while a data node can lose a confirmed write.

Each connection reads the settings of its own master: before its first write on a socket, and before
any later write once that reading is a few seconds old. The replicas are read in the background.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf

from ddq.errors import StoreUnreachable
from ddq.store.barrier import DataNodes
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.pipeline.log_replay import UNSEEN, replay_danger
from ddq.store.reply_errors import error_code
from ddq.store.topology import Node, Topology, info_fields
from ddq.store.topology.master import OPEN_TIMEOUT_S, is_from_replica
from ddq.store.topology.query_connection import QueryConnection
from ddq.store.unsafe_settings import (
    APPENDONLY,
    UNSAFE_SETTINGS,
    Danger,
    settings_of,
    shows_config,
    unsafe_in,
)

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0
UNSAFE_INTERVAL_S = 1.0
"""Between the readings of an unsafe node."""
DENIED_INTERVAL_S = 120.0
"""Between queries that a node may deny, and log: CONFIG on a managed store, and ACL DRYRUN."""

_READ = (("CONFIG", "GET", "masteruser", *(each.name for each in UNSAFE_SETTINGS)), ("INFO",))
_TRY_WAITAOF = ("WAITAOF", 0, 0, 1)
_FIRST_LOG = Danger(
    "its first append-only file is not complete", APPENDONLY.why,
    "wait for the rewrite that INFO persistence shows, or read the node's log if it fails",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of checking one node.

    Attributes:
        due_s: when to check again, in event loop time.
        wants_waitaof: whether the node syncs every write, yet WAIT would not show that all disks
            have it. A replica acknowledges writes while it is still writing its first log.
    """

    config: Mapping[str, str]
    dangers: tuple[Danger, ...]
    due_s: float
    wants_waitaof: bool = False


_UNREAD = Reading({}, (), -inf)


class Safety:
    """What a process knows about the safety of the data nodes."""

    def __init__(self, topology: Topology, nodes: DataNodes) -> None:
        self._topology = topology
        self._has_replicas = nodes.replicas_count > 0
        self._readings: dict[Node, Reading] = {}
        self._groups: dict[Node, frozenset[Node]] = {}
        """Each master with its replicas."""
        self._replay_checks: dict[Node, tuple[str, float]] = {}
        """For each node whose default user passed: its process, and when to ask again."""

    @property
    def has_dangers(self) -> bool:
        """Return whether any node was unsafe when it was last read."""
        return any(reading.dangers for reading in self._readings.values())

    def wrap(self, connection: Connection, master: Node) -> SafeConnection:
        """Return the connection to use for QUORUM and ALL."""
        return SafeConnection(connection, master, self)

    def rejection(self, master: Node, own: Reading | None = None) -> str:
        """Return why this master may confirm nothing, or an empty string.

        Args:
            own: a connection's reading of the master. Another socket may reach another server.
        """
        own = own or self._readings.get(master, _UNREAD)
        found = [(master, danger) for danger in own.dangers]
        for node, reading in self._readings.items():
            if reading.dangers and node != master and node in self._group_of(master):
                found += [(node, danger) for danger in reading.dangers]
        if not found:
            return ""
        return (
            "the store can lose writes, so nothing is confirmed at QUORUM or ALL until this is "
            "fixed: " + ". ".join(_described(*each) for each in found)
        )

    def _group_of(self, master: Node) -> frozenset[Node]:
        # A new master is still among the replicas of its predecessor.
        groups = (group for group in self._groups.values() if master in group)
        return self._groups.get(master) or next(groups, frozenset())

    async def read(
        self, node: Node, connection: Connection, timeout_s: float, *others: Command
    ) -> tuple[Reading, list[Reply]]:
        """Check a node. Return the result, and the replies to ``others`` of the same round trip.

        Raises:
            NotSentError, ReplyLostError: the node did not respond.
        """
        loop = asyncio.get_running_loop()
        config_reply, info_reply, *replies = await connection.send([*_READ, *others], timeout_s)
        if error_code(config_reply) == "BUSY":
            # It must not be mistaken for a disabled command.
            raise NotSentError(f"store node {node} is busy: {config_reply}")
        info = info_fields(info_reply)
        config, before = settings_of(config_reply, info), self._readings.get(node, _UNREAD)
        hazards = unsafe_in(config, has_replicas=self._has_replicas, kind=self._topology.kind)
        dangers = [each.danger(config) for each in hazards]
        if APPENDONLY not in hazards and _lacked_log(before) and _is_rewriting(info):
            dangers.append(_FIRST_LOG)
        dangers += await self._of_default_user(node, config, info, timeout_s)
        interval_s = CHECK_INTERVAL_S if shows_config(config) else DENIED_INTERVAL_S
        due_s = loop.time() + (UNSAFE_INTERVAL_S if dangers else interval_s)
        may_lack_log = self._has_replicas or _is_rewriting(info)
        wants_waitaof = may_lack_log and config.get("appendfsync") == "always"
        reading = Reading(config, tuple(dangers), due_s, wants_waitaof)
        self._record(node, reading)
        return reading, replies

    async def _of_default_user(
        self, node: Node, config: Mapping[str, str], info: Mapping[str, str], timeout_s: float
    ) -> list[Danger]:
        run_id, now_s = info.get("run_id", ""), asyncio.get_running_loop().time()
        checked_id, due_s = self._replay_checks.get(node, ("", -inf))
        if run_id == checked_id and now_s < due_s:
            return []
        danger = await replay_danger(self._topology, node, config, info, timeout_s)
        if danger and danger is not UNSEEN:
            return [danger]
        if not APPENDONLY.is_in(config):
            self._replay_checks[node] = run_id, now_s + DENIED_INTERVAL_S
        return []

    def _record(self, node: Node, reading: Reading) -> None:
        before = self._readings.get(node, _UNREAD).dangers
        self._readings[node] = reading
        for danger in reading.dangers:
            if danger not in before:
                log.error(
                    "the store can lose writes, so this process confirms none at QUORUM or ALL: "
                    "%(finding)s",
                    {"finding": _described(node, danger)},
                )
        if before and not reading.dangers:
            log.info("store node %(node)s no longer stops confirmations", {"node": node})

    async def watch_replicas(self) -> None:
        """Keep the readings of the replicas up to date, until cancelled."""
        loop = asyncio.get_running_loop()
        # The URL of a single server or an endpoint reaches no replica.
        while self._has_replicas and self._topology.kind != "single":
            await self.read_replicas()
            end_s = loop.time() + CHECK_INTERVAL_S
            while loop.time() < end_s:
                await asyncio.sleep(UNSAFE_INTERVAL_S)
                unsafe = [node for node, reading in self._readings.items() if reading.dangers]
                await asyncio.gather(*map(self._read_other, unsafe))

    async def read_replicas(self) -> None:
        """List the replicas, and check each one. Keep the last list where there is no new one."""
        topology, loop = self._topology, asyncio.get_running_loop()

        async def group_of(master: Node) -> frozenset[Node]:
            try:
                replicas = await topology.replicas(master, loop.time() + OPEN_TIMEOUT_S)
            except StoreUnreachable:
                return self._group_of(master)
            return frozenset([master, *(each.node for each in replicas)])

        with contextlib.suppress(StoreUnreachable):
            masters = await topology.masters(loop.time() + OPEN_TIMEOUT_S)
            groups = await asyncio.gather(*map(group_of, masters))
            self._groups = dict(zip(masters, groups, strict=True))
        nodes = frozenset(self._groups).union(*self._groups.values())
        self._readings = {node: each for node, each in self._readings.items() if node in nodes}
        await asyncio.gather(*map(self._read_other, sorted(nodes - self._groups.keys())))

    async def _read_other(self, node: Node) -> None:
        before = self._readings.get(node, _UNREAD)
        if not shows_config(before.config) and asyncio.get_running_loop().time() < before.due_s:
            return
        connection = QueryConnection(self._topology.look_at(node))
        try:
            await self.read(node, connection, OPEN_TIMEOUT_S)
        except (NotSentError, ReplyLostError):
            self._record(node, _UNREAD)  # An unreachable node stops nothing.
        finally:
            await connection.close()


class SafeConnection:
    """A Connection to a master that sends nothing while the store can lose a confirmed write."""

    def __init__(self, inner: Connection, master: Node, safety: Safety) -> None:
        self._inner, self._master, self._safety = inner, master, safety
        self._reading = _UNREAD
        self._has_waitaof = False

    async def open(self, timeout_s: float) -> bool:
        """Check the node if that is due. Return whether the barrier should use WAITAOF.

        Raises:
            StoreUnreachable: the node did not respond, or the store can lose a confirmed write.
        """
        if asyncio.get_running_loop().time() >= self._reading.due_s:
            trial = [_TRY_WAITAOF] if self._reading is _UNREAD else []
            self._reading = _UNREAD
            try:
                self._reading, replies = await self._safety.read(
                    self._master, self._inner, timeout_s, *trial
                )
            except (NotSentError, ReplyLostError) as error:
                raise StoreUnreachable(f"no connection to the store: {error}") from error
            if trial:
                self._has_waitaof = isinstance(replies[0], list)
        if rejection := self._safety.rejection(self._master, self._reading):
            raise StoreUnreachable(rejection)
        return self._has_waitaof and self._reading.wants_waitaof

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send. Call ``open`` before each batch."""
        if self._reading is _UNREAD:
            raise NotSentError(f"the connection to {self._master} was closed")
        try:
            replies = await self._inner.send(commands, timeout_s)
        except BaseException:
            self._reading = _UNREAD
            raise
        # MasterConnection closes its socket after such a reply.
        if any(isinstance(reply, Exception) and is_from_replica(reply) for reply in replies):
            self._reading = _UNREAD
        return replies

    async def close(self) -> None:
        """See Connection.close."""
        self._reading = _UNREAD
        await self._inner.close()


def _lacked_log(reading: Reading) -> bool:
    return bool(reading.dangers) and (
        APPENDONLY.is_in(reading.config) or _FIRST_LOG in reading.dangers
    )


def _is_rewriting(info: Mapping[str, str]) -> bool:
    """After `CONFIG SET appendonly yes`, a restart finds no write until a rewrite has finished."""
    return "1" in {info.get("aof_rewrite_in_progress"), info.get("aof_rewrite_scheduled")}


def _described(node: Node, danger: Danger) -> str:
    return f"{node}: {'; '.join(danger)}"
