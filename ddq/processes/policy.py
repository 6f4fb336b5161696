"""The decisions that a supervisor leaves to its command."""

from __future__ import annotations

import enum
import signal

from ddq.processes.child_handle import Child


class Exit(enum.Enum):
    """What the exit of a process means."""

    CRASHED = enum.auto()
    """The process is replaced after a delay, which grows with each crash."""
    RETIRED = enum.auto()
    """The process is replaced at once."""
    FINISHED = enum.auto()
    """The process is not replaced. The supervisor stops when all processes have finished."""
    FATAL = enum.auto()
    """A replacement would fail too, so the supervisor stops."""


class Policy:
    """The policy for servers: all processes are alike, and none exits unless it is asked to."""

    def options(self, number: int, shared: bytes) -> bytes:  # noqa: ARG002 - for subclasses
        """Return the standard input of a process that is about to start."""
        return shared

    def started(self, child: Child) -> None:
        """Note a new process, before any of its messages is read."""

    def stop(self, child: Child) -> None:
        """Ask a process to stop gracefully."""
        child.signal(signal.SIGTERM)

    def hurry(self, child: Child) -> None:
        """Ask a stopping process to stop at once."""
        # Not SIGTERM again: two equal signals may arrive as one.
        child.signal(signal.SIGINT)

    def exited(self, child: Child) -> Exit:  # noqa: ARG002 - for subclasses
        """Classify an exit. This is called once for each process, also during a stop."""
        return Exit.CRASHED
