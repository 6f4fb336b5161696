"""Shows the progress of a run: a live table on a terminal, or else periodic lines."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from rich.console import Console
from rich.live import Live
from rich.table import Table

REFRESH_S = 0.5
PLAIN_S = 5.0
BRIEF_S = 60.0


@dataclass(slots=True)
class Progress:
    """The current state of a run, updated by the session and the monitors.

    Attributes:
        failovers: the number of failovers so far. As in the checker's ``failovers`` gate, two
            failovers with no confirmed write between them count as one.
        done: returns the number of operations so far.
        unknown: returns how many of them have an unknown outcome.
    """

    title: str
    phase: str = "start"
    faults: dict[str, str] = field(default_factory=dict)
    master: str = "?"
    leader: str = "?"
    failovers: int = 0
    done: Callable[[], int] = lambda: 0
    unknown: Callable[[], int] = lambda: 0
    _began_s: float = field(default_factory=time.monotonic)
    _last: tuple[float, int] | None = None
    _rate: float = 0.0

    def words(self) -> dict[str, str]:
        """Return the current values as text, by column name."""
        now_s, done = time.monotonic(), self.done()
        last_s, last_done = self._last or (self._began_s, 0)
        if now_s - last_s >= 1.0:
            self._rate = (done - last_done) / (now_s - last_s)
            self._last = (now_s, done)
        return {
            "time": f"{now_s - self._began_s:.0f} s",
            "phase": self.phase,
            "fault": ", ".join(self.faults.values()) or "-",
            "master": self.master,
            "failovers": str(self.failovers),
            "leader": self.leader,
            "operations": f"{done:,} ({self._rate:.0f}/s)",
            "unknown": f"{self.unknown():,}",
        }

    def table(self) -> Table:
        """Return the current values as a table, for a terminal."""
        words = self.words()
        table = Table(*words, title=self.title, title_justify="left", box=None, pad_edge=False)
        table.add_row(*words.values())
        return table

    def line(self) -> str:
        """Return the current values as one line, for a log."""
        return "  ".join(f"{name} {word}" for name, word in self.words().items())


@contextlib.asynccontextmanager
async def shown(
    progress: Progress, console: Console, *, verbose: bool = True
) -> AsyncIterator[None]:
    """Show progress until the block ends.

    A terminal gets a live table. Other output gets a line every minute, or every 5 s if verbose.
    """
    if console.is_terminal:
        with Live(
            get_renderable=progress.table,
            console=console,
            refresh_per_second=1 / REFRESH_S,
            transient=not verbose,
        ):
            yield
        return
    if verbose:
        console.print(progress.title, soft_wrap=True, highlight=False)

    async def say() -> None:
        while True:
            await asyncio.sleep(PLAIN_S if verbose else BRIEF_S)
            console.print(progress.line(), soft_wrap=True, highlight=False, markup=False)

    task = asyncio.create_task(say(), name="chaos progress")
    try:
        yield
    finally:
        task.cancel()
