"""Lets ``ddq work`` follow a worker's handlers, even while the application's loop is blocked."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ddq.worker.execution import Execution
from ddq.worker.handlers import Ended


class Observer:
    """Receives the events of one worker, in the worker's own thread. The defaults do nothing."""

    can_adopt = False
    """Whether the observer can end a handler, together with its process; see ``adopt``."""
    allows_passing = True
    """Whether a slot may go to the next job before ``ended`` is called; see ``passed``."""

    def opened(self, retire: Callable[[], None]) -> None:
        """Note that the start hooks have run, and that the worker is about to take tasks.

        Args:
            retire: stops the worker once its running handlers have finished, without a time limit.
        """

    def starting(self, executions: Sequence[Execution]) -> None:
        """Note executions that have got a slot, before their handlers can begin."""

    def ended(self, ends: Sequence[Ended]) -> None:
        """Note executions that have ended, before their free slots are used again."""

    def passed(self, returned: Execution, successor: Execution) -> None:
        """Note that a handler has returned and passed its slot on. This runs in its thread.

        It replaces ``starting`` for the successor; ``ended`` still follows for both.
        """

    def hung(self, execution: Execution) -> None:
        """Note a handler that runs on long after its max_run."""

    def adopt(self, execution: Execution, error: str | None) -> None:
        """Take over the lease of a handler that still runs when the worker stops.

        Args:
            error: fails the attempt once the handler has ended. With None, the task is released.
        """

    def closed(self) -> None:
        """Note that the worker has reported its last result. The stop hooks have yet to run."""
