"""Progress of a long command, on stderr."""

from __future__ import annotations

__lazy_modules__ = ["rich.console"]

import contextlib
import sys
import time
from collections.abc import Callable, Iterator

from rich.console import Console

from ddq.cli.common.exits import complain, one_line

INTERVAL_S = 1.0


@contextlib.contextmanager
def status_line(text: str = "", *, enabled: bool = True) -> Iterator[Callable[[str], None]]:
    """Show a line with a spinner and the elapsed time, and yield a function that sets its text.

    The line appears with its first text and is erased at the end. Nothing is written unless stderr
    is a terminal.
    """
    if not (enabled and sys.stderr.isatty()):
        yield lambda _text: None
        return
    from rich import progress  # noqa: PLC0415 - only a terminal needs it

    display = progress.Progress(
        progress.SpinnerColumn("line"),
        progress.TextColumn("{task.description}", markup=False),
        progress.TimeElapsedColumn(),
        console=Console(file=sys.stderr, soft_wrap=True, highlight=False),
        transient=True,
        # Rich would send stdout to stderr, also when stdout is a pipe.
        redirect_stdout=False,
    )
    task = display.add_task("", total=None)

    def show(text: str) -> None:
        display.update(task, description=one_line(text))
        display.start()

    try:
        if text:
            show(text)
        yield show
    finally:
        if display.live.is_started:
            display.stop()


@contextlib.contextmanager
def shard_progress(text: str) -> Iterator[Callable[[str, int, int], None]]:
    """Yield a reporter of finished shards: a status line on a terminal, else ProgressLines."""
    if not sys.stderr.isatty():
        yield ProgressLines()
        return
    with status_line(text) as show:
        yield lambda phase, done, total: show(_shards(phase, done, total))


def _shards(phase: str, done: int, total: int) -> str:
    return f"{phase} {done} of {total} shards"


class ProgressLines:
    """Prints the first and the last step of each phase, and one line a second in between."""

    def __init__(self) -> None:
        self._phase = ""
        self._printed_s = 0.0

    def __call__(self, phase: str, done: int, total: int) -> None:
        """Report that ``done`` of ``total`` shards have passed a phase, such as "saved"."""
        now_s = time.monotonic()
        if phase != self._phase or done == total or now_s - self._printed_s >= INTERVAL_S:
            self._phase, self._printed_s = phase, now_s
            complain(_shards(phase, done, total))
