"""Applies a plan's operations to one broker and its workers.

The pauses only make the interesting states likely. The oracle reads from the journal which state
each task really had.
"""

import contextlib
import itertools
import os
import signal
import sys
import time
from pathlib import Path

from tests.celery_broker.site import PATIENCE_S
from tests.celery_ecosystem.differential.journal import Journal, select

APPLICATION = "tests.celery_ecosystem.differential.application"
QUIET_S = 0.4
GRACE_S, STALLED_GRACE_S = 15, 2
"""A stopping worker is killed when it has had no task for this long."""


def wait_for(condition, most_s):
    """Return whether a condition came true in time."""
    end_s = time.monotonic() + most_s
    while not (is_true := condition()) and time.monotonic() < end_s:
        time.sleep(0.05)
    return is_true


class Player:
    def __init__(self, plan, broker, site):
        self._plan, self._broker, self._site = plan, broker, site
        self._journal = Journal(site.folder)
        self._app = site.publisher(broker_transport=broker.settings["broker_transport"])
        self._app.conf.task_ignore_result = True
        self._workers = {}
        self._stalled = None
        self._stopping = []
        """The arguments of ``_await_exit`` for the workers that outlast a stall."""

    def play(self):
        """Apply all operations, let workers empty the broker, and return the journal's events."""
        try:
            for verb, *arguments in self._plan.operations:
                getattr(self, verb)(*arguments)
                self._await_quiet()
            self._drain()
        finally:
            if self._stalled:
                self._stalled.send_signal(signal.SIGCONT)
            for process in self._workers.values():
                self._site.kill(process)
            _signal_all(self._site.helpers, signal.SIGKILL)
        return self._journal.read()

    # The operations

    def publish(self, *tasks):
        for task in tasks:
            self._journal.write("publishing", task=task.name)
            options = {"task_id": task.name, "countdown": task.countdown_s or None}
            self._app.send_task(
                task.ack, (task.is_held, task.blocks_s), ignore_result=True, **options
            )
        if self._workers:
            wait_for(self._running, 2)

    def revoke(self, *names):
        self._app.control.revoke([*names])
        for name in names:
            self._journal.write("revoked", task=name)

    def launch(self, worker):
        self._journal.write("launched", worker)
        flags = f"--pool={self._plan.pool}", f"--concurrency={self._plan.concurrency}"
        flags += f"--hostname={worker}@host", "--loglevel=info", "--without-mingle"
        command = sys.executable, "-m", "celery", "-A", APPLICATION, "worker", *flags
        process = self._workers[worker] = self._site.start(
            *command, env={"SHOP_WORKER": worker}, **self._broker.settings
        )
        wait_for(lambda: self._has("ready", worker) or process.poll() is not None, PATIENCE_S)
        assert self._has("ready", worker), f"{worker} did not start:\n{self._site.log}"
        wait_for(lambda: self._running(worker=worker), 2)
        wait_for(lambda: not any(task.blocks_s for task in self._running()), PATIENCE_S)

    def release(self, **fields):
        """Let the running tasks end."""
        for task in self._running(**fields):
            (self._site.folder / f"release-{task.name}").touch()

    def wait(self, seconds):
        time.sleep(seconds)

    def stall(self, part):
        self._stalled = self._broker.processes[part]
        self._stalled.send_signal(signal.SIGSTOP)
        self._journal.write("stalled")

    def resume(self):
        self._journal.write("resumed")
        self._stalled.send_signal(signal.SIGCONT)
        self._stalled = None
        while self._stopping:
            self._await_exit(*self._stopping.pop())

    def warm(self, worker, scope):
        self._journal.write("warm", worker)
        self._workers[worker].send_signal(signal.SIGTERM)
        wait_for(lambda: self._has("stopping", worker) or self._has_exited(worker), PATIENCE_S)
        self._stop(worker, scope)

    def cold(self, worker, scope):
        self._journal.write("cold", worker)
        self._workers[worker].send_signal(signal.SIGQUIT)
        wait_for(lambda: self._has_exited(worker), 1)  # Some pools still wait for their tasks.
        self._stop(worker, scope)

    def kill(self, worker, scope):
        self._journal.write("killed", worker)
        self._end(worker, scope)

    # Ending a worker

    def _stop(self, worker, scope):
        if self._stalled and scope == "process":
            self.release(worker=worker)
            self._stopping.append((worker, scope))
        else:
            self._await_exit(worker, scope)

    def _await_exit(self, worker, scope):
        """Release a stopping worker's tasks until it exits, or has only the broker to wait for."""
        began_s = busy_s = time.monotonic()
        while not self._has_exited(worker):
            self.release(worker=worker)
            if self._is_busy(worker) and not self._has("cold", worker):
                busy_s = time.monotonic()
            if time.monotonic() - busy_s > (STALLED_GRACE_S if self._stalled else GRACE_S):
                self._journal.write("killed", worker)
                break
            if time.monotonic() - began_s > PATIENCE_S:
                self._journal.write("abandoned", worker)  # Unlike a kill, this excuses no loss.
                break
            time.sleep(0.05)
        self._end(worker, scope)

    def _end(self, worker, scope):
        """Kill what is left of a worker. The end of a container also kills the helper."""
        helpers = self._helpers(worker) if scope == "container" else []
        # The helper must not get the time to react to its worker's death.
        _signal_all(helpers, signal.SIGSTOP)
        self._site.kill(self._workers.pop(worker))
        _signal_all(helpers, signal.SIGKILL)
        self._journal.write("container-ended" if scope == "container" else "exited", worker)

    def _drain(self):
        """Run all that is left. Only an empty broker without workers and helpers proves a loss."""
        for name in self._plan.tasks:
            (self._site.folder / f"release-{name}").touch()
        for number in itertools.count(1):
            self._broker.expire_deliveries(self._app)
            # A task that never leaves the broker counts as lost.
            is_emptied = wait_for(lambda: self._broker.is_empty(self._site), PATIENCE_S)
            for worker in [*self._workers]:
                self.warm(worker, "process")
            is_gone = wait_for(lambda: not self._site.helpers, PATIENCE_S)
            assert is_gone, f"a helper outlives its worker:\n{self._site.log}"
            if not is_emptied or self._broker.is_empty(self._site):
                return
            self.launch(f"extra{number}")

    # The state of the run

    def _has(self, kind, worker):
        return bool(select(self._journal.read(), kind, worker=worker))

    def _has_exited(self, worker):
        return self._workers[worker].poll() is not None

    def _is_busy(self, worker):
        events = self._journal.read()
        done = select(events, "left", "skipped", worker=worker)
        return len(select(events, "entered", worker=worker)) > len(done)

    def _running(self, **fields):
        events = select(self._journal.read(), "started", "ended", **fields)
        last = {(each.worker, each.task): each.kind for each in events}
        return [
            self._plan.tasks[task]
            for (worker, task), kind in last.items()
            if kind == "started" and worker in self._workers
        ]

    def _helpers(self, worker):
        found = []
        for pid in self._site.helpers:
            with contextlib.suppress(OSError):
                if f"SHOP_WORKER={worker}\0".encode() in Path(f"/proc/{pid}/environ").read_bytes():
                    found.append(pid)
        return found

    def _await_quiet(self):
        count = None
        while count != (count := len(self._journal.read())):
            time.sleep(QUIET_S)


def _signal_all(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
