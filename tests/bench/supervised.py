"""Measures ``ddq work --processes`` against its targets, and exits with 1 if it misses one.

    python -m tests.bench.supervised [leak] [overrun] [scaling]

The rates need a quiet machine with two cores. This module is also the App that the workers run.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from ddq.app import App
from ddq.client import NewTask, RetryPolicy, SyncClient
from ddq.config import MIB
from ddq.processes.work.child import resident_bytes
from ddq.testing.embedded import running_server

DDQ = [sys.executable, "-c", "import sys; from ddq.cli import main; sys.exit(main())"]
WINDOW_S = 6.0
ONE_ATTEMPT = RetryPolicy(max_attempts=1)

app = App("bench")
leaked: list[bytes] = []


@app.task
def work(number: int, cpu_ms: int, leak_bytes: int) -> None:
    until_s = time.thread_time() + cpu_ms / 1_000
    while time.thread_time() < until_s:
        sum(range(1_000))
    leaked.append(b"x" * leak_bytes)
    sys.stdout.write(f"{number} {os.getpid()} {resident_bytes()} {time.monotonic()}\n")


class Run(NamedTuple):
    number: float
    pid: float
    resident_bytes: float
    ended_s: float


class Bench(NamedTuple):
    client: SyncClient
    worker: subprocess.Popen[bytes]
    output: Path

    def enqueue(self, count: int, cpu_ms: int = 0, leak_bytes: int = 0) -> None:
        call = b'{"function":"work","arguments":{"number":%d,"cpu_ms":%d,"leak_bytes":%d}}'
        tasks = [
            NewTask(call % (number, cpu_ms, leak_bytes), retry_policy=ONE_ATTEMPT)
            for number in range(count)
        ]
        for result in self.client.enqueue_batch(app.topic, tasks):
            result.unwrap()

    def runs(self) -> list[Run]:
        return [Run(*map(float, line.split())) for line in self.output.read_text().split("\n")[:-1]]

    def wait(self, condition: Callable[[list[Run]], bool]) -> None:
        until_s = time.monotonic() + 120
        while not condition(self.runs()):
            if self.worker.poll() is not None or time.monotonic() > until_s:
                raise SystemExit("the worker has exited or makes no progress")
            time.sleep(0.5)

    def rate(self, processes: int) -> float:
        """Return the tasks per second, once this many processes have run a task."""
        self.wait(lambda runs: len({run.pid for run in runs}) >= processes)
        began_s = time.monotonic()
        time.sleep(WINDOW_S)
        return sum(0 <= run.ended_s - began_s < WINDOW_S for run in self.runs()) / WINDOW_S


@contextlib.contextmanager
def working(flags: str) -> Iterator[Bench]:
    with (
        running_server() as address,
        SyncClient(address) as client,
        tempfile.NamedTemporaryFile("ab") as output,
    ):
        command = [*DDQ, "work", "tests.bench.supervised:app", "--address", address, *flags.split()]
        with subprocess.Popen(command, stdout=output) as worker:
            try:
                yield Bench(client, worker, Path(output.name))
            finally:
                worker.terminate()


def leak() -> tuple[bool, str]:
    count, limit_mib, leak_bytes = 5_000, 300, MIB // 2
    with working(f"--processes 2 --max-memory-per-process {limit_mib}MiB --count {count}") as bench:
        bench.enqueue(count, leak_bytes=leak_bytes)
        bench.worker.wait(600)
        runs = bench.runs()
    is_once = sorted(run.number for run in runs) == list(range(count))
    peak_bytes = max(run.resident_bytes for run in runs)
    # The allocator rounds a task's block up to whole pages.
    is_bounded = peak_bytes <= limit_mib * MIB + leak_bytes + os.sysconf("SC_PAGESIZE")
    return is_once and is_bounded, (
        f"{len(runs)} runs in {len({run.pid for run in runs})} processes, each once: {is_once}; "
        f"peak {peak_bytes / MIB:.2f} MiB (target: {limit_mib} + {leak_bytes / MIB})"
    )


def overrun() -> tuple[bool, str]:
    with working("--processes 1 --concurrency 4 --max-run 1s") as bench:
        bench.enqueue(1_600, cpu_ms=5)
        before = bench.rate(1)
        bench.wait(lambda runs: len(runs) >= 1_600)
        bench.enqueue(1, cpu_ms=10**9)
        bench.enqueue(5_000, cpu_ms=5)
        after = bench.rate(2)
    return after >= 0.9 * before, (
        f"{before:.0f} tasks/s before an endless loop and {after:.0f} after the replacement: "
        f"{after / before:.2f} (target: 0.9)"
    )


def scaling() -> tuple[bool, str]:
    rates = []
    for processes in (1, 2):
        with working(f"--processes {processes}") as bench:
            bench.enqueue(1_000, cpu_ms=50)
            rates.append(bench.rate(processes))
    one, two = rates
    return two >= 1.6 * one, (
        f"{one:.1f} tasks/s in one process and {two:.1f} in two: {two / one:.2f} (target: 1.6)"
    )


def main() -> int:
    known = {"leak": leak, "overrun": overrun, "scaling": scaling}
    if not known.keys() >= set(sys.argv[1:]):
        raise SystemExit(__doc__)
    results = {name: known[name]() for name in sys.argv[1:] or known}
    for name, (is_met, text) in results.items():
        print(f"{name}: {'met' if is_met else 'MISSED'}: {text}")
    return int(not all(is_met for is_met, _ in results.values()))


if __name__ == "__main__":
    sys.exit(main())
