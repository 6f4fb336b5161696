"""Plays the rounds of a plan: injects and heals each fault, and gives ddq its time to recover."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Sequence
from typing import Literal

from chaos.history.notes import FaultNote
from chaos.history.writer import HistoryWriter
from chaos.simulation.faults import Injection, needs_old_links
from chaos.simulation.host import Host
from chaos.simulation.outcome import Finding
from chaos.simulation.plan import LEAD_S, Fault, Moment, Round
from chaos.simulation.rpc import SimulatedClient
from chaos.simulation.store.watch import LINK_AGE_MIN_S
from chaos.simulation.traffic import SERVERS, TOPIC
from chaos.simulation.waits import MARGIN_S, RETURN_S, TERM_S
from chaos.simulation.watcher import Watcher
from chaos.simulation.world import World
from ddq.errors import DdqError

CALM_S = 1.0
"""How long a round continues after its last excuse."""
REJOIN_S = 20.0
"""The time for all nodes to be in sync in one term, besides copies and the Sentinels' delays."""
REPORT_S = 5.0
"""For how long a Sentinel counts another Sentinel's report that a master is down."""
SENTINELS_S = 55.0
"""The time for the Sentinels to leave TILT, and then to replace a master that runs as a replica."""


class NoRecoveryError(Exception):
    """The system does not recover although no fault is left."""


