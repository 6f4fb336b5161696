"""Hosts that lose their power: their processes end, with what was not on the disk."""

from __future__ import annotations

from typing import cast

from chaos.clusters import Power
from chaos.faults.model import Evidence, FaultContext, Strength
from chaos.faults.signals import KillFault
from chaos.faults.targets import NodeTarget, nodes


class PowerLossFault(KillFault):
    """Ends every process of the target's hosts at the same moment; started again when healed.

    Strength:
        spares_one: one replica's host keeps its power.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        super().__init__(context, target, strength)
        self._spares_one = bool(strength.get("spares_one", False))

    async def inject(self) -> Evidence:
        """The power goes."""
        cluster = self._context.cluster
        hit = await nodes(cluster, self._target)
        if self._spares_one:
            spared = await nodes(cluster, "replica-host")
            hit = [node for node in hit if node not in spared]
        self._targets = [NodeTarget(cluster, node) for node in hit]
        gone = await cast("Power", cluster).lose_power(hit)
        return {
            "killed": [target.name for target in self._targets],
            **{f"gone_bytes_{name}": count for name, count in gone.items()},
        }


__all__ = ["PowerLossFault"]
