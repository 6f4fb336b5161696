"""Makes a child process that a handler has forked exit when it leaves the handler."""

from __future__ import annotations

import logging
import os
import sys
import traceback

from ddq.telemetry.logs import once, within_one_event
from ddq.worker.job import current_job

log = logging.getLogger("ddq.worker")


class Forks:
    """Counts the forks that led to this process; comparing pids would cost a system call."""

    count = 0

    @classmethod
    def add(cls) -> None:
        """Count a fork, in the child."""
        cls.count += 1


def _check_fork() -> None:
    setting = os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower()
    if current_job.get() is not None and setting not in {"0", "false"}:
        _warn_once()


@once
def _warn_once() -> None:
    log.warning(
        "a handler has forked, and gRPC's fork support can crash or hang such children: start the "
        "worker with GRPC_ENABLE_FORK_SUPPORT=0, or use multiprocessing's 'spawn', or subprocess "
        "without preexec_fn"
    )


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=Forks.add, after_in_parent=_check_fork)


def end_fork(process: int, error: BaseException | None) -> None:
    """Exit if this process is a child that the handler has forked.

    The child has no worker, so it would wait for work forever, and its parent would wait for it.

    Args:
        process: the value of ``Forks.count`` in the worker's process.
        error: the handler's exception, if any; it sets the exit status as in a Python program.
    """
    if Forks.count == process:
        return
    status = 0
    try:
        if isinstance(error, SystemExit):
            status = _status_of(error)
        elif error is not None:
            status = 1
            sys.stderr.write(within_one_event("".join(traceback.format_exception(error))))
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
    finally:
        # Not SystemExit, which would run the parent's cleanup code.
        os._exit(status)


def _status_of(error: SystemExit) -> int:
    if error.code is None:
        return 0
    if isinstance(error.code, int):
        return error.code & 0xFF
    sys.stderr.write(within_one_event(f"{error.code}\n"))
    return 1
