"""Notes when each log grows, so that chaos/history/logs.py can give every line a time."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from typing import BinaryIO

import msgspec

from chaos.history.logs import Growth
from chaos.history.run_folder import Run

PERIOD_S = 0.1


class _LogSizes:
    def __init__(self, run: Run, out: BinaryIO) -> None:
        self._run, self._out = run, out
        self._sizes: dict[str, int] = {}
        self._since_ms = _now_ms()

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(PERIOD_S)
            self.note()

    def note(self) -> None:
        began_ms, sizes = _now_ms(), self._run.log_sizes()
        if grown := {name: size for name, size in sizes.items() if size > self._sizes.get(name, 0)}:
            self._out.write(msgspec.json.encode(Growth(self._since_ms, _now_ms(), grown)) + b"\n")
        self._sizes, self._since_ms = sizes, began_ms


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@contextlib.asynccontextmanager
async def timing_logs(run: Run) -> AsyncIterator[None]:
    """Record the growth of the run's logs until the block ends."""
    with run.log_times.open("wb", buffering=0) as out:
        sizes = _LogSizes(run, out)
        watching = asyncio.create_task(sizes.watch(), name="chaos logs")
        try:
            yield
        finally:
            watching.cancel()
            await asyncio.wait([watching])
            sizes.note()
