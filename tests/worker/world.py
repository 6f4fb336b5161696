"""Real workers in virtual processes, a producer, and the faults that can hit them."""

import asyncio
import contextlib
import functools
import math
from datetime import timedelta
from unittest import mock

from chaos.simulation.world import Entropy
from ddq.client import NewTask, RetryPolicy
from ddq.worker import DeadLetter, Retry, Snooze, Worker
from tests.worker.backend import Backend
from tests.worker.journal import Journal
from tests.worker.network import Connection, Network, VirtualClient
from tests.worker.processes import Clock, Loop, Threads

TIMED_MODULES = ("hooks", "worker", "execution", "completer", "heartbeater")
"""The modules of ddq.worker that read ``time`` instead of their loop's clock."""


def span(seconds):
    return None if seconds is None else timedelta(seconds=seconds)


class WorkerProcess:
    """An application with one Worker.

    Attributes:
        freezes: when the process was paused or its event loop was blocked, as (begin, end).
    """

    def __init__(self, world, name, options, *, is_async=True, polls=False):
        self._world = world
        self._clock = clock = world.clock
        self.name, self.options, self.polls = name, options, polls
        self.app_loop, self.own_loop, self.thread_loop = (Loop(clock, self) for _ in range(3))
        self.began_s = clock.now_s
        self.stopped_s = self.crashed_s = self.ended_s = math.inf
        self.freezes = []
        self.worker = self.threads = self.on_signal = None
        self.running = self.app_loop.create_task(self._run(is_async))

    def __repr__(self):
        return self.name

    async def _run(self, is_async):
        handler = self._handle if is_async else self._handle_in_thread
        self.worker = Worker(self._world.client(self.name), handler=handler, **self.options)
        try:
            await self.worker.run()
        finally:
            self.ended_s = self._clock.now_s

    # A task's payload says how long its handler takes, and how that finishes.

    def _begin(self, job):
        delivery = self._world.journal.deliveries[job.lease.token]
        delivery.started_s = self._clock.now_s
        delivery.starts_count += 1
        duration_s, outcome = job.payload.decode().split()
        return delivery, float(duration_s), outcome

    def _finish(self, job, delivery, outcome):
        delivery.ended_s, delivery.outcome = self._clock.now_s, outcome
        if outcome == "snooze" and not job.lease.task.snoozes:
            raise Snooze(timedelta(seconds=1))
        if outcome == "again" and job.lease.task.run == 1:
            job.run_again(delay=timedelta(seconds=1), payload=b"0 ok")
        if error := {"fail": ValueError, "retry": Retry, "dead": DeadLetter}.get(outcome):
            raise error
        if outcome != "stopped":
            delivery.outcome = "ok"

    async def _handle(self, job):
        delivery, duration_s, outcome = self._begin(job)
        try:
            await asyncio.sleep(duration_s)
        except asyncio.CancelledError:
            if outcome != "quiet":
                delivery.ended_s, delivery.outcome = self._clock.now_s, "stopped"
                raise
            outcome = "stopped"
        self._finish(job, delivery, outcome)

    def _handle_in_thread(self, job):
        delivery, duration_s, outcome = self._begin(job)
        for _ in range(4 if duration_s else 0):
            self.threads.sleep(duration_s / 4)
            if job.is_lost:
                outcome = "stopped"
                break
        self._finish(job, delivery, outcome)

    # Faults

    def freeze(self, span_s, *, only_application=False):
        end_s = self._clock.now_s + span_s
        self.freezes.append((self._clock.now_s, end_s))
        others = () if only_application else (self.own_loop, self.thread_loop)
        for loop in (self.app_loop, *others):
            loop.frozen_until_s = max(loop.frozen_until_s, end_s)

    def crash(self):
        self.crashed_s = self._clock.now_s
        self.freeze(math.inf)
        self._world.network.reset(self)

    def stop(self, *, now=False):
        self.stopped_s = min(self.stopped_s, self._clock.now_s)
        if self.on_signal is None:
            self.worker.stop(now=now)
        else:
            self.on_signal[now]()

    @property
    def is_alive(self):
        return self.crashed_s == self.ended_s == math.inf


