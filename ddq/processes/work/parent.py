"""The parent's side of ``ddq work``. The parent never imports the application."""

from __future__ import annotations

import asyncio
import json
import logging
import signal
import time
from dataclasses import asdict, replace
from typing import Any

from ddq.base.child import reap_orphans
from ddq.base.exit_codes import ExitCode
from ddq.processes.child_handle import Child
from ddq.processes.supervisor import Exit, Policy, describe_exit
from ddq.processes.work.adoption import Adoption
from ddq.processes.work.child import STATS_PERIOD_S, Assignment, dump_signal
from ddq.processes.work.freezes import FreezeWatch
from ddq.processes.work.task_board import clear_board, read_board
from ddq.telemetry.health import STOPPING, Readiness
from ddq.worker import Verdict, WorkerStats
from ddq.worker.completer import STOP_TIMEOUT_S

log = logging.getLogger("ddq.worker")

SLOW_START_S = 30.0
"""A child that is not ready after this time is reported, and prints its stacks."""
_LASTING_ERRORS = frozenset({ExitCode.USAGE, ExitCode.DENIED})
_SIGNAL_STATUS = 128
_CRASHES_MAX_COUNT = 10


class WorkerPolicy(Policy):
    """Divides --count among the children, adds up their results, and classifies their exits.

    Attributes:
        stats: the deliveries of the children that have exited; None if none had a worker.
        status: the exit status of the first child whose failure ends the command, or 0.
    """

    def __init__(self, assignment: Assignment, processes: int, count: int | None) -> None:
        self._assignment = replace(assignment, reports_starts=count is not None, announces=True)
        self._jobs_left = {
            number: len(range(number - 1, count, processes))
            for number in range(1, processes + 1)
            if count is not None
        }
        self._is_stopping = False
        self._crashes: dict[int, list[str]] = {}
        self._gone: dict[int, asyncio.Event] = {}
        self._watches: dict[Child, FreezeWatch] = {}
        self._adoptions: set[asyncio.Task[None]] = set()
        self.stats: WorkerStats | None = None
        self.status = 0

    def options(self, number: int, shared: bytes) -> bytes:  # noqa: ARG002 - see Policy
        """Return a child's Assignment."""
        limits = filter(None, (self._assignment.max_jobs, self._jobs_left.get(number)))
        assignment = replace(
            self._assignment,
            max_jobs=min(limits, default=None),
            crashes=self._crashes.get(number, ()),
        )
        self._assignment = replace(self._assignment, announces=False)
        return json.dumps(asdict(assignment)).encode()

    def started(self, child: Child) -> None:
        """Keep the leases that the child hands over, and report a slow start."""
        gone = self._gone[child.number] = asyncio.Event()

        def adopt(request: dict[str, Any]) -> None:
            task = asyncio.create_task(Adoption(**request).keep(child, gone), name="ddq adoption")
            self._adoptions.add(task)
            task.add_done_callback(self._adoptions.discard)

        child.on_request = adopt
        if self._assignment.board_fd is not None:
            self._watches[child] = FreezeWatch(child, self._assignment.board_fd)
        asyncio.get_running_loop().call_later(SLOW_START_S, _report_slow_start, child)

    async def watch(self) -> None:
        """Kill frozen children, and reap the orphans of tasks, until this is cancelled."""
        while True:
            await asyncio.sleep(STATS_PERIOD_S)
            reap_orphans({child.pid for child in self._watches})
            for watch in self._watches.values():
                watch.check()

    def readiness(self) -> Readiness:
        """Report ready while any child has a worker. Safe in any thread."""
        if self._is_stopping:
            return Readiness(ready=False, reasons={"stop": STOPPING})
        if any(watch.is_working for watch in [*self._watches.values()]):
            return Readiness(ready=True)
        return Readiness(ready=False, reasons={"processes": "all are starting, ending or frozen"})

    def pass_on(self, number: signal.Signals) -> None:
        """Send a signal to all children."""
        for child in self._watches:
            child.signal(number)

    def suspend(self) -> None:
        """Obey Ctrl-Z, which does not reach the sessions of the children."""
        self.pass_on(signal.SIGSTOP)
        signal.raise_signal(signal.SIGSTOP)
        self.pass_on(signal.SIGCONT)

    async def join(self) -> None:
        """Wait until the results of the adopted leases are reported; in a stop, only briefly."""
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S if self._is_stopping else None):
                await asyncio.gather(*self._adoptions)
        except TimeoutError:
            log.warning(
                "could not report the results of stopped handlers in time; their attempts fail "
                "when their leases expire"
            )

    def stop(self, child: Child) -> None:
        """Request a graceful stop; see ParentLink."""
        self._is_stopping = True
        self._end_grace(child, self._assignment.grace_s)
        child.hang_up()

    def hurry(self, child: Child) -> None:
        """Give a child its first and its second signal."""
        child.signal(signal.SIGTERM)
        child.signal(signal.SIGINT)
        self._end_grace(child, 0)

    def _end_grace(self, child: Child, after_s: float) -> None:
        if watch := self._watches.get(child):
            watch.stop_by_s = min(watch.stop_by_s, time.monotonic() + after_s)

    def exited(self, child: Child) -> Exit:
        """Record a child's results, and classify its exit."""
        assert child.status is not None
        if child.info is not None and not child.report.get("drained"):
            # The subprocess of an unfinished task would run beside the task's next attempt.
            child.kill_session()
        self._watches.pop(child, None)
        if gone := self._gone.pop(child.number, None):
            gone.set()
        self._report_crash(child)
        self._add_stats(child)
        kind = self._classify(child)
        if child.info is not None and kind is not Exit.FATAL:
            self._assignment = replace(self._assignment, has_predecessor=True)
        status = child.report.get("status", child.status)
        if kind is Exit.FATAL:
            status = status or ExitCode.FAILED
        if kind is Exit.FATAL or (self._is_stopping and child.info is not None):
            self.status = self.status or (status if status >= 0 else _SIGNAL_STATUS - status)
        elif child.number in self._jobs_left:
            self._jobs_left[child.number] -= child.report.get("started", 0)
            if self._jobs_left[child.number] <= 0:
                return Exit.FINISHED
        return kind

    def _report_crash(self, child: Child) -> None:
        """Log a crash, and keep it for the replacement, which has the application's logging."""
        if (board_fd := self._assignment.board_fd) is None:
            return
        tasks = [row.label for row in read_board(board_fd, child.number)]
        if tasks:
            clear_board(board_fd, child.number)
        crashes = self._crashes.setdefault(child.number, [])
        if child.info is not None:
            crashes.clear()
        if "status" in child.report:
            return
        crash = f"{describe_exit(child)} while it ran {', '.join(tasks) or 'no task'}"
        if tasks:
            log.error("%(crash)s", {"crash": crash})
        if len(crashes) < _CRASHES_MAX_COUNT:
            crashes.append(crash)

    def _classify(self, child: Child) -> Exit:
        report = child.report
        status = report.get("status")
        has_import_failed = not report.get("loaded") and (child.status or 0) >= 0
        if status in _LASTING_ERRORS or (has_import_failed and not self._is_stopping):
            return Exit.FATAL
        # A replacement that finds its server or its database down is tried again.
        if status is None or child.info is None:
            return Exit.CRASHED
        if report["retired"] and status != ExitCode.BROKEN_PIPE:
            return Exit.CRASHED if status else Exit.RETIRED
        return Exit.FATAL if status else Exit.FINISHED

    def _add_stats(self, child: Child) -> None:
        report = child.report
        if "verdicts" not in report:
            return
        stats = self.stats = self.stats or WorkerStats()
        settled = sum(report["verdicts"].values())
        delivered = max(report["delivered"], report.get("started", 0), settled)
        stats.delivered += delivered
        stats.early += report["early"]
        stats.verdicts[Verdict.UNKNOWN] += delivered - settled
        for name, count in report["verdicts"].items():
            stats.verdicts[Verdict(name)] += count


def _report_slow_start(child: Child) -> None:
    if child.settled.is_set():
        return
    step = (
        "connecting or running its start hooks"
        if child.report.get("loaded")
        else "importing the application"
    )
    log.warning(
        "process %(number)d (pid %(pid)d) is still %(step)s after %(after_s)g s, and takes no "
        "tasks; look for the cause in its stacks on stderr",
        {"number": child.number, "pid": child.pid, "step": step, "after_s": SLOW_START_S},
    )
    child.signal(dump_signal())
