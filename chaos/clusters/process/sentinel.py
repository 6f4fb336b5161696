"""Hosts with a data node and a Sentinel each."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import sys
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from chaos.clusters import (
    Ability,
    Cluster,
    ClusterError,
    NodeKind,
    NotAvailableError,
    StoreNode,
    shipped,
)
from chaos.clusters.process.nodes import BASE_CONFIG, DATA_PORT, SENTINEL_PORT, ProcessCluster
from chaos.clusters.process.terms import find_leader, have_joined
from chaos.clusters.process.watching import SYNC_POLL_S
from chaos.clusters.resp import Reply, ReplyError, as_info, as_list, as_pairs, as_text
from chaos.eventually import NotYetError

MASTER_NAME = "mymaster"
_FIRST_COORDINATED = 9
_HEALTHY_FLAGS = frozenset({"slave", "sentinel", "sentinel,master_down"})
"""A Sentinel keeps another one's last answer, that the master is down, until it asks again."""
_INFO_PERIOD_MS = 10_000
_RESETS_MAX_COUNT = 3
_STRAY_USER = "unconfigured-replica"
# An old master is demoted after four hellos, and what a node is comes from INFO.
FAST_PERIODS_MS = {"INFO-PERIOD": 500, "PUBLISH-PERIOD": 250}


