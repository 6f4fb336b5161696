"""Records each fault's window: from before its injection until the queue serves again."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Literal

from chaos.faults import KINDS, FaultRow
from chaos.faults.nemesis import FaultEvent, FaultPhase
from chaos.history.notes import FaultNote
from chaos.history.writer import HistoryWriter
from chaos.runner.progress import Progress
from ddq.client import Client
from ddq.errors import DdqError

PROBE_TOPIC = "chaos-probe"
PROBE_TIMEOUT_S = 1.0
PROBE_PAUSE_S = 0.05
SERVED_TIMEOUT_S = 60.0
_PROCEDURES = frozenset(each.name for each in KINDS if each.row is FaultRow.OPERATOR)


class FaultRecorder:
    """Records the faults of a schedule, and the steps of a procedure, as windows in the history.

    A window opens before the fault is injected. After healing, the recorder sends *probes*, which
    are enqueues at the run's durability, and closes the window when one is confirmed. The limit on
    lateness (G6) applies again from then on.

    Args:
        clients: send the probes, which are not recorded. A failed probe is retried through the next
            client's API server.

    Attributes:
        active: faults and steps that have begun and are not healed yet, except those in
            ``staying``.
        staying: faults that are deliberately left in place; ddq must work despite them.
        not_available: maps each fault that this deployment cannot inject to the reason.
        did_not_happen: maps each fault whose effect could not be verified to the reason, except for
            steps that may be given up. The history records those as not verified.
        verified: how many faults of each kind have had their effect.
        unserved: an error message for each call of ``probe`` that timed out.
    """

    def __init__(
        self, writer: HistoryWriter, progress: Progress, clients: Sequence[Client]
    ) -> None:
        self._writer = writer
        self._progress = progress
        self._clients = itertools.cycle(clients)
        self._group: asyncio.TaskGroup | None = None
        self._numbers = itertools.count()
        self._probing = asyncio.Lock()
        self._confirmed_sent_s = float("-inf")
        self._steps = itertools.count(1)
        self._begun: Counter[str] = Counter()
        self._renamed: dict[str, str] = {}
        self._happened: dict[str, bool] = {}
        self._details: dict[str, list[str]] = {}
        self._procedures: dict[str, str] = {}
        self.active: set[str] = set()
        self.staying: set[str] = set()
        self.not_available: dict[str, str] = {}
        self.did_not_happen: dict[str, str] = {}
        self.verified: Counter[str] = Counter()
        self.unserved: list[str] = []

    @asynccontextmanager
    async def windows(self) -> AsyncIterator[None]:
        """Record faults during the block. On exit, wait for a confirmed write after each fault."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            yield

    @property
    def problems(self) -> list[str]:
        """Return the problems that rule out a VALID verdict."""
        return [
            *(f"{name} is not available here: {why}" for name, why in self.not_available.items()),
            *(f"{name} did not happen: {why}" for name, why in self.did_not_happen.items()),
            *dict.fromkeys(self.unserved),
        ]

    @property
    def procedure(self) -> str | None:
        """Return the kind of the operator's procedure in progress, if no other fault is active."""
        return self._procedures.get(min(self.active)) if len(self.active) == 1 else None

    def record(self, event: FaultEvent) -> None:
        """Record one event of a fault. Call this only inside ``windows``."""
        name = f"{event.step.kind} {event.step.target}"
        event = replace(event, number=self._unique(event))
        details = self._details.setdefault(event.number, [])
        details += (f"{key} {value}" for key, value in event.evidence.items())
        if event.phase in {FaultPhase.HEALED, FaultPhase.NOT_AVAILABLE}:
            self.active.discard(event.number)
            self.staying.discard(event.number)
            self._progress.faults.pop(event.number, None)
        match event.phase:
            case FaultPhase.BEGUN:
                self.active.add(event.number)
                if event.step.kind in _PROCEDURES:
                    self._procedures[event.number] = event.step.kind
                self._progress.faults[event.number] = name
                self._happened[event.number] = False
                self._writer.note("nemesis", "fault", _note(event, "inject"))
            case FaultPhase.INJECTED if event.step.stays:
                self.active.discard(event.number)
                self.staying.add(event.number)
            case FaultPhase.VERIFIED:
                self._happened[event.number] = True
                self.verified[event.step.kind] += 1
            case FaultPhase.NOT_AVAILABLE:
                self.not_available[name] = str(event.evidence.get("why", ""))
                if event.number in self._happened:
                    self._end(event)
            case FaultPhase.DID_NOT_HAPPEN if not event.step.limit_ms:
                self.did_not_happen[f"{event.number} {name}"] = str(event.evidence.get("why", ""))
            case FaultPhase.HEALED | FaultPhase.STAYS if event.number in self._happened:
                assert self._group is not None
                self._group.create_task(
                    self._end_when_served(event), name=f"chaos probe {event.number}"
                )
            case _:
                pass

    def _unique(self, event: FaultEvent) -> str:
        """Return a number for the event's step that is unique in the whole run.

        Every schedule numbers its steps from "0.0", possibly while the window of an earlier "0.0"
        is still open. The second "0.0" therefore becomes "0.0.1".
        """
        if event.phase is FaultPhase.BEGUN and (earlier := self._begun[event.number]):
            self._renamed[event.number] = f"{event.number}.{earlier}"
        self._begun[event.number] += event.phase is FaultPhase.BEGUN
        return self._renamed.get(event.number, event.number)

    async def _end_when_served(self, event: FaultEvent) -> None:
        await self.probe()
        self._end(event)

    def _end(self, event: FaultEvent) -> None:
        self._progress.faults.pop(event.number, None)
        happened = self._happened.pop(event.number)
        detail = ", ".join(self._details.pop(event.number))
        note = _note(event, "heal", verified=happened, detail=detail)
        self._writer.note("nemesis", "fault", note)

    @asynccontextmanager
    async def step(self, kind: str, target: str, *, waits: bool = True) -> AsyncIterator[None]:
        """Record a maintenance step, such as a restart, in the history as if it were a fault.

        The recorded period lasts until a write is confirmed again after the step.

        Args:
            waits: whether to wait for that write. Give False only inside ``windows``.
        """
        name = f"{target} {next(self._steps)}"
        self._progress.faults[name] = f"{kind} {target}"
        self._writer.note("operator", "fault", FaultNote(kind, name, "inject"))
        self.active.add(name)
        self._procedures[name] = kind
        yield
        self.active.discard(name)
        if waits:
            await self._end_step(kind, name)
        else:
            assert self._group is not None
            self._group.create_task(self._end_step(kind, name), name=f"chaos probe {name}")

    async def _end_step(self, kind: str, name: str) -> None:
        await self.probe()
        self._progress.faults.pop(name)
        self._writer.note("operator", "fault", FaultNote(kind, name, "heal"))

    async def probe(self) -> None:
        """Wait until a write is confirmed; the timeout runs only while no fault is active."""
        left_s, last_s = SERVED_TIMEOUT_S, time.monotonic()
        since_s = last_s
        while not await self._served_since(since_s):
            now_s = time.monotonic()
            if not self.active:
                left_s -= now_s - last_s
            last_s = now_s
            if left_s <= 0:
                self.unserved.append(f"no write was confirmed within {SERVED_TIMEOUT_S:g} s")
                return
            await asyncio.sleep(PROBE_PAUSE_S)

    async def _served_since(self, since_s: float) -> bool:
        """Send a probe, unless another caller's probe from after that time has been confirmed."""
        async with self._probing:
            sent_s = time.monotonic()
            if self._confirmed_sent_s < since_s and await self._served():
                self._confirmed_sent_s = sent_s
        return self._confirmed_sent_s >= since_s

    async def _served(self) -> bool:
        try:
            await next(self._clients).enqueue(
                PROBE_TOPIC, task_id=f"probe-{next(self._numbers)}", timeout_s=PROBE_TIMEOUT_S
            )
        except DdqError:
            return False
        return True


def _note(
    event: FaultEvent, phase: Literal["inject", "heal"], *, verified: bool = True, detail: str = ""
) -> FaultNote:
    step, stays = event.step, event.phase is FaultPhase.STAYS
    return FaultNote(step.kind, step.target, phase, verified, detail, event.number, stays)


__all__ = ["PROBE_TOPIC", "FaultRecorder"]