class Rounds:
    """The faults of one simulation.

    Attributes:
        findings: the broken rules that the true state shows.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer, self._loop = world, writer, world.loop
        self._damaged: dict[Host, str] = {}
        self.findings: list[Finding] = []
        self.watcher = Watcher(world, writer, self.findings)

    async def play(self, rounds: Sequence[Round]) -> None:
        """Play the rounds, and wait until ddq has recovered from the last round."""
        self.watcher.start()
        if not rounds:
            await asyncio.sleep(MARGIN_S + CALM_S)
        for each in rounds:
            self.watcher.outages.overlaps &= not self._are_sentinels_idle()
            await (self._storm(each) if each.is_storm else self._single(*each.faults))
            await self.until_whole()
            await self._calm()

    async def _until(self, holds: Callable[[], object], limit_s: float) -> bool:
        end_s = self._loop.now_s + limit_s
        while not holds() and self._loop.now_s < end_s:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.1)
        return bool(holds())

    @property
    def _recovery_max_s(self) -> float:
        return REJOIN_S + SENTINELS_S + len(self._world.hosts) * self._world.setup.copy_s

    async def until_whole(self) -> None:
        """Wait until every node is in sync, or raise NoRecoveryError."""
        if not await self._until(lambda: self._world.is_whole, limit_s := self._recovery_max_s):
            raise NoRecoveryError(f"the nodes were not in sync {limit_s:g} s after the last fault")

    def _is_calm(self) -> bool:
        watcher = self.watcher
        return not watcher.judges_time or self._loop.now_s > watcher.excuses.until_s + CALM_S

    def _has_taken_over(self) -> bool:
        return self._loop.now_s > self.watcher.excuses.takeover_s + CALM_S

    async def _calm(self) -> None:
        if not await self._until(self._is_calm, 2 * SENTINELS_S):
            raise NoRecoveryError("the store keeps changing its leader or copying without a fault")

    async def _lead_in(self, moment: Moment) -> None:
        self._world.signal(moment)
        await asyncio.sleep(LEAD_S)

    def _inject(self, fault: Fault) -> Injection:
        injection = Injection(self._world, fault, self._damaged)
        self._world.tell(f"FAULT {fault.number}:", str(injection))
        self._note(injection, "inject")
        self.watcher.begins(injection)
        return injection

    def _heal(self, injection: Injection) -> None:
        injection.heal()
        self._world.tell(f"fault {injection.fault.number}", "ends")
        self.watcher.ends(injection)

    def _note(self, injection: Injection, phase: Literal["inject", "heal"]) -> None:
        fault = injection.fault
        note = FaultNote(fault.kind, fault.target, phase, number=str(fault.number))
        self._writer.note("simulation", "fault", note)

    def _are_sentinels_idle(self) -> bool:
        world, sentinels = self._world, [host.sentinel for host in self._world.hosts]
        now_s = self._loop.now_s
        watches = (w for each in sentinels for w in (each.master, *each.replicas, *each.peers))
        return all(
            each.named == world.named.address and not each.failover and not each.is_tilted
            for each in sentinels
        ) and all(
            # A Sentinel counts a peer's report on a former master against the present master.
            w.is_connected and not w.is_down and not (w.says_down and now_s < w.voted_s + REPORT_S)
            for w in watches
        )

    async def _single(self, fault: Fault) -> None:
        world, watcher, setup = self._world, self.watcher, self._world.setup
        await self._until(self._are_sentinels_idle, SENTINELS_S)
        await self._calm()
        await asyncio.sleep(fault.begin_s + LINK_AGE_MIN_S * needs_old_links(fault))
        first_line, failovers_count = len(world.timeline), watcher.failovers_count
        await self._lead_in(Moment.FAULT)
        injection = self._inject(fault)
        # Only the watcher excuses this fault, so the checker gets no time in which it is active.
        self._note(injection, "heal")
        # Give the Sentinels and the guards the time to act, or to overreact.
        await asyncio.sleep(setup.down_after_s + 1.5 if injection.is_of_store else MARGIN_S)
        # A fault may also make ddq wait for its end.
        limit_s = setup.down_after_s + setup.leader_lease_s + 10
        await self._until(lambda: self._is_calm() and self._has_taken_over(), limit_s)
        await self._lead_in(Moment.HEALING)
        self._heal(injection)
        if injection.is_of_store and injection.healing_s and watcher.judges_time:
            await self._until_admitted(injection.name)
        await self.until_whole()
        if injection.is_mild and watcher.judges_time:
            await self._calm()
            lines = [e.text for e in world.timeline[first_line:] if " begins a f" in e.text]
            if lines or watcher.failovers_count > failovers_count:
                result = (lines or ["another node leads"])[0]
                summary = f"ddq must ride out {injection}, but {result}"
                finding = Finding(self._loop.now_s, "needless failover", summary, is_late=True)
                self.findings.append(finding)

    async def _until_admitted(self, ip: str) -> None:
        """Check that the guards notice a host whose cut has ended, although no write needs it."""
        health, host = self.watcher.health, self._world.host(ip)
        await self._until(lambda: host.is_open, self._recovery_max_s)
        if not await self._until(lambda: health.is_in_term(host), RETURN_S + TERM_S + MARGIN_S):
            summary = f"no guard has admitted {ip} within {RETURN_S:g} s of its return"
            self.findings.append(Finding(self._loop.now_s, "late return", summary, is_late=True))

    async def _storm(self, storm: Round) -> None:
        plain = [fault for fault in storm.faults if not fault.after]
        # A lasting fault has its effect once the Sentinels have acted.
        acted_s = self._world.setup.down_after_s + RETURN_S
        last_s = self._loop.now_s + MARGIN_S
        last_s += max((f.begin_s + (f.hold_s or acted_s) for f in plain), default=0.0)

        async def play(fault: Fault) -> None:
            await asyncio.sleep(fault.begin_s)
            if not fault.after:
                await self._lead_in(Moment.FAULT)
            elif await self._comes(fault.after, last_s):
                await asyncio.sleep(LEAD_S * fault.strength**2)
            else:
                return
            injection = self._inject(fault)
            if fault.hold_s is not None:
                await asyncio.sleep(fault.hold_s)
                await self._end(injection)

        await asyncio.gather(*map(play, storm.faults))
        if self.watcher.active:
            await self._watch_core(storm.watch_s)
            await asyncio.gather(*map(self._end, self.watcher.active))

    async def _end(self, injection: Injection) -> None:
        await self._lead_in(Moment.HEALING)
        self._heal(injection)
        self._note(injection, "heal")

    async def _comes(self, moment: Moment, until_s: float) -> bool:
        """Wait for a moment, and return whether it has come in time."""
        has_come = asyncio.Event()
        self._world.listeners.append(lambda each: has_come.set() if each is moment else None)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(until_s):
                await has_come.wait()
        return has_come.is_set()

    async def _watch_core(self, watch_s: float) -> None:
        """Heal all faults among a majority of the hosts, and leave the other faults in place."""
        world, watcher, health = self._world, self.watcher, self.watcher.health
        await asyncio.sleep(MARGIN_S)
        outsides = itertools.combinations(world.ips[::-1], len(world.ips) - health.majority_count)
        outside = min(outsides, key=lambda ips: sum(i.count_among(ips) for i in watcher.active))
        world.tell("fault", f"is left in place for {', '.join(outside)}, and ends for other hosts")
        for injection in watcher.active:
            if injection.count_among(outside):
                injection.heal(outside)
                watcher.changes(injection, injection.healing_s)
        began_s = self._loop.now_s

        def is_settled() -> bool:
            is_quiet = self._loop.now_s > max(began_s, watcher.waste.changed_s) + watch_s
            return bool(self.findings) or (is_quiet and (self._is_calm() or not health.has_core()))

        if watcher.judges_time:
            await self._until(is_settled, self._recovery_max_s + watch_s)
            await self._ask_for_awaited()

    async def _ask_for_awaited(self) -> None:
        """Check that ddq's errors name each host for which the store waits."""
        watcher = self.watcher
        awaited = watcher.health.awaited()
        if not awaited or any(each.processes for each in watcher.active):
            return
        message = ""
        try:
            await SimulatedClient(self._world.network, SERVERS, timeout_s=5.0).stats(TOPIC)
        except DdqError as error:
            message = str(error)
        named = message.partition("waits for")[2].partition(", which")[0]
        if awaited == watcher.health.awaited() and not all(host.ip in named for host in awaited):
            summary = f"the store waits for {awaited[0].ip}, but a client is told: {message}"
            self.findings.append(Finding(self._loop.now_s, "unnamed host", summary, is_late=True))
