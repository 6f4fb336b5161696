"""Plays the rounds of a plan: injects and heals each fault, and gives ddq its time to recover."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from typing import Literal

from chaos.history.notes import FaultNote, StopNote
from chaos.history.writer import HistoryWriter
from chaos.simulation.faults import Injection, needs_old_links
from chaos.simulation.host import Host
from chaos.simulation.outcome import Finding
from chaos.simulation.plan import LEAD_S, Fault, Moment, Round
from chaos.simulation.store.watch import LINK_AGE_MIN_S
from chaos.simulation.waits import RETURN_S, STORM_S, TERM_S, Waits
from chaos.simulation.world import World

CALM_S = 1.2
"""How long a round continues after its last wait."""
TAKEOVER_S = 2.0
"""G6 gives a standby this long beyond the leadership timeout."""
REJOIN_S = 20.0
"""The time for all nodes to be in sync in one term, besides copies and the Sentinels' delays."""
SENTINELS_S = 55.0
"""The time for the Sentinels to leave TILT, and then to replace a master that runs as a replica."""


class NoRecoveryError(Exception):
    """The system does not recover although no fault is left."""


class Rounds:
    """The faults of one simulation.

    Attributes:
        findings: the failovers and full copies that a mild fault has caused.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer, self._loop = world, writer, world.loop
        self._damaged: dict[Host, str] = {}
        self._takeover_s = 0.0
        self.waits = Waits(world, writer)
        self.findings: list[Finding] = []

    async def play(self, rounds: Sequence[Round]) -> None:
        """Play the rounds, and wait until ddq has recovered from the last round."""
        self.waits.start()
        for each in rounds:
            await (self._storm(each.faults) if each.is_storm else self._single(*each.faults))
            await self.until_whole()
        await self._calm()

    async def _until(self, holds: Callable[[], object], limit_s: float) -> bool:
        end_s = self._loop.now_s + limit_s
        while not holds() and self._loop.now_s < end_s:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.1)
        return bool(holds())

    async def until_whole(self) -> None:
        """Wait until every node is in sync, or raise NoRecoveryError."""
        world = self._world
        limit_s = REJOIN_S + SENTINELS_S + len(world.hosts) * world.setup.copy_s
        if not await self._until(lambda: world.is_whole, limit_s):
            raise NoRecoveryError(f"the nodes were not in sync {limit_s:g} s after the last fault")

    def _is_calm(self) -> bool:
        return self._loop.now_s > max(self.waits.until_s, self._takeover_s) + CALM_S

    async def _calm(self) -> None:
        if self.waits.are_judged and not await self._until(self._is_calm, 2 * SENTINELS_S):
            raise NoRecoveryError("the store keeps changing its leader or copying without a fault")

    async def _inject(self, fault: Fault) -> Injection:
        self._world.signal(Moment.FAULT)
        await asyncio.sleep(LEAD_S)
        injection = Injection(self._world, fault, self._damaged)
        self._world.tell(f"FAULT {fault.number}:", str(injection))
        self._note(injection, "inject")
        return injection

    async def _heal(self, injection: Injection) -> None:
        self._world.signal(Moment.HEALING)
        await asyncio.sleep(LEAD_S)
        injection.heal()
        self._world.tell(f"fault {injection.fault.number}", "ends")

    def _note(self, injection: Injection, phase: Literal["inject", "heal"]) -> None:
        fault = injection.fault
        note = FaultNote(fault.kind, fault.target, phase, number=str(fault.number))
        self._writer.note("simulation", "fault", note)

    def _allow_takeover(self) -> None:
        takeover_s = self._world.setup.leader_lease_s + TAKEOVER_S
        self._takeover_s = self._loop.now_s + takeover_s
        self._writer.note("scheduler", "stop", StopNote("SIGKILL", round(1_000 * takeover_s)))

    async def _single(self, fault: Fault) -> None:
        world, waits, setup = self._world, self.waits, self._world.setup
        await self._until(self._rest_sentinels, SENTINELS_S)
        await self._calm()
        await asyncio.sleep(fault.begin_s + LINK_AGE_MIN_S * needs_old_links(fault))
        first_line, failovers_count = len(world.timeline), waits.failovers_count
        waits.end_round()
        injection = await self._inject(fault)
        # Only the waits excuse this fault, so the checker gets no time in which it is active.
        self._note(injection, "heal")
        waits.begin("the fault itself", injection.wait_s)
        if fault.target == "scheduler":
            self._allow_takeover()
        waits.dead += [injection.name] * (fault.kind == "kill" and fault.target == "server")
        if injection.is_mild and injection.is_of_store:
            # Give the Sentinels and the guards the time to overreact.
            await asyncio.sleep(setup.down_after_s + 1.5)
        # A fault may also make ddq wait for its end.
        await self._until(self._is_calm, setup.down_after_s + setup.leader_lease_s + 10)
        await self._heal(injection)
        is_awaited = injection.healing_s and self._loop.now_s < waits.until_s
        waits.begin(
            "the end of the fault", RETURN_S + TERM_S if is_awaited else injection.healing_s
        )
        await self.until_whole()
        if waits.dead:
            waits.end_round()
            waits.dead.clear()
        if injection.is_mild and waits.are_judged:
            await self._calm()
            lines = [
                line.text for line in world.timeline[first_line:] if " begins a f" in line.text
            ]
            if lines or waits.failovers_count > failovers_count:
                summary = (
                    f"ddq must ride out {injection}, but {(lines or ['another node leads'])[0]}"
                )
                self.findings.append(Finding(self._loop.now_s, "needless failover", summary))

    def _rest_sentinels(self) -> bool:
        """End the Sentinels' delays, and return whether they would act on a new fault at once."""
        world, sentinels = self._world, [host.sentinel for host in self._world.hosts]
        if not world.is_whole or any(s.named != world.named.address for s in sentinels):
            return False
        if any(s.failover and not s.is_tilted for s in sentinels):
            return False
        for each in sentinels:
            each.tilt_until_s = each.tried_s = -math.inf
        watches = (w for each in sentinels for w in (each.master, *each.replicas, *each.peers))
        is_idle = not any(each.failover for each in sentinels)
        return is_idle and all(
            w.is_connected and w.asked_s is None and not w.is_down for w in watches
        )

    async def _storm(self, faults: Sequence[Fault]) -> None:
        async def play(fault: Fault) -> None:
            await asyncio.sleep(fault.begin_s)
            injection = await self._inject(fault)
            await asyncio.sleep(fault.hold_s or 0.0)
            await self._heal(injection)
            self._note(injection, "heal")

        # A storm follows another storm as soon as the store is whole.
        if not self.waits.is_after_storm:
            await self._calm()
        end_s = max(fault.begin_s + (fault.hold_s or 0.0) for fault in faults)
        self.waits.begin("overlapping faults", end_s)
        await asyncio.gather(*map(play, faults))
        self.waits.begin("overlapping faults", STORM_S)
        if any(fault.target == "scheduler" or fault.kind == "partition-host" for fault in faults):
            self._allow_takeover()
