"""Runs the parent of ``ddq work``: its signals, its health port and its exit status."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from dataclasses import replace

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import CommandError, complain
from ddq.cli.common.signals import stopping
from ddq.config import StartupError
from ddq.processes import ChildFailedError, ChildKilledError, ProcessSupervisor, Supervised
from ddq.processes.work.child import Assignment
from ddq.processes.work.parent import WorkerPolicy
from ddq.processes.work.task_board import board_file
from ddq.worker import WorkerStats

EXIT_MAX_S = 20.0
"""The time from the second signal to the kill: enough for a worker to release its tasks."""

# The argument `work` keeps gRPC's fork support on; see ddq/cli/__init__.py.
_COMMAND = (sys.executable, "-P", "-m", "ddq.cli.work_process", "work")


async def supervise(
    assignment: Assignment,
    processes: int,
    count: int | None,
    summarize: Callable[[WorkerStats], None],
    health_listen: str | None = None,
) -> int:
    """Run workers in child processes until they finish or are stopped; return the exit status."""
    processes = min(processes, count or processes)
    stack, loop, stop = contextlib.AsyncExitStack(), asyncio.get_running_loop(), asyncio.Event()
    descriptors = [stack.enter_context(board_file(processes)).fileno()]
    assignment = replace(assignment, board_fd=descriptors[0])
    if sys.__stdin__ is not None:
        descriptors.append(stdin_fd := os.dup(0))
        stack.callback(os.close, stdin_fd)
        assignment = replace(assignment, stdin_fd=stdin_fd)
    policy = WorkerPolicy(assignment, processes, count)
    # Only the second signal limits the time of the stop hooks.
    supervised = Supervised(
        _COMMAND, b"", processes, None, EXIT_MAX_S, dies_with_parent=True, descriptors=descriptors
    )
    loop.add_signal_handler(signal.SIGTSTP, policy.suspend)
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        loop.add_signal_handler(number, policy.pass_on, number)
    try:
        with stopping(stop.set, ignores_echo=True):
            async with stack:
                if health_listen is not None:
                    from ddq.telemetry.http import served_registry  # noqa: PLC0415 - rarely used

                    at = await stack.enter_async_context(
                        served_registry(health_listen, None, policy)
                    )
                    complain(f"health at http://{at}/livez and /readyz")
                stack.push_async_callback(policy.join)
                stack.callback(asyncio.create_task(policy.watch(), name="ddq watch").cancel)
                await ProcessSupervisor(supervised, policy).run(stop, lambda _: None)
    except ChildFailedError as error:
        return error.status
    except (ChildKilledError, StartupError) as error:
        raise CommandError(str(error)) from None
    finally:
        if policy.stats is not None and policy.status != ExitCode.BROKEN_PIPE:
            summarize(policy.stats)
    return policy.status or (ExitCode.FAILED if policy.stats and policy.stats.early else 0)