class SentinelCluster(ProcessCluster):
    """A master with its replicas, watched by Sentinels.

    Args:
        data_nodes: how many there are by configuration; the first starts as master.
        sentinels: how many; one a host, beside the data node.
        down_after_ms: when a Sentinel takes a silent node for down.
        failover_timeout_ms: Sentinel's; one that dies while leading costs twice that.
        sentinel_periods_ms: Sentinel's own, as SENTINEL DEBUG takes them. How long a returning
            master may take writes follows from them (8 to 10 s), so a run that looks for what is
            lost leaves them alone; ``FAST_PERIODS_MS`` is for tests of other things.
        appendfsync: always, everysec or no. With everysec, a server keeps writes in memory during
            a slow sync, so SIGKILL can lose them. Use no in a test that needs them afterwards.
        options: further settings of each data node, by the node's name or ``*`` for all.
        store_lines: the configuration of each data node, instead of the harness's tuning.
        sentinel_settings: further settings for the master, by Sentinel's names, and ``quorum``.
        bootstrap: start the store as an operator does: the Sentinels know only the first node, and
            each data node goes through ``ddq node``. Otherwise the data nodes are bare servers.
        as_shipped: ``bootstrap``, with the flags that deploy/ gives to ``ddq node``.
        terms: with ``as_shipped``, wait for the first term, and then follow the term's leader.
        password: required by the data nodes.
        node_flags: further flags of ``ddq node``.
        mutation: arguments of Python that start ``ddq node`` with a seeded mutation.
        program: the command of another ``ddq``, such as the last release; empty for this one.
            A change of this attribute takes effect when a node restarts.
        unconfigured: one replica more than configured, attached to the first master.
        folder, server, clocks, disk_bytes, power: see ProcessCluster.

    Attributes:
        uses_node: whether a data node restarts through ``ddq node``. Set it on a stopped store of
            bare servers to migrate that store.
    """

    def __init__(
        self,
        *,
        data_nodes: int = 3,
        sentinels: int = 3,
        down_after_ms: int = 1_000,
        failover_timeout_ms: int = 10_000,
        sentinel_periods_ms: Mapping[str, int] | None = None,
        appendfsync: str = "always",
        options: Mapping[str, Mapping[str, str]] | None = None,
        store_lines: Sequence[str] | None = None,
        sentinel_settings: Mapping[str, int] | None = None,
        bootstrap: bool = False,
        as_shipped: bool = False,
        terms: bool = False,
        password: str | None = None,
        node_flags: Sequence[str] = (),
        mutation: Sequence[str] = (),
        program: Sequence[str] = (),
        unconfigured: bool = False,
        folder: Path | None = None,
        server: Path | None = None,
        clocks: bool = False,
        disk_bytes: int | None = None,
        power: bool = False,
    ) -> None:
        super().__init__(
            folder=folder, server=server, clocks=clocks, disk_bytes=disk_bytes, power=power
        )
        self.down_after_ms = down_after_ms
        self._store_lines = store_lines
        self._sentinel_settings = dict(sentinel_settings or {})
        self.failover_timeout_ms = self._sentinel_settings.get(
            "failover-timeout", failover_timeout_ms
        )
        self._sentinel_periods_ms = sentinel_periods_ms or {}
        self._bootstrap = bootstrap or as_shipped
        self._as_shipped = as_shipped
        self._node_flags = node_flags
        self.uses_node = self._bootstrap
        self.has_terms = terms
        self.password = password
        self._mutation = mutation
        self.program = program
        self._appendfsync = appendfsync
        self._options = options or {}
        self.data = [self._data_node(n) for n in range(1, data_nodes + 1)]
        self.sentinels = [self._sentinel_node(n) for n in range(1, sentinels + 1)]
        self.unconfigured = [self._data_node(data_nodes + 1)] if unconfigured else []

    def _data_node(self, n: int) -> StoreNode:
        return StoreNode(f"d{n}", NodeKind.DATA, f"h{n}", self.net.ip(10 + n), DATA_PORT)

    def _sentinel_node(self, n: int) -> StoreNode:
        return StoreNode(f"s{n}", NodeKind.SENTINEL, f"h{n}", self.net.ip(20 + n), SENTINEL_PORT)

    @property
    def nodes(self) -> Sequence[StoreNode]:
        return [*self.data, *self.unconfigured, *self.sentinels]

    def group(self, node: StoreNode) -> Sequence[StoreNode]:  # noqa: ARG002
        """All of them: there is one master."""
        return self.data

    @property
    def unavailable(self) -> Mapping[Ability, str]:
        """Return each missing ability, with the reason and the remedy."""
        return {**super().unavailable, **self._topology_lacks}

    @property
    def _topology_lacks(self) -> Mapping[Ability, str]:
        return {} if self.uses_node else {Ability.GUARD: "its data nodes run without ddq node"}

    @property
    def quorum(self) -> int:
        """How many Sentinels make a majority."""
        return len(self.sentinels) // 2 + 1

    @property
    def store_url(self) -> str:
        hosts = ",".join(sentinel.address for sentinel in self.sentinels)
        login = f":{self.password}@" if self.password else ""
        return f"sentinel://{login}{hosts}/{MASTER_NAME}"

    @property
    def data_nodes(self) -> str:
        return ",".join(node.address for node in self.data)

    async def _start(self) -> None:
        """The data nodes, and the Sentinels once the replicas are in sync."""
        first, *others = [*self.data, *self.unconfigured]
        if self._bootstrap:
            await self._start_by_bootstrap(first, others)
        else:
            await self._start_in_place(first, others)
        await self.until_sentinels_agree()

    async def command(self, node: StoreNode, *words: str, timeout_s: float = 2.0) -> Reply:
        """Send one command, and retry if a term change closes the connection."""
        for _ in range(_RESETS_MAX_COUNT if self.has_terms and node in self.data else 0):
            with contextlib.suppress(ConnectionResetError):
                return await super().command(node, *words, timeout_s=timeout_s)
        return await super().command(node, *words, timeout_s=timeout_s)

    async def _start_in_place(self, first: StoreNode, others: Sequence[StoreNode]) -> None:
        self.write_config(first, self._data_config(first))
        await self.launch(first)
        # A replica that finds no master tries again only after a second.
        await self.until(lambda: self.answers(first), 20.0, f"{first.name} does not answer")
        for node in others:
            lines = [*self._data_config(node), f"replicaof {first.ip} {first.port}"]
            self.write_config(node, lines)
            await self.launch(node)
        await self.until(lambda: self.in_sync(first, others), 20.0, "the replicas are not in sync")
        for sentinel in self.sentinels:
            self.write_config(sentinel, self._sentinel_config(sentinel, first, others))
            await self.launch(sentinel)
        await self._set_periods()

    async def _start_by_bootstrap(self, first: StoreNode, others: Sequence[StoreNode]) -> None:
        for sentinel in self.sentinels:
            self.renew_sentinel_file(sentinel)
            await self.launch(sentinel)
        await self._set_periods()
        for node in (first, *others):
            self.write_config(node, self._data_config(node))
            await self.restart(node)
        await self.until(lambda: self.answers(first), 60.0, f"{first.name} does not answer")
        await self.until(lambda: self.in_sync(first, others), 60.0, "the replicas are not in sync")
        if self.has_terms:
            await self.wait_until_in_sync(60.0)
        async with contextlib.AsyncExitStack() as stack:
            for sentinel in self.sentinels:
                await stack.enter_async_context(self.quick_discovery(sentinel))
            await self.until_sentinels_agree()

    def renew_sentinel_file(self, sentinel: StoreNode) -> None:
        """Give a stopped Sentinel the file of a new deployment, which knows only the first node."""
        self.write_config(sentinel, self._sentinel_config(sentinel, self.data[0], None))

    def entrypoint(self, node: StoreNode) -> Sequence[str] | None:
        """``ddq node`` for a data node, unless the store has bare servers."""
        if node.kind is not NodeKind.DATA or not self.uses_node:
            return None
        is_first = node == self._data_node(1)
        options = {"bootstrap": "true"} if self._bootstrap and is_first else {}
        if self._as_shipped:
            options = shipped.node_options(first=is_first)
        options |= {
            "peers": self.data_nodes,
            "data": str(self.config(node).parent),
            "config": str(self.template(node)),
            "server": str(self.server),
            "announce": node.address,
            "sentinels": ",".join(sentinel.address for sentinel in self.sentinels),
            "master-name": MASTER_NAME,
        }
        flags = [
            f"--{name}" if value == "true" else f"--{name}={value}"
            for name, value in options.items()
            if not name.endswith("password")
        ]
        return [*self._program(), "node", *self._node_flags, *flags]

    def _program(self) -> list[str]:
        """Return the command in front of ddq's arguments."""
        if self._mutation:
            return [sys.executable, *self._mutation]
        return [*self.program] or [str(Path(sys.executable).parent / "ddq")]

    def _data_config(self, node: StoreNode) -> list[str]:
        login = dict.fromkeys(("requirepass", "masterauth"), self.password) if self.password else {}
        if self._store_lines is not None:
            added = {**login, "protected-mode": "no", "enable-debug-command": "yes"}
            return [*self._store_lines, *(f"{name} {value}" for name, value in added.items())]
        settings = {
            **BASE_CONFIG,
            **login,
            "appendfsync": self._appendfsync,
            # A majority less one: as many as the master needs beside itself.
            "min-replicas-to-write": str(len(self.data) // 2),
            **self._options.get("*", {}),
            **self._options.get(node.name, {}),
        }
        return [f"{name} {value}" for name, value in settings.items()]

    def _sentinel_config(
        self, own: StoreNode, master: StoreNode, replicas: Sequence[StoreNode] | None
    ) -> list[str]:
        """With all others in it if the replicas are given: hellos and INFO take ten seconds."""
        name = MASTER_NAME
        settings = {
            **self._sentinel_settings,
            "down-after-milliseconds": self.down_after_ms,
            "failover-timeout": self.failover_timeout_ms,
        }
        quorum = settings.pop("quorum", self.quorum)
        known = [
            *(f"sentinel known-replica {name} {node.ip} {node.port}" for node in replicas or ()),
            *(
                f"sentinel known-sentinel {name} {node.ip} {node.port} {_sentinel_id(node)}"
                for node in self.sentinels
                if node != own
            ),
        ]
        return [
            "protected-mode no",
            "daemonize no",
            "sentinel resolve-hostnames no",
            f"sentinel myid {_sentinel_id(own)}",
            f"sentinel monitor {name} {master.ip} {master.port} {quorum}",
            *(f"sentinel {setting} {name} {value}" for setting, value in settings.items()),
            *([f"sentinel auth-pass {name} {self.password}"] if self.password else ()),
            *(known if replicas is not None else ()),
        ]

    async def set_down_after(self, down_after_ms: int) -> None:
        """Changes when the Sentinels take a silent node for down."""
        words = ("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", str(down_after_ms))
        for sentinel in self.sentinels:
            await self.command(sentinel, *words)
        self.down_after_ms = down_after_ms

    async def attach_unconfigured(self) -> StoreNode:
        """Starts one more replica of the present master; returns when it is in sync."""
        master = await self.master()
        node = self._data_node(len(self.data) + len(self.unconfigured) + 1)
        lines = [*self._data_config(node), f"replicaof {master.ip} {master.port}"]
        if self.has_terms:
            # With terms, the default user may not replicate.
            lines += [f"masteruser {_STRAY_USER}", "masterauth any"]
            rules = ("on", "nopass", "+psync", "+replconf", "+ping")
            await self.command(master, "ACL", "SETUSER", _STRAY_USER, *rules)
        self.unconfigured.append(node)
        self.write_config(node, lines)
        await self.launch(node)

        async def follows() -> bool:
            return (await self.replication(node)).get("master_link_status") == "up"

        # Not until all are in sync: if another fault replaces the master meanwhile, no Sentinel
        # knows of this node, and it stays with the old one.
        try:
            await self.until(follows, 30.0, f"{node.name} does not follow {master.name}")
        except BaseException:
            await self.detach_unconfigured(node)
            raise
        return node

    async def detach_unconfigured(self, node: StoreNode) -> None:
        """Ends it; the Sentinels still remember it as a replica that is down."""
        await self.kill(node)
        self.unconfigured.remove(node)

    def exchange_host(self, host: str, master: StoreNode) -> dict[StoreNode, StoreNode]:
        """Configure a host with new addresses instead of this one; start and stop nothing.

        Returns:
            The successor of each of the old host's nodes, the Sentinel first.
        """
        # The number after the data nodes belongs to an unconfigured replica.
        n = len(self.data) + 2
        while self.alive(self._data_node(n)) or self._data_node(n) in self.nodes:
            n += 1
        sentinel, data = self._sentinel_node(n), self._data_node(n)
        successors = {}
        for nodes, new in ((self.sentinels, sentinel), (self.data, data)):
            at = [node.host for node in nodes].index(host)
            successors[nodes[at]], nodes[at] = new, new
        self.write_config(sentinel, self._sentinel_config(sentinel, master, None))
        follows = [] if self.uses_node else [f"replicaof {master.ip} {master.port}"]
        self.write_config(data, [*self._data_config(data), *follows])
        return successors

    async def known_by(self, sentinel: StoreNode) -> set[str]:
        """Return the address of every node that a Sentinel knows, its own included."""
        entries = [await self.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME)]
        for kind in ("REPLICAS", "SENTINELS"):
            entries += as_list(await self.command(sentinel, "SENTINEL", kind, MASTER_NAME))
        return {sentinel.address, *(f"{e['ip']}:{e['port']}" for e in map(as_pairs, entries))}

    @contextlib.asynccontextmanager
    async def quick_discovery(self, sentinel: StoreNode) -> AsyncIterator[None]:
        """Make a Sentinel look for replicas twice a second instead of every 10 s."""
        words = ("SENTINEL", "DEBUG", "INFO-PERIOD")
        usual_ms = self._sentinel_periods_ms.get("INFO-PERIOD", _INFO_PERIOD_MS)
        await self.command(sentinel, *words, str(FAST_PERIODS_MS["INFO-PERIOD"]))
        try:
            yield
        finally:
            await self.command(sentinel, *words, str(usual_ms))

    async def _set_periods(self) -> None:
        for sentinel in self.sentinels:
            await self.until(
                partial(self.answers, sentinel), 20.0, f"{sentinel.name} does not answer"
            )
        for name, period_ms in self._sentinel_periods_ms.items():
            for sentinel in self.sentinels:
                await self.command(sentinel, "SENTINEL", "DEBUG", name, str(period_ms))

    async def until_sentinels_agree(self, timeout_s: float = 20.0) -> None:
        """Waits until each one sees all others, healthy."""
        await self.until(self._sentinels_agree, timeout_s, "the Sentinels do not know each other")

    async def _sentinels_agree(self) -> bool:
        """Whether each one sees the master, every replica and every other Sentinel, all healthy."""
        replicas = len(self.data) + len(self.unconfigured) - 1
        for sentinel in self.sentinels:
            if not await self.answers(sentinel):
                raise NotYetError(f"{sentinel.name} does not answer")
            master = as_pairs(await self.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME))
            seen = [
                as_pairs(entry)
                for kind in ("REPLICAS", "SENTINELS")
                for entry in as_list(await self.command(sentinel, "SENTINEL", kind, MASTER_NAME))
            ]
            healthy = (
                master["flags"] == "master"
                and int(master["num-slaves"]) == replicas
                and int(master["num-other-sentinels"]) == len(self.sentinels) - 1
                and all(entry["flags"] in _HEALTHY_FLAGS for entry in seen)
                and all(entry.get("master-link-status", "ok") == "ok" for entry in seen)
            )
            if not healthy:
                states = (
                    f"{each['ip']} {each['flags']} {each.get('master-link-status', '')}".strip()
                    for each in (master, *seen)
                )
                raise NotYetError(f"{sentinel.name} sees {'; '.join(states)}")
        return True

    async def named_by(self, sentinel: StoreNode) -> StoreNode:
        """The master that one Sentinel names.

        Raises:
            OSError, ReplyError: it does not answer.
            ClusterError: it names a node of another cluster.
        """
        words = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
        ip, port = map(as_text, as_list(await self.command(sentinel, *words, timeout_s=0.5)))
        for node in (*self.data, *self.unconfigured):
            if node.address == f"{ip}:{port}":
                return node
        raise ClusterError(
            f"{sentinel.name} names {ip}:{port} as master, who is not of this cluster"
        )

    async def master(self) -> StoreNode:
        """The master that a majority of the Sentinels names; ClusterError if there is none."""
        named: Counter[StoreNode] = Counter()
        answers = await asyncio.gather(*map(self.named_by, self.sentinels), return_exceptions=True)
        for answer in answers:
            if isinstance(answer, StoreNode):
                named[answer] += 1
            elif not isinstance(answer, OSError | ReplyError):
                raise answer
        for node, votes in named.items():
            if votes >= self.quorum:
                return node
        raise ClusterError(f"no majority of the Sentinels names a master: {dict(named)}")

    async def serving_master(self) -> StoreNode:
        """Return the term's leader, or without terms the named master; ClusterError if none."""
        return await (find_leader(self, self.data) if self.has_terms else self.master())

    async def wait_for_master(
        self, other_than: StoreNode | None = None, timeout_s: float = 30.0
    ) -> StoreNode:
        """Wait for a serving master, other than the given node, that reports that role."""
        return await self.until_master(
            self.serving_master, other_than, timeout_s, "there is no master"
        )

    async def wait_until_in_sync(self, timeout_s: float = 30.0, *, in_term: bool = True) -> None:
        """Wait until every data node is there, and every replica is at its master's offset.

        Args:
            in_term: on a store with terms, also wait until every node has joined the term.
        """

        async def they_are() -> bool:
            try:
                master = await self.master()
            except ClusterError as error:
                raise NotYetError(str(error)) from None
            if self.has_terms and in_term:
                await have_joined(self, self.data)
            all_data = [*self.data, *self.unconfigured]
            return await self.in_sync(master, [node for node in all_data if node != master])

        await self.until(they_are, timeout_s, "the replicas are not in sync", SYNC_POLL_S)

    async def can_coordinate(self) -> bool:
        """Return whether this version of the store has coordinated failovers."""
        info = as_info(await self.command(await self.wait_for_master(), "INFO", "server"))
        return int(info.get("valkey_version", "0").partition(".")[0]) >= _FIRST_COORDINATED

    @property
    def failover_wait_s(self) -> float:
        """Return the timeout of each step of a requested failover."""
        return self.failover_timeout_ms / 1_000 * 2

    async def failover(self, *, coordinated: bool = True) -> StoreNode:
        """SENTINEL FAILOVER, with COORDINATED or without; returns the new master."""
        if coordinated and not await self.can_coordinate():
            raise NotAvailableError("this store has no coordinated failover; it came with Valkey 9")
        old = await self.master()
        words = ["SENTINEL", "FAILOVER", MASTER_NAME, *(["COORDINATED"] if coordinated else [])]
        timeout_s = self.failover_wait_s

        async def accepted() -> bool:
            for sentinel in self.sentinels:
                # One whose clock jumped says yes, and then does nothing for 30 s.
                info = as_info(await self.command(sentinel, "INFO", "sentinel"))
                if info["sentinel_tilt"] == "0":
                    # Refused while the last one lasts: its master is there before its end.
                    return await self.command(sentinel, *words) == "OK"
            return False

        await self.until(accepted, timeout_s, "no Sentinel accepts a failover")
        return await self.wait_for_master(old, timeout_s)


def has_terms(cluster: Cluster) -> bool:
    """Return whether a store of any topology uses terms."""
    return isinstance(cluster, SentinelCluster) and cluster.has_terms


async def serving_master(cluster: Cluster) -> StoreNode:
    """Return the node that may confirm writes, in any topology; ClusterError if there is none."""
    if isinstance(cluster, SentinelCluster):
        return await cluster.serving_master()
    return await cluster.master()


def _sentinel_id(node: StoreNode) -> str:
    return hashlib.sha1(node.address.encode(), usedforsecurity=False).hexdigest()
