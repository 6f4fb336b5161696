"""A shutdown of the whole store, and a start in any order."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Sequence
from functools import partial

from chaos.clusters import NodeKind, StoreNode
from chaos.clusters.resp import ReplyError
from chaos.eventually import eventually
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Mode, Operated, Strength
from chaos.faults.operator.rolling import coordinate_failover
from chaos.faults.operator.runbook import STEP_TIMEOUT_S, OperatorTask, boot, discover, prepare
from chaos.faults.targets import on_host, replicas
from ddq.client import Durability, TopicSettings
from ddq.errors import DdqError

DISKS = (
    *["stale"] * 2,
    *(role + damage for role in ("", "master-", "current-") for damage in ("truncated", "empty")),
)
"""Intact disks are drawn twice as often, because only they allow an operator's election."""
_TAIL_BYTES = 100_000
_SHUTDOWN_TIMEOUT_S = 30.0
"""A master that shuts down waits up to 10 s for its replicas."""
_BOOT_TIMEOUT_S = 60.0
_RESUME_TIMEOUT_S = 45.0
_CONNECT_S = 0.5
"""The time that a Sentinel needs to connect to a node that has begun to listen."""
_ELECTION_OVER = re.compile(rb"-failover-abort-no-good|\+switch-master")
_WAITING = re.compile(rb"waiting|starting as a replica")
_ELECT = re.compile(r"`ddq\s+cold-start\s+elect\s+([\d.]+:\d+)`")


