"""Measures, from a separate process, how long the processes of a run wait for a CPU.

Linux counts how long each process was runnable but not running (/proc/PID/schedstat). On a busy
machine that is hundreds of milliseconds per second. That count misses a stall of the whole machine,
so the measuring process (the *probe*) also records how late its own timer fires, in samples of the
kind ``timer``. The checker subtracts these delays, so that it does not blame ddq for them.

The probe finds local schedulers, servers and data nodes by their working directory in the run's
folder, and the application's producer and workers as children of the same harness process. It
names each process after the log file to which its stderr goes.

For chaos/runner/calm_pace.py, the probe also records how many cores are available to the run: all
cores, minus the machine's CPU time that no process of the run has used. It measures their speed
too, because another virtual machine on the same physical core halves it without any visible load.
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

def is_of_run(pid):
    ancestor = int(pid)
    while ancestor and ancestor != os.getppid():
        ancestor = parent_of(ancestor)
    # A container does not descend from the harness.
    return bool(ancestor) or (os.readlink(f"/proc/{pid}/cwd") + "/").startswith(folder + "/")

def cpu_ticks():
    # Returns the time, the CPU ticks of the machine, and those of each process of the run.
    with open("/proc/stat") as file:
        rows = [row for row in map(str.split, file) if row and row[0] in cores]
    # The columns are user, nice, system and steal. Interrupts may be the run's own traffic.
    now_s, busy, own = time.monotonic(), sum(int(row[n]) for row in rows for n in (1, 2, 3, 8)), {}
    for pid in of_run:
        try:
            with open(f"/proc/{pid}/stat") as file:
                own[pid] = sum(map(int, file.read().rpartition(")")[2].split()[11:13]))
        except OSError:
            pass
    return now_s, busy, own

def spare_cores(before, after):
    own = sum(count - before[2].get(pid, 0) for pid, count in after[2].items())
    outside_s = max(0, after[1] - before[1] - own) / os.sysconf("SC_CLK_TCK")
    return round(max(0, len(cores) - outside_s / (after[0] - before[0])), 2)

def loop_step_ns(steps=10_000):
    began_ns, total = time.thread_time_ns(), 0
    for step in range(steps):
        total += step
    return (time.thread_time_ns() - began_ns) // steps

def write(kind, process, waited_ms, **more):
    sample = {"at_ms": time.time_ns() // 1_000_000, "kind": kind, "process": process,
              "waited_ms": int(waited_ms), **more}
    print(json.dumps(sample), file=out)

kinds, names, seen_s, looked_s = {}, {}, {}, 0.0
cores = {f"cpu{n}" for n in os.sched_getaffinity(0)} if os.path.isdir("/proc") else set()
of_run, ticks, spare = set(), None, {}
began_s, slept_s = time.monotonic() - time.process_time(), 0.0
while True:
    # Whatever time the probe spent neither computing nor in its requested sleeps.
    late_s = time.monotonic() - began_s - time.process_time() - slept_s
    write("timer", "probe", late_s * 1_000, **spare)
    spare = {}
    if time.monotonic() - looked_s > 0.5 and os.path.isdir("/proc"):
        looked_s = time.monotonic()
        pids = {pid for pid in os.listdir("/proc") if pid.isdigit()}
        kinds = {pid: kind for pid, kind in kinds.items() if pid in pids}
        seen_s = {pid: seen_s.get(pid, looked_s) for pid in pids}
        # Look more than once: a container's process runs the engine's code for its first seconds.
        for pid in [pid for pid in pids if looked_s - seen_s[pid] < 10 and not kinds.get(pid)]:
            try:
                if pid not in of_run and is_of_run(pid):
                    of_run.add(pid)
                kinds[pid] = kind_of(pid)
                if kinds[pid] is None:
                    seen_s[pid] = looked_s
                elif kinds[pid]:
                    names[pid] = name_of(pid)
            except (OSError, ValueError):
                pass
        of_run &= pids
        before, ticks = ticks, cpu_ticks()
        if before:
            spare = {"spare_cores": spare_cores(before, ticks), "loop_step_ns": loop_step_ns()}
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