def _process():
    return asyncio.get_running_loop().process


def _run_in_thread(work, on_end):
    async def run():
        try:
            await work()
        except BaseException as error:  # noqa: BLE001 - Worker.run raises it
            on_end(error)
        else:
            on_end(None)

    _process().own_loop.create_task(run())


def _threads(count, _name):
    process = _process()
    process.threads = Threads(process.thread_loop, count)
    return process.threads


@contextlib.contextmanager
def _stop_on_signals(stop, stop_now):
    _process().on_signal = stop, stop_now
    yield


class World(contextlib.ExitStack):
    """One simulation; ``close`` ends it.

    Attributes:
        outages: when no worker could reach the server, as (begin, end).
        tasks: the due time of each task, by topic and id.
    """

    def __init__(self, socket):
        super().__init__()
        self.clock = clock = Clock()
        self.journal = Journal(clock)
        self.backend = Backend(socket, clock)
        self.network = Network(clock, self.backend, self.journal)
        self.processes, self.outages, self.tasks, self.topics = [], [], {}, {}
        replacements = {
            "ddq.client.rpc.call.Connection": functools.partial(Connection, self.network),
            "ddq.client.stream.lease_stream.SystemEntropy": lambda: Entropy("stream"),
            "ddq.worker.worker.run_in_thread": _run_in_thread,
            "ddq.worker.worker.stop_on_signals": _stop_on_signals,
            "ddq.worker.worker.sigint_cannot_raise": lambda: True,
            "ddq.worker.handlers.DaemonThreads": _threads,
            # Other tests of this process may have loaded Django or Sentry.
            "ddq.worker.integrations.around_worker": contextlib.nullcontext,
            "ddq.worker.integrations.manages_django": bool,
        } | {f"ddq.worker.{module}.time": clock for module in TIMED_MODULES}
        for target, replacement in replacements.items():
            self.enter_context(mock.patch(target, replacement))
        self.callback(self.backend.disconnect)
        self.callback(clock.close)
        self._loop = Loop(clock, self)
        self._operator = self._wait(self._connect())

    def client(self, name):
        return VirtualClient("localhost:1", timing=self.clock, entropy=Entropy(name))

    async def _connect(self):
        client = self.client("operator")
        # Outages spare the operator, so that tasks become due during them.
        client._connection.ready = lambda _: asyncio.sleep(0, 0.0)
        return client

    def _wait(self, work):
        task = self._loop.create_task(work)
        self.clock.run(60, until=task.done)
        return task.result()

    def create_topic(self, name, settings):
        self.topics[name] = settings
        self._wait(self._operator.create_topic(name, shards=1, settings=settings))

    def enqueue(
        self,
        topic,
        count,
        duration_s=0,
        outcome="ok",
        *,
        attempts=1,
        delay_s=0,
        expire_s=None,
        **more,
    ):
        ids = [f"task-{len(self.tasks) + number}" for number in range(count)]
        self.tasks |= {(topic, each): self.clock.now_s + delay_s for each in ids}
        options = {
            "payload": f"{duration_s} {outcome}".encode(),
            "retry_policy": RetryPolicy(max_attempts=attempts),
            "delay": span(delay_s),
            "expire_after": span(expire_s),
            **more,
        }
        results = self._wait(
            self._operator.enqueue_batch(topic, [NewTask(id=each, **options) for each in ids])
        )
        assert not any(result.error for result in results)

    def revoke(self, topic, task_id):
        self._wait(self._operator.cancel(topic, task_id, revoke_lease=True))

    def task(self, topic, task_id):
        return self._wait(self._operator.get_task(topic, task_id))

    def start(self, options, **kind):
        process = WorkerProcess(self, f"worker-{len(self.processes)}", options, **kind)
        self.processes.append(process)
        self.clock.run(0)
        return process

    def outage(self, span_s):
        end_s = self.clock.now_s + span_s
        self.outages.append((self.clock.now_s, end_s))
        self.network.down_until_s = max(self.network.down_until_s, end_s)
        self.network.reset()
