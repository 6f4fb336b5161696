"""Times the recovery at the end of a storm's round.

The clock starts when the harness has healed the round's faults. It is postponed only by the
Sentinels' own delays, and by waits that docs/GUARANTEES.md lists. No state that the guards produce,
such as a term or replicas in sync, gives ddq more time.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable

from chaos.checker.bounds import Bounds
from chaos.checker.facts.timeline import MS
from chaos.clusters import ClusterError, StoreNode
from chaos.clusters.process.sentinel import MASTER_NAME, SentinelCluster
from chaos.clusters.resp import ReplyError, as_pairs
from chaos.runner.copies import Copies

CALM_MS = 3_000
"""How long a round continues after its deadline, with no fault as an excuse."""
TERM_CHANGE_MS = 1_000
"""After a postponement, ddq has this time for a term, and ``Bounds.recovery_ms`` to catch up."""
ELECTION_MS = 5_000
"""With terms, a silent node or a guard's order counts only until this time beyond down-after."""
POSTPONED_MAX_MS = 30_000
"""A round that is postponed for longer, beyond down-after, is not judged."""
COPIES_MAX_MS = 53_000
"""Writes may wait for slow copies until this time beyond down-after. That allows for an election
and two copies, because a master serves one batch of replicas at a time."""
COPIES_WATCHED_MS = 90_000
"""Beside working writes, further copies can follow, such as that of a leader that handed over."""
SILENT_MS = 2_000
"""A Sentinel pings every second, but flags a master only after down-after, and never in TILT."""
_PROBE_TIMEOUT_S = 1.0
_POLL_S = 0.25
_ANSWER_TIMEOUT_S = 0.5

MASTER_DOWN = "the Sentinels had not replaced a master that was down"
FAILOVER = "a Sentinel ran a failover"
ORDERED = "a Sentinel ran a failover that a guard had ordered"
STARTING = "a restarted node was starting"
RETURNED = "a node returned"
COPY = "too few nodes were in sync until a full copy ended"
SLOW_MASTER = "the Sentinels promoted the node with the slow disk"
EVERY_NODE = "the store has no terms, and waited for every node"
_RANKED = (SLOW_MASTER, FAILOVER, ORDERED, MASTER_DOWN, STARTING, COPY, RETURNED, EVERY_NODE)


