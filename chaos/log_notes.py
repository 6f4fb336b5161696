"""The lines that the harness appends to a process's log, for chaos/checker/crashes.py."""

from __future__ import annotations

from pathlib import Path

NO_GUARD = "harness: the guard of this data node is gone"


def note_exit(log: Path, status: int) -> None:
    """Append to a process's log that the process has exited, and the harness had not killed it."""
    append_line(log, f"harness: the process exited with status {status}")


def append_line(log: Path, line: str) -> None:
    """Append a line of the harness to a log, whose last line may be incomplete."""
    with log.open("a") as file:
        print(f"\n{line}", file=file)
