"""Injects the faults of an outbox run. Producers, relays and the master fail at the same time."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from chaos.clusters.process import SentinelCluster
from chaos.eventually import eventually
from chaos.outbox.evidence import Fault
from chaos.outbox.shop.failpoints import Point
from chaos.systems.ddq.process import DdqProcess

PAUSE_S = 10.0
"""Longer than a relay's claim, so that another relay takes the rows over."""
_TIMEOUT_S = 60.0
_PRODUCER_FAULTS = {
    Fault.KILL_BEFORE_COMMIT: Point.BEFORE_COMMIT,
    Fault.KILL_AFTER_COMMIT: Point.AFTER_COMMIT,
}
_RELAY_FAULTS = {
    Fault.KILL_AFTER_CLAIM: Point.AFTER_CLAIM,
    Fault.KILL_AFTER_SEND: Point.AFTER_SEND,
    Fault.PAUSE_AFTER_CLAIM: Point.AFTER_CLAIM,
    Fault.PAUSE_AFTER_SEND: Point.AFTER_SEND,
}


@dataclass(frozen=True, slots=True)
class Nemesis:
    """Injects each fault in the seed's order, and passes it to ``record`` once it has happened."""

    seed: int
    has_outbox: bool
    record: Callable[[Fault, str], None]
    is_brief: bool = False

    @property
    def worker_count(self) -> int:
        """Return the number of workers. A brief run pauses two at once, and a third takes over."""
        return 3 if self.is_brief else 2

    async def inject(
        self,
        cluster: SentinelCluster,
        producers: Sequence[DdqProcess],
        workers: Sequence[DdqProcess],
    ) -> list[str]:
        """Inject and heal all faults. Return the reasons why any of them failed."""
        if self.is_brief:
            *kills, first_pause, second_pause = _RELAY_FAULTS.items()
            shares = zip(workers, (kills, [first_pause], [second_pause]), strict=True)
            tracks = [
                self._disturb(producers, [*_PRODUCER_FAULTS.items()], max_gap_s=4),
                *(self._disturb([worker], faults, max_gap_s=2) for worker, faults in shares),
                self._kill_master(cluster, between_s=(3, 4)),
            ]
        else:
            tracks = [
                self._disturb(producers, 2 * [*_PRODUCER_FAULTS.items()], max_gap_s=8),
                self._disturb(workers, [*_RELAY_FAULTS.items()], max_gap_s=3),
                self._kill_master(cluster, between_s=(5, 20)),
            ]
        results = await asyncio.gather(*tracks, return_exceptions=True)
        return [f"a fault failed: {each!r}" for each in results if each is not None]

    async def _disturb(
        self, processes: Sequence[DdqProcess], faults: list[tuple[Fault, Point]], max_gap_s: float
    ) -> None:
        rng = random.Random(f"{self.seed} {processes[0].name}")
        for fault, point in rng.sample(faults, len(faults)):
            await asyncio.sleep(rng.uniform(1, max_gap_s))
            victim = rng.choice(processes)
            if self.has_outbox or fault in _PRODUCER_FAULTS:
                await _stop_at(victim, point)
            else:
                await victim.pause()  # Without a relay, a worker has no failpoint.
            if fault in {Fault.PAUSE_AFTER_CLAIM, Fault.PAUSE_AFTER_SEND}:
                await asyncio.sleep(PAUSE_S)
                await victim.resume()
            else:
                await victim.kill()
                await victim.restart()
            self.record(fault, victim.name)
            await eventually(victim.ready, _TIMEOUT_S, f"{victim.name} did not start again")

    async def _kill_master(self, cluster: SentinelCluster, between_s: tuple[int, int]) -> None:
        await asyncio.sleep(random.Random(self.seed).uniform(*between_s))
        master = await cluster.wait_for_master()
        await cluster.kill(master)
        try:
            await cluster.wait_for_master(master, _TIMEOUT_S)
            self.record(Fault.KILL_MASTER, master.name)
        finally:
            await cluster.restart(master)


async def _stop_at(process: DdqProcess, point: Point) -> None:
    process.set_failpoint(point)
    try:
        await eventually(process.paused, _TIMEOUT_S, f"{process.name} did not reach {point}")
    finally:
        process.set_failpoint("")
