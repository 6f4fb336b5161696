"""Tells the server that the worker is alive, and how busy it is. No task depends on it."""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import socket
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import timedelta

from ddq import __version__
from ddq.base.spawning import start_soon
from ddq.client import Client
from ddq.errors import TransportError
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.worker.execution import Execution
from ddq.worker.options import WorkerOptions

log = logging.getLogger("ddq.worker")

INTERVAL_S = 5.0
TIMEOUT_S = 4.0
LAST_TIMEOUT_S = 1.0
TASKS_MAX_COUNT = 5
"""A report names this many tasks of each topic."""
NAME_MAX_CHARS = 128
_SLOTS_MAX_COUNT = 2**32 - 1


class Reporter:
    """Sends a report every INTERVAL_S, under an identity that is new for each run and process.

    Args:
        client: is marked with the identity, so that it is not also listed by its address.
        running: returns the executions that have a slot, oldest first.
        is_draining: returns whether the worker takes no more tasks.
    """

    def __init__(
        self,
        client: Client,
        options: WorkerOptions,
        running: Callable[[], Iterable[Execution]],
        is_draining: Callable[[], bool],
    ) -> None:
        self._client = client
        self._options = options
        self._running = running
        self._is_draining = is_draining
        self._id = client.worker_id = secrets.token_hex(16)
        name = options.name or f"{socket.gethostname()}:{os.getpid()}"
        # A name from the command line or the system may not be valid UTF-8.
        self._name = name[:NAME_MAX_CHARS].encode(errors="replace").decode()
        self._loop = asyncio.get_running_loop()
        self._has_failed = False
        self._task = start_soon(self._run(), name="ddq reports")

    async def close(self) -> None:
        """Stop the reports, and tell a server that accepts them that the worker has stopped."""
        self._task.cancel()
        await asyncio.wait([self._task])
        if not self._has_failed:
            await self._report(stopped=True)

    async def _run(self) -> None:
        while True:
            next_s = self._loop.time() + INTERVAL_S
            await self._report(stopped=False)
            await asyncio.sleep(next_s - self._loop.time())

    async def _report(self, *, stopped: bool) -> None:
        try:
            try:
                timeout_s = LAST_TIMEOUT_S if stopped else TIMEOUT_S
                await self._client.report_worker(self._request(stopped), timeout_s=timeout_s)
            except TransportError:
                self._has_failed = True
                if stopped:
                    raise
                # gRPC takes 30 s to notice that a server hangs, and another server may answer.
                async with self._client.duplicate() as spare:
                    await spare.report_worker(self._request(stopped), timeout_s=TIMEOUT_S)
        except Exception as error:  # noqa: BLE001 - a report must never stop the worker
            self._has_failed = True
            log.debug("could not report the worker to the server: %(error)r", {"error": error})
        else:
            self._has_failed = False

    def _request(self, stopped: bool) -> pb.ReportWorkerRequest:
        now_s, counts, tasks = self._loop.time(), Counter[str](), []
        for execution in self._running():
            job = execution.job
            counts[job.topic] += 1
            if counts[job.topic] <= TASKS_MAX_COUNT:
                held_s = 0.0 if execution.begun_s is None else now_s - execution.begun_s
                task = pb.ReportedTask(topic=job.topic, id=job.id)
                task.held_for.FromTimedelta(timedelta(seconds=max(0.0, held_s)))
                tasks.append(task)
        return pb.ReportWorkerRequest(
            worker_id=self._id,
            topics=self._options.topics,
            name=self._name,
            library="ddq-python",
            library_version=__version__,
            slots=min(self._options.concurrency, _SLOTS_MAX_COUNT),
            busy_slots=counts.total(),
            tasks=tasks,
            draining=self._is_draining(),
            stopped=stopped,
        )