class ColdStartFault(OperatorTask):
    """Takes one replica down, then shuts the whole store down and boots its hosts in turn.

    The last host in the order stays down until the Sentinels have tried to elect a master without
    it, and until the fault is healed.

    Strength:
        order: ``master``, ``stale`` (the replica that was down) and ``current`` (every other
            replica), separated by commas, in the order in which their hosts boot.
        disk: ``stale``: every disk is intact; ``truncated``, ``empty``: the stale replica also
            loses the end of its log, or all data. With the prefix ``master-`` or ``current-``, the
            master or one current replica has that loss instead.
        stale_ms: how long the replica is down before the shutdown.
        gap_ms: the time between the first two boots.
        sentinels_last: the Sentinels of the first two hosts start after their data nodes.
            Otherwise their first election may come too early, and the next one comes 20 s later.
        elect: with intact disks, the operator elects the node that ``ddq cold-start status``
            names instead of waiting for the last host. QUORUM must then confirm a write.
        sentinel_files: ``lost``: every Sentinel starts with a new file, which names the first node
            as master. That node has ``--bootstrap``, so it is made the stale replica if possible.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        super().__init__(context, target, strength)
        self._disk = str(strength.get("disk", "stale"))
        self._forgets = strength.get("sentinel_files") == "lost"
        self._are_files_new = False
        self._late: list[StoreNode] = []
        self._log_sizes: dict[StoreNode, int] = {}

    async def inject(self) -> Evidence:
        """Stop everything, and boot all hosts but the last."""
        cluster = self._cluster
        master = await prepare(cluster)
        if self._forgets and master == cluster.data[0] and await cluster.can_coordinate():
            await coordinate_failover(cluster)
            master = await cluster.master()
        stale, *current = await replicas(cluster)
        roles = {"master": [master], "stale": [stale], "current": current}
        first, second, self._late = (
            [node for data in roles[role] for node in on_host(cluster, data.host)]
            for role in str(self._strength.get("order", "master,stale,current")).split(",")
        )
        await self._shut_down([stale])
        await asyncio.sleep(float(self._strength.get("stale_ms", 4_000)) / 1_000)
        # The Sentinels first, so that the shutdown causes no failover.
        await self._shut_down(cluster.sentinels)
        await self._shut_down([master, *current])
        role, _, damage = self._disk.rpartition("-")
        if damage == "truncated":
            await cluster.truncate_log(roles[role or "stale"][0], _TAIL_BYTES)
        elif damage == "empty":
            await cluster.empty_disk(roles[role or "stale"][0])
        for sentinel in cluster.sentinels if self._forgets else ():
            cluster.renew_sentinel_file(sentinel)
            self._are_files_new = True
        await self._boot_in_turn(first, second)
        with contextlib.suppress(TimeoutError):
            for node in {stale, *current} - set(self._late):
                await eventually(partial(self._listens, node), _BOOT_TIMEOUT_S)
        await asyncio.sleep(_CONNECT_S)
        self._mark_logs(cluster.sentinels)
        return {"master": master.name, "stale": stale.name, "late": [n.name for n in self._late]}

    async def verify(self) -> Evidence:
        """Wait for the result of an election, and check that the late host has stayed down."""
        cluster = self._cluster
        # A split vote has no result, and is repeated after twice the failover timeout.
        limit_s = (2 * cluster.failover_timeout_ms + 3 * cluster.down_after_ms) / 1_000
        if self._forgets:
            # Sentinels with new files know no replica, so they have no node to elect.
            limit_s = 2 * cluster.down_after_ms / 1_000
        with contextlib.suppress(TimeoutError):
            await eventually(
                lambda: any(self._has_logged(n, _ELECTION_OVER) for n in cluster.sentinels), limit_s
            )
        if early := [node.name for node in self._late if cluster.alive(node)]:
            raise DidNotHappenError(f"{', '.join(early)} started before its host was due to boot")
        return await self._elect() if self._strength.get("elect") and self._disk == "stale" else {}

    async def heal(self) -> None:
        """Boot the last host, and wait until Sentinels with new files know every node."""
        await super().heal()
        are_new, self._are_files_new = self._are_files_new, False
        if are_new:
            await self._cluster.wait_until_in_sync(STEP_TIMEOUT_S)
            await asyncio.gather(*(discover(self._cluster, s) for s in self._cluster.sentinels))

    async def _elect(self) -> Evidence:
        """Follow steps 2 and 3 of "Cold start" in docs/RUNBOOKS.md."""
        cluster, ddq = self._cluster, self._context.ddq
        # A missing Sentinel would need a new file from the operator before it returns.
        if ddq is None or self._forgets:
            return {}
        store = ["--sentinels", ",".join(each.address for each in cluster.sentinels)]
        store += ["--password", cluster.password] if cluster.password else []
        named = _ELECT.search(await ddq.run_command("cold-start", "status", *store))
        if named is None:
            return {}
        await ddq.run_command("cold-start", "elect", named[1], "--yes", *store)
        await cluster.wait_for_master(None, STEP_TIMEOUT_S)
        if self._context.mode is Mode.QUORUM:
            await _confirm_a_write(ddq)
        return {"elected": named[1]}

    async def _boot_in_turn(self, first: list[StoreNode], second: list[StoreNode]) -> None:
        cluster, early = self._cluster, [*first, *second]
        data = [node for node in early if node.kind is NodeKind.DATA]
        held_back = set(early) - set(data) if self._strength.get("sentinels_last") else set()
        self._mark_logs(data)
        await boot(cluster, (node for node in first if node not in held_back))
        await asyncio.sleep(float(self._strength.get("gap_ms", 0)) / 1_000)
        await boot(cluster, (node for node in second if node not in held_back))
        if held_back:
            with contextlib.suppress(TimeoutError):
                await eventually(
                    lambda: all(self._has_logged(node, _WAITING) for node in data), _BOOT_TIMEOUT_S
                )
            await boot(cluster, early)

    def _mark_logs(self, nodes: Sequence[StoreNode]) -> None:
        self._log_sizes |= {node: self._cluster.log(node).stat().st_size for node in nodes}

    def _has_logged(self, node: StoreNode, pattern: re.Pattern[bytes]) -> bool:
        """Return whether the node's log matches, after the place that ``_mark_logs`` noted."""
        return bool(pattern.search(self._cluster.log(node).read_bytes(), self._log_sizes[node]))

    async def _listens(self, node: StoreNode) -> bool:
        try:
            await self._cluster.command(node, "PING")
        except (OSError, ReplyError) as error:
            # A node that waits for the others accepts the connection, and closes it.
            return isinstance(error, ConnectionResetError)
        return True

    async def _shut_down(self, stopping: Sequence[StoreNode]) -> None:
        """Stop nodes cleanly, so that their disks hold all that they have received."""
        problem = f"not all of {', '.join(node.name for node in stopping)} shut down"

        async def stopped() -> bool:
            await asyncio.gather(*map(self._cluster.terminate, stopping))
            return True

        await eventually(stopped, _SHUTDOWN_TIMEOUT_S, problem, error=DidNotHappenError)


async def _confirm_a_write(ddq: Operated) -> None:
    """Check that QUORUM works again while the last host is still down."""
    settings = TopicSettings(durability=Durability.QUORUM)
    async with ddq.connect() as (client, *_):
        # Retry with the default timeout: a server rejects one above its ``max_request_age_ms``.
        async def is_confirmed() -> bool:
            await client.create_topic("cold-start", settings=settings)
            await client.stats("cold-start")
            return True

        await eventually(
            is_confirmed,
            _RESUME_TIMEOUT_S,
            "QUORUM did not resume after the election",
            error=DidNotHappenError,
            ignoring=(DdqError,),
        )
