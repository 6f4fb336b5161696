"""Measures, from a separate process, how long the processes of a run wait for a CPU.

Linux counts how long each process was runnable but not running (/proc/PID/schedstat). On a busy
machine that is hundreds of milliseconds per second. That count misses a stall of the whole machine,
so the measuring process (the *probe*) also records how late its own timer fires, in samples of the
kind ``timer``. The checker subtracts these delays, so that it does not blame ddq for them.

The probe finds local schedulers, servers and data nodes by their working directory in the run's
folder, and the application's producer and workers as children of the same harness process. It
names each process after the log file to which its stderr goes.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path

from chaos.application.driver import DRIVER_MODULE
from chaos.clusters.process.launch import launch
from chaos.history.waits import PERIOD_MS

_PROBE = """
import json, os, sys, time
folder, out = os.path.realpath(sys.argv[1]), open(sys.argv[2], "w", buffering=1)

def parent_of(pid):
    with open(f"/proc/{pid}/stat") as file:
        return int(file.read().rpartition(")")[2].split()[1])

def kind_of(pid):
    where = os.readlink(f"/proc/{pid}/cwd")
    with open(f"/proc/{pid}/cmdline") as file:
        command = file.read().split("\\0")
    if DRIVER_MODULE in command:
        return "driver" if parent_of(pid) == os.getppid() else ""
    if "ddq.cli.work_process" in command:
        # A child of the `ddq work --processes` that a driver has started.
        return "driver" if kind_of(parent_of(parent_of(pid))) == "driver" else ""
    # A container has the run's folder itself as its working directory.
    if (where + "/").startswith(folder + "/"):
        for kind, word in ("scheduler", "scheduler"), ("server", "serve"):
            if word in command:
                return kind
        if "node" in command:
            return None  # `ddq node` turns into the store after a wait of any length.
    is_store = where.startswith(folder + "/store") and "-server" in command[0]
    is_sentinel = "--sentinel" in command or "[sentinel]" in " ".join(command)
    return "store" if is_store and not is_sentinel else ""

def name_of(pid):
    name, extension = os.path.splitext(os.path.basename(os.readlink(f"/proc/{pid}/fd/2")))
    return name if extension == ".log" else ""

def write(kind, process, waited_ms, **more):
    sample = {"at_ms": time.time_ns() // 1_000_000, "kind": kind, "process": process,
              "waited_ms": int(waited_ms), **more}
    print(json.dumps(sample), file=out)

kinds, names, seen_s, looked_s = {}, {}, {}, 0.0
began_s, slept_s = time.monotonic() - time.process_time(), 0.0
while True:
    # Whatever time the probe spent neither computing nor in its requested sleeps.
    write("timer", "probe", (time.monotonic() - began_s - time.process_time() - slept_s) * 1_000)
    if time.monotonic() - looked_s > 0.5 and os.path.isdir("/proc"):
        looked_s = time.monotonic()
        pids = {pid for pid in os.listdir("/proc") if pid.isdigit()}
        kinds = {pid: kind for pid, kind in kinds.items() if pid in pids}
        seen_s = {pid: seen_s.get(pid, looked_s) for pid in pids}
        # Look more than once: a container's process runs the engine's code for its first seconds.
        for pid in [pid for pid in pids if looked_s - seen_s[pid] < 10 and not kinds.get(pid)]:
            try:
                kinds[pid] = kind_of(pid)
                if kinds[pid] is None:
                    seen_s[pid] = looked_s
                elif kinds[pid]:
                    names[pid] = name_of(pid)
            except (OSError, ValueError):
                pass
    for pid, kind in kinds.items():
        if kind:
            try:
                with open(f"/proc/{pid}/schedstat") as file:
                    ran_ns, waited_ns = map(int, file.read().split()[:2])
            except OSError:
                continue
            write(kind, pid, waited_ns // 1_000_000, ran_ms=ran_ns // 1_000_000,
                  name=names.get(pid, ""))
    time.sleep(PERIOD_S)
    slept_s += PERIOD_S
"""


@contextlib.asynccontextmanager
async def processor_waits(folder: Path, path: Path) -> AsyncIterator[None]:
    """Record how long the run's processes wait for a CPU, until the block ends.

    Args:
        folder: the run's folder.
        path: the file for the samples, which chaos/history/waits.py reads.
    """
    child = await launch(_command(folder, path), log=folder / "waits.log", cwd=folder)
    try:
        yield
    finally:
        await child.kill()


def _command(folder: Path, path: Path) -> list[str]:
    places = [str(folder.absolute()), str(path.absolute())]
    # The measuring process recognizes the application's producer and workers by DRIVER_MODULE on
    # their command lines. If it got that name as an argument instead of in its source, it would
    # mistake itself for one of them.
    source = f"DRIVER_MODULE, PERIOD_S = {DRIVER_MODULE!r}, {PERIOD_MS / 1_000}{_PROBE}"
    return [sys.executable, "-I", "-S", "-c", source, *places]


__all__ = ["processor_waits"]
