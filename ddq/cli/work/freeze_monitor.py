"""A program that kills a worker of ``ddq work`` if the worker's interpreter is frozen.

No thread can do that while a task holds the GIL. This file runs as a script and imports only the
standard library, so that its process is small. ddq/cli/work/freeze_guard.py is the worker's side.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import select
import signal
import struct
import sys
import time

TICK_S = 0.25
ECHO_S = 0.5
"""As in ddq.stop_signals: a signal that arrives again within this time counts once."""
DUMP_S = 1.0
"""The time that the worker gets to print its stacks."""

BEAT = struct.Struct("d")
"""The start of the shared memory: when the worker last ran Python code, by its monotonic clock."""
LIMITS = struct.Struct("3d")
"""Follows BEAT: when the first and the last running task exceed max_run, and the lease duration."""


def allowed_silence_s(
    beat_s: float, first_end_s: float, last_end_s: float, lease_s: float
) -> float:
    """Return how long after its last beat a worker may hold the GIL for the sake of its tasks.

    One task must be beyond its max_run. Any other task may be the one that holds the GIL, so that
    task must be beyond its own max_run too, or have lost its lease.
    """
    return max(0.0, first_end_s - beat_s, min(last_end_s - beat_s, lease_s))


def is_paused(pid: int) -> bool:
    """Return whether a signal or a debugger has stopped a process."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
            state = file.read().rpartition(b")")[2]
    except OSError:
        import subprocess  # noqa: PLC0415 - not needed on Linux

        command = ["/bin/ps", "-o", "state=", "-p", str(pid)]
        state = subprocess.run(command, capture_output=True, check=False).stdout
    return state.strip()[:1] in {b"T", b"t"}


def _exists(pid: int) -> bool:
    # A fork of the worker may keep the socket open after the worker has exited.
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True


def _wait_for_freeze(
    worker: int, shared: mmap.mmap, signals_fd: int, loop_fd: int, frozen_s: float
) -> str | None:
    """Return why the worker has to be killed, or None if it has exited."""
    seen, silent_s, signals_count = b"", 0.0, 0
    first_s: dict[int, float] = {}
    while _exists(worker):
        began_s = time.monotonic()
        if select.select([signals_fd], [], [], TICK_S)[0]:
            if not (numbers := os.read(signals_fd, 256)):
                break
            for number in {signal.SIGINT, signal.SIGTERM}.intersection(numbers):
                now_s = time.monotonic()
                signals_count += number not in first_s or now_s - first_s[number] >= ECHO_S
                first_s.setdefault(number, now_s)
            with contextlib.suppress(OSError):
                os.write(loop_fd, numbers)
        if (record := shared[:]) != seen or (silent_s > frozen_s / 2 and is_paused(worker)):
            seen, silent_s = record, 0.0
            continue
        # A longer wait means that this process was paused too, with its container or its machine.
        silent_s += min(time.monotonic() - began_s, TICK_S)
        if signals_count > 1 and silent_s > frozen_s:
            return "it cannot obey the second signal"
        limits = LIMITS.unpack_from(record, BEAT.size)
        if silent_s > frozen_s + allowed_silence_s(*BEAT.unpack_from(record), *limits):
            return "a task is beyond its max_run"
    return None


def main() -> None:
    """Watch the worker until it exits or has been killed."""
    worker, shared_fd, signals_fd, loop_fd, dump_signal, detaches = map(int, sys.argv[1:7])
    if detaches and os.fork():
        return
    shared = mmap.mmap(shared_fd, 0)
    reason = _wait_for_freeze(worker, shared, signals_fd, loop_fd, float(sys.argv[7]))
    if reason is None:
        return
    message = (
        f"ddq: killing the worker (pid {worker}): code that holds the GIL has frozen it, and "
        f"{reason}. Look for that code in these stacks:\n"
    )
    with contextlib.suppress(OSError):
        # A full pipe must not keep the worker alive.
        if select.select([], [2], [], DUMP_S)[1]:
            os.write(2, message.encode())
    for number in (dump_signal, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, number)
            # The descriptor becomes readable when the worker exits.
            select.select([signals_fd], [], [], DUMP_S)


if __name__ == "__main__":
    main()
