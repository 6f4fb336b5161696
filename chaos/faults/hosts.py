"""A host that goes silent and stays away."""

from __future__ import annotations

import asyncio

from chaos.faults.model import FAILOVER_TIMEOUT_S, Evidence, FaultContext, Strength
from chaos.faults.signals import PauseFault


class SilentHostFault(PauseFault):
    """Freezes a host for good: its connections stay open, and nothing on it responds.

    The frozen processes never run again. Healing reboots the host.

    Strength:
        replaced: whether the fault counts only once the other hosts have a master. A storm turns
            that off, because the new master is the recovery that it judges.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        super().__init__(context, target, strength)
        self._is_replaced = bool(strength.get("replaced", True))

    async def verify(self) -> Evidence:
        """Check that the host is still silent, and that the other hosts have a master."""
        evidence = await super().verify()
        if not self._is_replaced:
            return evidence
        master = await self._context.cluster.wait_for_master(None, FAILOVER_TIMEOUT_S)
        return {**evidence, "master": master.name}

    async def heal(self) -> None:
        """Kill the frozen processes and start them again."""
        targets, self._targets = self._targets, []
        await asyncio.gather(*(target.kill() for target in targets))
        for target in targets:
            await target.restart()
