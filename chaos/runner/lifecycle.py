"""The two interfaces that ``run_lifecycle`` in run.py combines.

A *driver* is a function that disturbs the deployment: it injects a scenario's faults (nemesis.py),
performs a maintenance procedure, or injects one fault of the durability matrix. A *session* runs
the clients and stores their results.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol, TypeVar


class Session(Protocol):
    """Implements every phase of a run except the injection of faults."""

    def enter(self, phase: str) -> None:
        """Record the start of a phase: load, fault, heal, drain or end."""

    async def start(self) -> None:
        """Wait until the store and the system are healthy, and create the topics."""

    def load(self) -> AbstractAsyncContextManager[None]:
        """Run the clients for the duration of the block."""

    def fault_windows(self) -> AbstractAsyncContextManager[None]:
        """Record the block's faults. On exit, wait until ddq confirms a write after each fault."""

    async def heal(self) -> None:
        """After the faults, wait until a write is confirmed again."""

    async def settle(self) -> None:
        """Wait until the store and the system are healthy, then run the calm phase, if any."""

    async def drain(self) -> None:
        """Stop the producers, and wait until the workers have finished the remaining tasks."""

    async def collect(self) -> None:
        """Save the final contents of the store."""


AnySession = TypeVar("AnySession", bound=Session)
Driver = Callable[[AnySession], Awaitable[None]]
"""Injects faults or runs a procedure. Returns once its faults are healed, except those that are
deliberately left in place for the calm phase."""


@dataclass(frozen=True, slots=True)
class Timing:
    """How long the load runs before the faults begin, and after recovery and any calm phase."""

    before_s: float
    after_s: float


__all__ = ["Driver", "Session", "Timing"]
