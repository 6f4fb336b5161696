"""Situations in which an operator lists the workers of a topic."""

from __future__ import annotations

import re
import socket

import grpc

from chaos.eventually import NotYetError
from ddq.client import WorkerInfo
from tests.conformance.trial import FOREVER_S, SLOTS, Trial, require


async def listed_while_full(t: Trial) -> None:
    """A worker is listed once, with its identity, and keeps reporting while all slots are busy."""
    t.needs("report")
    await t.set_up()
    await t.start("worker")
    ids = {f"long-{number}" for number in range(SLOTS)}
    for task_id in ids:
        await t.add(task_id, sleep_s=FOREVER_S)

    async def listed_as_full() -> tuple[WorkerInfo, ...]:
        workers = (await t.admin.list_workers(t.topic)).workers
        if not any(each.busy_slots == SLOTS and not each.gone for each in workers):
            raise NotYetError(f"the list is {workers}")
        return workers

    worker, *others = await t.until(listed_as_full, "the worker did not report its busy slots")
    require(not others, f"a Retrieve without worker_id adds an entry: {worker}, {others}")
    require(worker.full and worker.slots == SLOTS, f"the worker must have {SLOTS} slots: {worker}")
    require(worker.library and worker.library_version, f"the library is not named: {worker}")
    default_name = rf"{re.escape(socket.gethostname())}:\d+"
    require(re.fullmatch(default_name, worker.name), f"the name must be HOST:PID: {worker}")
    held = {task.id for task in worker.tasks}
    require(len(held) == 5 and held <= ids, f"the worker must report 5 of its tasks: {worker}")


async def rejected_reports(t: Trial) -> None:
    """A worker keeps working and reporting although its reports are rejected."""
    t.needs("report")
    await t.set_up()
    relay = await t.use_relay()
    relay.rejected["ReportWorker"] = grpc.StatusCode.UNIMPLEMENTED
    await t.start("worker")
    await t.until(lambda: relay.calls["ReportWorker"] > 1, "the worker did not report twice")
    await t.add("task")
    await t.succeeds("task")


async def unlisted_after_stop(t: Trial) -> None:
    """A worker that has stopped leaves the list, instead of being listed as gone."""
    t.needs("report")
    await t.set_up()
    worker = await t.start("worker")

    async def is_listed() -> bool:
        return any(each.library for each in (await t.admin.list_workers(t.topic)).workers)

    async def is_unlisted() -> bool:
        return not await is_listed()

    await t.until(is_listed, "the worker did not report")
    t.expect_exit(worker)
    worker.terminate()
    await t.until(is_unlisted, "the worker did not report its stop")
