"""A ``ddq work`` command as a target of faults. Its child process has the relay."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from signal import Signals

from chaos.clusters.process.launch import Child, launch, parents, process_state


class _Command(Child):
    """Pauses and resumes the child instead of the parent. A killed parent takes its child along."""

    @property
    def stopped(self) -> bool:
        return any(process_state(pid) == "T" for pid in self._workers())

    async def send(self, number: Signals) -> None:
        if number not in {Signals.SIGSTOP, Signals.SIGCONT}:
            await super().send(number)
            return
        for pid in self._workers():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def _workers(self) -> list[int]:
        return [pid for pid, parent in parents().items() if parent == self.pid]


async def launch_worker(
    command: Sequence[str], *, log: Path, cwd: Path, env: Mapping[str, str] | None = None
) -> Child:
    """Start ``ddq work``; see ``launch``."""
    parent = await launch(command, log=log, cwd=cwd, env=env)
    return _Command(parent._process, log)  # noqa: SLF001 - the same process in a subclass
