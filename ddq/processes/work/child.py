"""The child's side of ``ddq work``: decides when to retire, and informs the parent."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import json
import logging
import mmap
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from ddq.client import Access
from ddq.config import MIB
from ddq.processes.work.adoption import Adoption, with_absolute_paths
from ddq.processes.work.task_board import TaskBoard
from ddq.worker import Worker
from ddq.worker.execution import NOT_STARTED, Execution
from ddq.worker.handlers import Ended
from ddq.worker.observer import Observer

log = logging.getLogger("ddq.worker")

STATS_PERIOD_S = 1.0
EXIT_MARGIN_S = 20.0
"""A child that is being replaced has the grace period plus this time for its hooks and its exit."""
THREADS_MAX_S = 3.0
"""How long threads and atexit functions may delay the exit while the parent keeps a lease."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The parent's instructions for one child.

    Attributes:
        arguments: the parent's command line.
        max_jobs: the number of handlers after which the child exits.
        reports_starts: whether --count needs the number of handlers even if the child crashes.
        announces: whether the child prints the lines with which the command starts.
        has_predecessor: an earlier child has worked, so a proxy's 404 is an outage.
        board_fd: the file of the TaskBoard.
        stdin_fd: the parent's standard input, for ``breakpoint()``.
        crashes: the crashes of earlier children, for the application's log.
    """

    arguments: list[str]
    grace_s: float
    max_jobs: int | None = None
    max_memory_bytes: int | None = None
    reports_starts: bool = False
    announces: bool = False
    has_predecessor: bool = False
    board_fd: int | None = None
    stdin_fd: int | None = None
    crashes: Sequence[str] = ()


def dump_signal() -> signal.Signals:
    """Return the signal at which a child prints the stacks of its threads, without the GIL."""
    return getattr(signal, "SIGRTMAX", signal.SIGXCPU)


class ParentLink(Observer):
    """A child's connection to its parent. parent.py reads the reports.

    The parent requests a stop by closing its side. A signal would count as the second signal under
    systemd, which sends SIGTERM to all processes of a service.
    """

    can_adopt = True

    def __init__(self, connection: socket.socket, number: int, assignment: Assignment) -> None:
        self.number = number
        self.assignment = assignment
        self._connection = connection
        self._sending = threading.Lock()
        self._worker: Worker | None = None
        self._retire: Callable[[], None] = lambda: None
        self._started_count = 0
        self._running: set[Execution] = set()
        # The count of starts and the memory limit need a turn between each two tasks of a slot.
        limits = assignment.max_jobs, assignment.max_memory_bytes
        self.allows_passing = limits == (None, None) and not assignment.reports_starts
        self._is_retiring = self._is_stop_wanted = self._has_dumped = False
        self._handed_over: list[Execution] = []
        self._address, self._access = "", Access()
        board_fd = assignment.board_fd
        self._board = Observer() if board_fd is None else TaskBoard(board_fd, number)
        threading.Thread(target=self._wait_for_stop, name="ddq parent", daemon=True).start()

    def loaded(self) -> None:
        """Report that the application was imported."""
        self._report(loaded=True)

    def connects_to(self, address: str, access: Access) -> None:
        """Note how the parent can reach the worker's server."""
        self._address, self._access = with_absolute_paths(address, access)

    def attach(self, worker: Worker) -> None:
        """Follow a worker that is about to run."""
        self._worker = worker
        worker.observers += self, self._board
        if self.assignment.has_predecessor:
            worker._client._route.has_worked = True  # noqa: SLF001 - no option for applications
        if self._is_stop_wanted:
            worker.stop()

    def stop(self) -> None:
        """Stop the worker within its grace period. A parent that still runs replaces the child."""
        assert self._worker is not None
        self._is_retiring = True
        self._worker.stop()

    def stopped(self) -> None:
        """Note that the worker and its stop hooks have ended."""
        if self._handed_over:
            # An async handler that ignores its cancellation keeps the event loop from closing.
            self.exiting(0)

    def exiting(self, status: int) -> None:
        """Report the command's exit status, which tells an orderly exit from a crash."""
        self._report(status=status, retired=self._is_retiring, **self._stats())
        if self._handed_over:
            self._send({"exits_within_s": THREADS_MAX_S})
        elif status:
            self._limit_exit()

    def _wait_for_stop(self) -> None:
        with contextlib.suppress(OSError):
            self._connection.recv(1)
        self._is_stop_wanted = True
        if self._worker is not None:
            self._worker.stop()
        else:
            os.kill(os.getpid(), signal.SIGTERM)

    # In the worker's thread

    def opened(self, retire: Callable[[], None]) -> None:
        """Report that the child is ready."""
        self._retire = retire
        # Only now, since a start hook may set up the logging.
        for crash in self.assignment.crashes:
            log.error("this process replaces a crashed worker: %(crash)s", {"crash": crash})
        self._send({"ready": {}})
        self._report_periodically(0)
        if used_bytes := self._excessive_bytes():
            log.warning(
                "process %(number)d uses %(used_mib)d MiB before its first task, so it will be "
                "replaced after every task; raise --max-memory-per-process",
                {"number": self.number, "used_mib": used_bytes // MIB},
            )

    def starting(self, executions: Sequence[Execution]) -> None:
        """Count the handlers."""
        self._running.update(executions)
        self._count(len(executions))

    def ended(self, ends: Sequence[Ended]) -> None:
        """Retire above the memory limit, before another task can add to the memory."""
        self._running.difference_update(execution for execution, _ in ends)
        self._count(-sum(outcome is NOT_STARTED for _, outcome in ends))
        if not self._is_retiring and (used_bytes := self._excessive_bytes()):
            log.warning(
                "process %(number)d uses %(used_mib)d MiB, more than --max-memory-per-process; it "
                "will be replaced when its running tasks have finished",
                {"number": self.number, "used_mib": used_bytes // MIB},
            )
            self._is_retiring = True
            self._retire()

    def adopt(self, execution: Execution, error: str | None) -> None:
        """Pass a lease to the parent, which reports the attempt after this process has ended."""
        job = execution.job
        lease = job.topic, job.id, job.lease.token.hex(), execution.lease_s, job.deadline_s
        # A series has unlimited attempts, and its next attempt plans the next run.
        is_final = job.failed_run is None and job.is_last_attempt
        adoption = Adoption(self._address, asdict(self._access), *lease, error, is_final)
        self._handed_over.append(execution)
        self._send({"request": asdict(adoption)})

    def hung(self, execution: Execution) -> None:
        """Stop, since only the exit of the process ends this handler."""
        log.error(
            "the handler of %(topic)s/%(task)s ignores max_run; process %(number)d will be "
            "replaced when its other tasks have finished or been released; see the stacks",
            {"topic": execution.job.topic, "task": execution.job.id, "number": self.number},
        )
        # A dump shows all handlers, and delays the heartbeats of the healthy tasks.
        if not self._has_dumped:
            self._has_dumped = True
            faulthandler.dump_traceback(2)
        self.stop()

    def closed(self) -> None:
        """Make sure that a stop hook or a leftover thread cannot prevent the replacement."""
        limit = self.assignment.max_jobs
        self._is_retiring |= limit is not None and self._started_count >= limit
        self._report(drained=not (self._running or self._handed_over), **self._stats())
        if any(execution.is_in_loop for execution in self._handed_over):
            # The handler blocks the event loop, so no stop hook can run.
            self._send({"exits_within_s": THREADS_MAX_S})
        elif self._is_retiring or self._handed_over:
            self._limit_exit()

    def _excessive_bytes(self) -> int | None:
        """Return the resident memory if it is above the limit."""
        limit = self.assignment.max_memory_bytes
        return used if limit is not None and (used := resident_bytes()) > limit else None

    def _count(self, started: int) -> None:
        self._started_count += started
        if started and self.assignment.reports_starts:
            self._report(started=self._started_count)

    def _report_periodically(self, beats: int) -> None:
        self._report(beats=beats, **self._stats())
        asyncio.get_running_loop().call_later(STATS_PERIOD_S, self._report_periodically, beats + 1)

    # In any thread

    def passed(self, returned: Execution, successor: Execution) -> None:  # noqa: ARG002
        """Note the successor as running."""
        self._running.add(successor)

    def _limit_exit(self) -> None:
        if self._handed_over or not self._is_stop_wanted:
            self._send({"exits_within_s": self.assignment.grace_s + EXIT_MARGIN_S})

    def _stats(self) -> dict[str, Any]:
        if self._worker is None:
            return {}
        stats = self._worker.stats
        verdicts = {verdict.value: count for verdict, count in stats.verdicts.items()}
        return {"delivered": stats.delivered, "early": stats.early, "verdicts": verdicts}

    def _report(self, **facts: object) -> None:
        self._send({"report": facts})

    def _send(self, document: dict[str, Any]) -> None:
        with self._sending, contextlib.suppress(OSError):
            self._connection.sendall(json.dumps(document).encode() + b"\n")


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak on a system without /proc."""
    try:
        descriptor = os.open("/proc/self/statm", os.O_RDONLY)
    except OSError:
        import resource  # noqa: PLC0415 - missing on Windows

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024
    try:
        return int(os.read(descriptor, 256).split()[1]) * mmap.PAGESIZE
    finally:
        os.close(descriptor)
