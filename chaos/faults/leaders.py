"""Cuts the leading scheduler off alone, and delivers its requests after it has been replaced."""

from __future__ import annotations

from chaos.eventually import eventually
from chaos.faults.links import Link
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.network import find
from chaos.faults.operator.runbook import operated

_HELD = {"latency": 3_600_000, "jitter": 0}
"""Toxiproxy keeps delayed data, and sends it at once when the toxic is removed."""
_TIMEOUT_S = 30.0
_POLL_S = 0.25


class DeposeFault:
    """Holds back the leader's requests until a standby has taken over, and then delivers them.

    The store's hints still reach the leader, which therefore sends a promote for the next due task.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._context = context
        self._ddq = operated(context)
        self._leader = ""
        self._link: Link | None = None
        self._rejected_count = 0.0

    async def inject(self) -> Evidence:
        """Cut the leader off, and wait until its leases have expired and a standby has a shard."""
        self._leader = (await self._context.processes["scheduler-leader"]()).name
        self._link = find(self._context, f"{self._leader}-store")
        before = await self._ddq.leaderships()
        await self._link.add_toxic("latency", "upstream", _HELD)

        async def successors() -> list[str]:
            now = await self._ddq.leaderships()
            if self._leader not in now or now[self._leader].led_count:
                return []
            self._rejected_count = now[self._leader].rejected_count
            known = now.keys() & before.keys()
            return sorted(name for name in known if now[name].led_count > before[name].led_count)

        problem = f"no standby took over from {self._leader}"
        found = await eventually(
            successors, _TIMEOUT_S, problem, error=DidNotHappenError, poll_s=_POLL_S
        )
        return {"deposed": self._leader, "successors": found}

    async def verify(self) -> Evidence:
        """Deliver the held requests, and check that the store rejects the old leader."""
        await self.heal()

        async def is_rejected() -> bool:
            own = (await self._ddq.leaderships()).get(self._leader)
            return own is not None and own.rejected_count > self._rejected_count

        problem = f"the store rejected no request of {self._leader}"
        await eventually(is_rejected, _TIMEOUT_S, problem, error=DidNotHappenError, poll_s=_POLL_S)
        return {}

    async def heal(self) -> None:
        """Deliver the held requests."""
        if self._link is not None:
            await self._link.remove_toxic("latency")
            self._link = None
