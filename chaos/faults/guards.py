"""Kills and pauses the guard of a data node."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterable
from typing import cast

from chaos.clusters import Ability, Cluster, NodeKind, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.nodes import ProcessCluster
from chaos.eventually import eventually
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.targets import named_master
from chaos.log_notes import NO_GUARD, append_line

_RESTART_TIMEOUT_S = 10.0


async def signal_guards_of(
    cluster: Cluster, nodes: Iterable[StoreNode], number: signal.Signals
) -> list[StoreNode]:
    """Send a signal to the guards of these nodes, and return the nodes that have a guard."""
    if Ability.GUARD in cluster.unavailable:
        return []
    processes = cast("ProcessCluster", cluster)
    data = (node for node in nodes if node.kind is NodeKind.DATA)
    # A guard is the only grandchild of its server.
    return [node for node in data if await processes.child(node).signal_grandchildren(number)]


async def note_missing_guards(cluster: Cluster) -> None:
    """Write into the log of each running node that has lost its guard. Call this without faults.

    A keeper logs the exit of its guard, but nothing logs the exit of a keeper.
    """
    if not (isinstance(cluster, SentinelCluster) and cluster.has_terms):
        return
    missing = {node for node in cluster.guarded if cluster.alive(node)}

    async def are_found() -> bool:
        missing.difference_update(await signal_guards_of(cluster, list(missing), signal.SIGCONT))
        return not missing

    with contextlib.suppress(TimeoutError):
        await eventually(are_found, _RESTART_TIMEOUT_S, poll_s=0.5)
    for node in missing:
        append_line(cluster.log(node), NO_GUARD)


class GuardFault:
    """Kills or pauses one guard. Its keeper restarts a killed guard.

    Strength:
        of: ``master`` or ``replica``, the role of the guard's node.
        signal: ``SIGKILL`` or ``SIGSTOP``.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._context = context
        self._role = str(strength.get("of", "master"))
        self._signal = signal.Signals[str(strength.get("signal", "SIGSTOP"))]
        self._paused: list[StoreNode] = []

    async def inject(self) -> Evidence:
        """Send the signal. If the node is down or starting, take the guard of another node."""
        cluster = self._context.cluster
        master, wants_master = await named_master(cluster), self._role == "master"
        for node in sorted(cluster.group(master), key=lambda n: (n == master) != wants_master):
            self._paused = [node] if self._signal is signal.SIGSTOP else []
            if await signal_guards_of(cluster, [node], self._signal):
                return {"node": node.name, "signal": self._signal.name}
        raise DidNotHappenError("no node has a guard")

    async def verify(self) -> Evidence:
        """Return no further evidence: no process can ignore these signals."""
        return {}

    async def heal(self) -> None:
        """Resume a paused guard."""
        nodes, self._paused = self._paused, []
        await signal_guards_of(self._context.cluster, nodes, signal.SIGCONT)
