"""Make ``ddq work`` obey signals and max_run even while a hook or a task blocks it."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import logging
import os
import queue
import threading
from collections.abc import Callable, Iterator

from ddq.cli.common.exits import ExitCode
from ddq.cli.work.freeze_guard import BEAT_S, FreezeReporter
from ddq.worker import Worker
from ddq.worker.execution import Execution
from ddq.worker.observer import Observer
from ddq.worker.signals import also_on_signals

log = logging.getLogger("ddq.worker")

LOOP_MAX_S = 1.0
"""An event loop that has not handled the second signal within this time is blocked."""
EXIT_MAX_S = 20.0
"""The time from the second signal to the exit: enough for the worker to release its tasks."""
BLOCKING_MAX_S = 20.0
"""How long a handler that counts as hung may still block the event loop, and so the worker."""


class Watchdog:
    """Ends the process if it is frozen, or does not leave the block soon after the second signal.

    The block must include ``asyncio.run``, which waits for the threads of ``asyncio.to_thread``.

    Args:
        is_supervised: this process is a child of ``--processes``.
    """

    def __init__(self, *, is_supervised: bool = False) -> None:
        self._is_supervised = is_supervised
        # Unlike an Event, this queue may be used in a signal handler.
        self._signalled: queue.SimpleQueue[Worker | None] = queue.SimpleQueue()
        self._finished = threading.Event()
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Watchdog:
        threading.Thread(target=self._run, name="ddq watchdog", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        self._finished.set()
        self._signalled.put(None)

    @contextlib.contextmanager
    def watching(self, worker: Worker, stop: Callable[[], None] | None = None) -> Iterator[None]:
        """Watch this worker and pass signals to it; use it within ``signals.stopping``.

        Args:
            stop: is called at the first signal instead of the worker's ``stop``.
        """
        is_interrupted = False

        def interrupt() -> None:
            nonlocal is_interrupted
            is_interrupted = True
            self._signalled.put(worker)

        worker.observers.append(_BlockedLoopExit(worker))
        with also_on_signals(stop or worker.stop, interrupt), self._monitored(worker):
            yield
        if is_interrupted:
            # The worker may stop before the freeze monitor has passed the signal to the loop.
            raise KeyboardInterrupt

    def _monitored(self, worker: Worker) -> contextlib.AbstractContextManager[None]:
        if os.name != "posix":
            return contextlib.nullcontext()
        try:
            # In a container without an init, each replacement would leave a detached zombie.
            reporter = FreezeReporter(self._stack, detaches=not self._is_supervised)
        except (OSError, ValueError) as error:
            log.warning("the worker runs without its freeze monitor: %(error)s", {"error": error})
            return contextlib.nullcontext()
        worker.observers.append(reporter)
        threading.Thread(target=self._beat, args=(reporter,), name="ddq beats", daemon=True).start()
        return reporter.showing_signals()

    def _beat(self, reporter: FreezeReporter) -> None:
        reporter.beat()
        while not self._finished.wait(BEAT_S):
            reporter.beat()

    def _run(self) -> None:
        if (worker := self._signalled.get()) is None or self._finished.wait(LOOP_MAX_S):
            return
        worker.stop(now=True)
        if not self._finished.wait(EXIT_MAX_S - LOOP_MAX_S):
            _exit("a hook or a task still blocks the worker; exiting anyway", ExitCode.INTERRUPTED)


class _BlockedLoopExit(Observer):
    """Stops a worker whose event loop a hung handler blocks, since it can take no more tasks."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._hung: set[Execution] = set()
        self._has_stopped = False

    def hung(self, execution: Execution) -> None:
        if execution.run is not None:
            self._hung.add(execution)
            asyncio.get_running_loop().call_later(BLOCKING_MAX_S, self._check, execution)

    def _check(self, execution: Execution) -> None:
        if execution.is_in_loop:
            self._has_stopped = True
            self._worker.stop()
        else:
            self._hung.discard(execution)

    def closed(self) -> None:
        if self._has_stopped or any(execution.is_in_loop for execution in self._hung):
            _exit("a task beyond its max_run blocks the event loop; exiting", ExitCode.FAILED)


def _exit(message: str, status: ExitCode) -> None:
    # Not through sys.stderr, whose lock the blocked code may hold.
    with contextlib.suppress(OSError):
        os.write(2, f"ddq: {message}\n".encode())
        faulthandler.dump_traceback(2)
    os._exit(status)
