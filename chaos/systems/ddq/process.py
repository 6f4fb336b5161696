"""One process of ddq, as a target of faults."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from chaos.clusters import Ability, ClusterError, NotAvailableError
from chaos.clusters.process.fakeclock import FakeClock
from chaos.clusters.process.launch import Child, launch
from chaos.eventually import eventually
from chaos.log_notes import note_exit
from chaos.systems.ddq.http import ask_http, offset_ms

METRICS_PORT = 9_100
_RESTART_PAUSE_S = 0.5
_STOP_TIMEOUT_S = 60.0


class Launcher(Protocol):
    """Starts a program; see ``launch``."""

    async def __call__(
        self, command: Sequence[str], *, log: Path, cwd: Path, env: Mapping[str, str] | None = None
    ) -> Child: ...


@dataclass(eq=False, slots=True)
class DdqProcess:
    """One process of ddq; a ``Target``, and ``Clocked``.

    As under any supervisor, a process that exits by itself is started again. The exit is noted in
    its log, where chaos/checker/crashes.py judges it.

    Attributes:
        command: starts it, the same each time.
        says: words in its log that show that it is ready.
        launcher: what starts it.
        clock: its own one, if it can be shifted.
        failpoint: a file that names the point at which it is to die; see failpoints.py.
        ended_count: how often it has ended by itself and been started again.
    """

    name: str
    ip: str
    command: Sequence[str]
    folder: Path
    says: str
    launcher: Launcher = launch
    clock: FakeClock | None = None
    failpoint: Path | None = None
    ended_count: int = 0
    _child: Child | None = field(default=None)
    _keeper: asyncio.Task[None] | None = field(default=None)
    _log_start: int = 0
    env: Mapping[str, str] = field(default_factory=dict)

    @property
    def log(self) -> Path:
        """Its output since the first start."""
        return self.folder / f"{self.name}.log"

    async def restart(self) -> None:
        """Starts it; returns when it was started, not when it is ready."""
        if self.alive():
            raise ClusterError(f"{self.name} runs; kill it before it is started again")
        child = await self._launch()
        self._keeper = asyncio.create_task(self._keep(child), name=f"chaos keeps {self.name}")

    async def _launch(self) -> Child:
        self._log_start = self.log.stat().st_size if self.log.exists() else 0
        self._child = await self.launcher(
            self.command,
            log=self.log,
            cwd=self.folder,
            env={
                "GRPC_VERBOSITY": "NONE",
                **self.env,
                **(self.clock.environment() if self.clock else {}),
            },
        )
        return self._child

    async def _keep(self, child: Child) -> None:
        while True:
            note_exit(self.log, await child.wait())
            await asyncio.sleep(_RESTART_PAUSE_S)
            child = await self._launch()
            self.ended_count += 1

    async def _stop_keeping(self) -> None:
        """From now on it is not started again when it ends."""
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            keeper.cancel()
            await asyncio.gather(keeper, return_exceptions=True)

    def last_words(self) -> str:
        """Return the end of its log, for an error message."""
        return self._child.last_words() if self._child else "it was never started"

    def ready(self) -> bool:
        """Whether it has said so since its last start."""
        if not self.alive():
            return False
        with self.log.open("rb") as log:
            log.seek(self._log_start)
            return self.says.encode() in log.read()

    async def kill(self) -> None:
        """SIGKILL; returns when it is gone."""
        await self._stop_keeping()
        if self._child is not None:
            await self._child.kill()

    async def terminate(self) -> None:
        """Send SIGTERM, and wait until the process has exited.

        Raises:
            ClusterError: it did not exit in time, and was killed.
        """
        await self._stop_keeping()
        if self._child is not None and self._child.alive:
            was_ready = self.ready()
            await self._child.send(signal.SIGTERM)
            try:
                status = await asyncio.wait_for(self._child.wait(), _STOP_TIMEOUT_S)
            except TimeoutError:
                await self._child.kill()
                problem = f"{self.name} still ran {_STOP_TIMEOUT_S:g} s after SIGTERM"
                raise ClusterError(f"{problem} (see {self.log})") from None
            if status and was_ready:
                note_exit(self.log, status)

    async def pause(self) -> None:
        """SIGSTOP; returns when the kernel has stopped it."""
        if self._child is None or not self._child.alive:
            raise ClusterError(f"{self.name} is down and cannot be stopped")
        await self._child.send(signal.SIGSTOP)
        child = self._child
        await eventually(
            lambda: child.stopped or not child.alive,
            _STOP_TIMEOUT_S,
            f"{self.name} did not stop on SIGSTOP",
            poll_s=0.001,
        )

    async def resume(self) -> None:
        """SIGCONT."""
        if self._child is not None:
            await self._child.send(signal.SIGCONT)

    def alive(self) -> bool:
        """Whether its process exists."""
        return self._child is not None and self._child.alive

    def paused(self) -> bool:
        """Whether the kernel says that it is stopped."""
        return self.alive() and self._child is not None and self._child.stopped

    def set_failpoint(self, failpoint: str) -> None:
        """The next time that it gets to this point it dies; "": it does not."""
        if self.failpoint is None:
            raise NotAvailableError(f"{Ability.FAILPOINT}: {self.name} was started without any")
        if not failpoint:
            self.failpoint.unlink(missing_ok=True)
            return
        fresh = self.failpoint.with_suffix(".new")
        fresh.write_text(failpoint)
        # Never half a name.
        fresh.replace(self.failpoint)

    async def shift_clock(self, offset_ms: int) -> None:
        """Sets its clock so far from the true one; it sees it within a second."""
        if self.clock is None:
            raise NotAvailableError(f"{Ability.CLOCK}: {self.name} has no clock of its own")
        self.clock.shift(offset_ms)

    async def clock_offset_ms(self) -> int:
        """How far its clock is from the true one, by the Date of its answers."""

        async def date_ms() -> int:
            # A busy process needs seconds for /metrics, which is too long to read a clock by.
            return (await ask_http(self.ip, METRICS_PORT, "/livez")).date_ms

        return await offset_ms(date_ms)


__all__ = ["METRICS_PORT", "DdqProcess", "Launcher"]
