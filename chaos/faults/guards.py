"""Kills and pauses the guard of a data node, on a store of local processes."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable
from pathlib import Path
from typing import cast

from chaos.clusters import Ability, Cluster, StoreNode
from chaos.clusters.process.launch import process_state
from chaos.clusters.process.nodes import ProcessCluster
from chaos.eventually import eventually
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.targets import nodes, picked

_TIMEOUT_S = 5.0


def guard_pids(cluster: Cluster, of: Iterable[StoreNode]) -> list[int]:
    """Return the guards of these nodes. A guard is the only grandchild of its server."""
    if Ability.GUARD in cluster.unavailable:
        return []
    local, parents = cast("ProcessCluster", cluster), {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parents[int(path.name)] = int(
                (path / "stat").read_bytes().rpartition(b")")[2].split()[1]
            )
    servers = {local.child(node).pid for node in of if local.alive(node)}
    return [pid for pid, parent in parents.items() if parents.get(parent) in servers]


def signal_guards(pids: Iterable[int], number: signal.Signals) -> None:
    """Send a signal to each guard that has not exited with its server."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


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
        self._paused: list[int] = []

    async def inject(self) -> Evidence:
        """Send the signal, and wait until the guard no longer runs."""
        cluster, name = self._context.cluster, await picked(self._context, self._role, 0)
        if not (pids := guard_pids(cluster, await nodes(cluster, name))):
            raise DidNotHappenError(f"{name} has no guard")
        self._paused = pids if self._signal is signal.SIGSTOP else []
        signal_guards(pids, self._signal)
        await eventually(
            lambda: all(process_state(pid) in {"T", "Z", None} for pid in pids),
            _TIMEOUT_S,
            f"the guard of {name} still runs",
            error=DidNotHappenError,
        )
        return {"node": name, "signal": self._signal.name}

    async def verify(self) -> Evidence:
        """Return no further evidence: ``inject`` has checked the process."""
        return {}

    async def heal(self) -> None:
        """Resume a paused guard."""
        pids, self._paused = self._paused, []
        signal_guards(pids, signal.SIGCONT)