class RecoveryClock:
    """The deadline of one recovery.

    Args:
        probe: returns when ddq has confirmed a write.
        started_ns: when the faults were healed; by default now.
        lost: the nodes that the lasting fault has taken away.
        slow: the nodes whose disk the lasting fault has made slow.
        copies: watches the full copies, in a storm with slow copies.

    Attributes:
        postponed_ms: by how much each reason has moved the deadline.
    """

    def __init__(
        self,
        cluster: SentinelCluster,
        bounds: Bounds,
        now_ns: Callable[[], int],
        probe: Callable[[], Awaitable[object]],
        *,
        started_ns: int | None = None,
        lost: frozenset[StoreNode] = frozenset(),
        slow: frozenset[StoreNode] = frozenset(),
        copies: Copies | None = None,
    ) -> None:
        self._copies, self._lost = copies, lost
        self._copying_ips: set[str] = set()
        self._copy_seen_until_ns = 0
        self._cluster, self._now_ns, self._probe = cluster, now_ns, probe
        self._grace_ns = (TERM_CHANGE_MS + bounds.recovery_ms) * MS
        self._sentinels = [node for node in cluster.sentinels if node not in lost]
        self._starting = [node for node in cluster.data if node not in lost | slow]
        self._slow_ips = {node.ip for node in slow}
        self._named: dict[StoreNode, str] = {}
        self._epochs: dict[StoreNode, str] = {}
        self._is_disputed = False
        self._settled_ns: int | None = None
        self._rested: set[StoreNode] = set()
        self._last_failover = FAILOVER
        self.started_ns = now_ns() if started_ns is None else started_ns
        self.deadline_ns = self.started_ns + bounds.recovery_limit_ms * MS
        self.postponed_ms: Counter[str] = Counter()

    async def run(self, is_done: Callable[[], Awaitable[bool]] | None = None) -> bool:
        """Wait until the calm seconds end, or return True if ``is_done`` before they begin.

        A slow copy that writes do not wait for moves no deadline, but ``is_done`` waits for it.
        """
        probed_ns, is_missed = 0, False
        while self._now_ns() < self.deadline_ns + CALM_MS * MS or (
            is_done and not is_missed and self._now_ns() < self._copy_seen_until_ns
        ):
            if is_done and self._now_ns() < self.deadline_ns and await is_done():
                return True
            await asyncio.sleep(_POLL_S)
            if is_missed:
                # A later failover does not excuse a deadline that ddq has missed.
                continue
            if reason := await self._reason():
                if (added_ms := (self._now_ns() + self._grace_ns - self.deadline_ns) // MS) > 0:
                    self.postponed_ms[reason] += added_ms
                    self.deadline_ns += added_ms * MS
                is_hopeless = reason == SLOW_MASTER and reason in self.postponed_ms
                copies_ms = COPIES_WATCHED_MS if self._copy_seen_until_ns else 0
                if is_hopeless or self._has_passed(POSTPONED_MAX_MS + copies_ms):
                    break
            elif probed_ns < self.deadline_ns <= self._now_ns():
                probed_ns = self.deadline_ns
                try:
                    await asyncio.wait_for(self._probe(), _PROBE_TIMEOUT_S)
                except TimeoutError:
                    is_missed = True
        return False

    def _has_passed(self, beyond_down_after_ms: int) -> bool:
        limit_ms = self._cluster.down_after_ms + beyond_down_after_ms
        return self._now_ns() > self.started_ns + limit_ms * MS

    async def _reason(self) -> str:
        """Return why the deadline is postponed at this moment, or an empty string."""
        cluster = self._cluster
        reasons = set(
            await asyncio.gather(
                *map(self._of_sentinel, self._sentinels),
                *map(self._of_node, self._starting),
                self._of_copies(),
            )
        )
        settles_dispute = self._settles_dispute(is_ordered=ORDERED in reasons)
        if not cluster.has_terms:
            # Without terms, the Sentinels alone bring the replicas back to their master.
            try:
                await cluster.wait_until_in_sync(_ANSWER_TIMEOUT_S)
            except ClusterError:
                reasons.add(EVERY_NODE)
        elif self._has_passed(ELECTION_MS):
            # By now the guards must choose a leader without the Sentinels.
            reasons -= {MASTER_DOWN, STARTING}
            # The guards also order a failover if the Sentinels' choice copies for too long.
            if self._copying_ips.isdisjoint(self._named.values()) and not settles_dispute:
                reasons.discard(ORDERED)
        return next((reason for reason in _RANKED if reason in reasons), "")

    def _settles_dispute(self, *, is_ordered: bool) -> bool:
        """Return whether this is the first order since Sentinels named two masters in one epoch.

        The guards give that order only once all nodes are in sync, so it can come late.
        """
        choices = {(epoch, self._named[sentinel]) for sentinel, epoch in self._epochs.items()}
        self._is_disputed |= len(choices) > len(set(self._epochs.values()))
        if self._is_disputed and is_ordered and self._settled_ns is None:
            self._settled_ns = self._now_ns() + ELECTION_MS * MS
        return self._settled_ns is not None and self._now_ns() <= self._settled_ns

    async def _of_copies(self) -> str:
        if self._copies is None or self._has_passed(COPIES_WATCHED_MS):
            self._copying_ips.clear()
            return ""
        seen = await self._copies.look(self._lost, self._slow_ips)
        has_ended = not self._copying_ips.isdisjoint(seen.online_ips)
        self._copying_ips = (self._copying_ips - seen.online_ips) | seen.copying_ips
        if seen.copying_ips:
            self._copy_seen_until_ns = self._now_ns() + self._grace_ns
        if seen.blocks_writes:
            return "" if self._has_passed(COPIES_MAX_MS) else COPY
        return RETURNED if has_ended else ""

    async def _of_sentinel(self, sentinel: StoreNode) -> str:
        words = ("SENTINEL", "MASTER", MASTER_NAME)
        try:
            reply = await self._cluster.command(sentinel, *words, timeout_s=_ANSWER_TIMEOUT_S)
        except (OSError, ReplyError):
            return ""
        master = as_pairs(reply)
        is_failing_over = "failover_in_progress" in master["flags"]
        if not is_failing_over:
            self._rested.add(sentinel)
        else:
            # The harness orders no failover after the healing, so a new order is a guard's.
            is_ordered = "force_failover" in master["flags"] and sentinel in self._rested
            self._last_failover = ORDERED if is_ordered else FAILOVER
        before, self._named[sentinel] = self._named.get(sentinel, master["ip"]), master["ip"]
        # During its own failover, a Sentinel shows the old master beside the new epoch.
        self._epochs.pop(sentinel, None)
        if not is_failing_over:
            self._epochs[sentinel] = master["config-epoch"]
        if sum(ip in self._slow_ips for ip in self._named.values()) >= self._cluster.quorum:
            return SLOW_MASTER
        if master.get("failover-state") == "reconf_slaves":
            # The new master is chosen. Re-pointing the other replicas is no reason to wait.
            return ""
        if is_failing_over or before != master["ip"]:
            return self._last_failover
        is_down = "s_down" in master["flags"] or int(master["last-ok-ping-reply"]) > SILENT_MS
        return MASTER_DOWN if is_down else ""

    async def _of_node(self, node: StoreNode) -> str:
        with contextlib.suppress(OSError, ReplyError):
            await self._cluster.command(node, "DBSIZE", timeout_s=_ANSWER_TIMEOUT_S)
            self._starting.remove(node)
            return RETURNED
        return STARTING
