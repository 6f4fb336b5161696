"""Stops a scheduler, a server and a worker in the calm phase, while the store is healthy.

During the faults, the checker excuses late tasks because the store is down, which could hide a slow
takeover by another process. In the calm phase it allows no extra lateness after a SIGTERM, and only
``leader_lease_ms`` after the SIGKILL of a scheduler. Around the stops, the application uses each of
its features once, and tasks become due on shards that are otherwise idle.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any

from chaos.application.generator import Design
from chaos.application.generator.stories import Stories
from chaos.application.run import Application
from chaos.application.traffic import Step
from chaos.history.notes import StopNote
from chaos.history.writer import HistoryWriter
from chaos.plan.plan import RunPlan
from chaos.systems.ddq.process import DdqProcess
from chaos.systems.ddq.processes import ProcessSystem

SCHEDULER_AT_S, SERVER_AT_S, WORKER_AT_S = 2.5, 5.0, 8.0
"""When a scheduler, a server and a worker are stopped, in seconds into the calm phase."""
LEAD_S = 0.15
"""The offset between stopping a process and the traffic that tests the stop. The application starts
requests this long before the scheduler or the worker is stopped, so that they are in progress.
Tasks on idle shards become due this long after the scheduler or the server is stopped."""
IDLE_TASKS_COUNT = 4
KILLED_LEASE_MAX_MS = 3_000
"""The longest ``leader_lease_ms`` at which the scheduler may get SIGKILL instead of SIGTERM. After
a SIGKILL, tasks may be late for a whole lease, so a longer lease would leave too little of the calm
phase to check."""


class CalmStops:
    """Stops the processes during one run's calm phase, and restarts them afterwards."""

    def __init__(
        self,
        plan: RunPlan,
        design: Design,
        system: ProcessSystem,
        application: Application,
        writer: HistoryWriter,
    ) -> None:
        self._plan = plan
        self._system = system
        self._application = application
        self._writer = writer
        self._busy, self._idle = (
            Stories(design, topic, f"stops-{topic.name}")
            for topic in (design.topics[1], design.topics[-1])
        )
        self._stopped: list[DdqProcess] = []

    async def play(self) -> None:
        """Stop a scheduler, a server and a worker in turn, with requests timed around the stops."""
        tell = self._application.tell
        waiting = [
            self._idle.enqueue(round(1_000 * (at_s + LEAD_S)))
            for at_s in (SCHEDULER_AT_S, SERVER_AT_S)
            for _ in range(IDLE_TASKS_COUNT)
        ]
        await asyncio.gather(
            tell([[Step(waiting)]]),
            _after(SCHEDULER_AT_S - LEAD_S, tell(self._busy.one_of_each())),
            _after(SCHEDULER_AT_S, self._stop_scheduler()),
            _after(SERVER_AT_S, self._stop_server()),
            _after(WORKER_AT_S - LEAD_S, tell(self._idle.one_of_each())),
            _after(WORKER_AT_S, self._application.terminate_a_worker()),
        )

    async def restart(self) -> None:
        """Restart the stopped processes. Call this after the calm phase: startup is CPU-heavy."""
        while self._stopped:
            await self._stopped.pop().restart()

    async def _stop_scheduler(self) -> None:
        if sum(each.alive() and not each.paused() for each in self._system.schedulers) <= 1:
            return  # G6 assumes a running scheduler.
        leader, lease_ms = await self._system.leader(), self._plan.leader_lease_ms
        if self._plan.seed % 2 or lease_ms > KILLED_LEASE_MAX_MS:
            await self._terminate(leader)
            return
        self._stopped.append(leader)
        began_s = time.monotonic()
        await leader.kill()
        sending_ms = round(1_000 * (time.monotonic() - began_s))
        self._writer.note(leader.name, "stop", StopNote("SIGKILL", lease_ms, sending_ms))

    async def _stop_server(self) -> None:
        # Stop the first running server, because clients prefer it, but never the only one.
        running = [each for each in self._system.apis if each.alive() and not each.paused()]
        if len(running) > 1:
            await self._terminate(running[0])

    async def _terminate(self, process: DdqProcess) -> None:
        self._stopped.append(process)
        self._writer.note(process.name, "stop", StopNote("SIGTERM"))
        await process.terminate()


async def _after(delay_s: float, action: Coroutine[Any, Any, None]) -> None:
    try:
        await asyncio.sleep(delay_s)
        await action
    finally:
        action.close()
