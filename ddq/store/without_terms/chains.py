"""Makes the senders of a store without terms, and replaces their broken chains of barriers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import DdqError
from ddq.spawning import start_soon
from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.connection import Connection
from ddq.store.pipeline.sending import Sender
from ddq.store.schema.scripts import Script
from ddq.store.topology import Node, Topology
from ddq.store.without_terms.chain_sender import ChainSender
from ddq.store.without_terms.timing_rule import Policy, Timing
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

CHAIN_START_TIMEOUT_S = 60.0
"""The timeout of a heartbeat that starts a chain, and how long it is retried at short intervals."""
CHAIN_START_PAUSE_S = 0.05
CHAIN_START_LATE_PAUSE_S = 0.25
"""The pause between those heartbeats once an outage has lasted for CHAIN_START_TIMEOUT_S."""


class Chains:
    """The chains of one process.

    Args:
        route: Router.route.
        reconnect: closes the connections whose senders follow the timing rule.
    """

    def __init__(
        self, topology: Topology, heartbeat: Script, settings: Settings, nodes: DataNodes,
        timing: Timing, metrics: Metrics, route: Callable[..., Awaitable[object]],
        reconnect: Callable[[], None],
    ) -> None:  # fmt: skip
        self._topology, self._heartbeat, self._settings = topology, heartbeat, settings
        self._nodes, self.timing, self._metrics = nodes, timing, metrics
        self._route, self._reconnect = route, reconnect
        self._starts: dict[tuple[str, DurabilityLevel], asyncio.Task[None]] = {}
        self._is_closed = False
        topology.on_down_after(
            lambda ms: self.keep_time(Timing.of(ms / MS_PER_SECOND), may_widen=False)
        )

    def sender(self, wire: Connection, node: Node, level: DurabilityLevel) -> Sender:
        """Return the sender for a new connection."""
        topology, timeout_s = self._topology, self._settings.store_timeout_ms / MS_PER_SECOND
        policy = Policy(
            level.mode, level.fsync, self._nodes, self.timing, topology.kind != "single"
        )
        if not policy.waits:
            return Sender(wire, timeout_s)
        return ChainSender(
            wire,
            timeout_s,
            policy,
            heartbeat=self._heartbeat,
            keep_s=self._settings.barrier_keep_ms / MS_PER_SECOND,
            on_break=self._metrics.chain_breaks.inc,
            restart=partial(self.restart, level) if policy.chained else lambda *_: None,
            ask_elections=lambda deadline_s: topology.elections(node, deadline_s),
            trusted_s=topology.trusted_s(node),
        )

    def keep_time(self, timing: Timing | None, *, may_widen: bool = True) -> None:
        """Change the time limits of the chains, and close the connections to apply them.

        Args:
            timing: the new limits; None, if the store does not report them, changes nothing.
            may_widen: whether to accept a longer window. Pass False while the store's settings are
                uncertain: some Sentinel may still replace the master after the shorter time.
        """
        if timing is None or timing == self.timing:
            return
        if may_widen or timing.window_s <= self.timing.window_s:
            self.timing = timing
            self._reconnect()

    def restart(self, level: DurabilityLevel, key: str, is_replaced: bool) -> None:
        """Start a chain as soon as a master answers, without waiting for a request.

        If the chain started more than down-after later, it could not rule out that the master was
        silent in between and triggered an election. If a Sentinel were down by then, the chain
        would have to wait for the longest possible election.
        """
        if (is_replaced or self._topology.kind == "sentinel") and (key, level) not in self._starts:
            start = start_soon(self._start(key, level), name="ddq chain start", context=Context())
            self._starts[key, level] = start

    async def _start(self, key: str, level: DurabilityLevel) -> None:
        loop = asyncio.get_running_loop()
        late_s = loop.time() + CHAIN_START_TIMEOUT_S
        try:
            while not self._is_closed:
                deadline_s = loop.time() + CHAIN_START_TIMEOUT_S
                try:
                    await self._route(self._heartbeat, [key], [], deadline_s, level)
                    return
                except DdqError as error:
                    # A new master rejects writes until its first replica has attached.
                    log.debug("the master cannot confirm writes yet: %(error)s", {"error": error})
                is_late = loop.time() >= late_s
                await asyncio.sleep(CHAIN_START_LATE_PAUSE_S if is_late else CHAIN_START_PAUSE_S)
        finally:
            del self._starts[key, level]

    def stop(self) -> list[asyncio.Task[None]]:
        """Cancel the heartbeats that start chains, and return their tasks."""
        self._is_closed = True
        for start in self._starts.values():
            start.cancel()
        return [*self._starts.values()]
