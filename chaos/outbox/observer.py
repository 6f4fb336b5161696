"""Samples the outbox and the scheduled tasks during a run.

The last request for an id hides the order of the earlier ones, so the final state is not enough.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

from chaos.outbox.database import Database
from chaos.outbox.evidence import REQUEST_HEADER, TOPIC, Sample
from ddq.client import Client, TaskState
from ddq.errors import DdqError

_APART_S = 0.2


@contextlib.asynccontextmanager
async def observing(
    client: Client, database: Database, samples: list[Sample]
) -> AsyncIterator[None]:
    """Append to ``samples`` for the duration of the block."""
    task = asyncio.create_task(_observe(client, database, samples))
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def _observe(client: Client, database: Database, samples: list[Sample]) -> None:
    known: set[str] = set()
    while True:
        # The order of the reads matters: a committed request without a row has been relayed.
        committed = set(await asyncio.to_thread(database.committed))
        waiting = await asyncio.to_thread(database.waiting)
        begin_ms = int(time.time() * 1_000)
        with contextlib.suppress(DdqError):
            tasks = client.list_tasks(TOPIC, TaskState.SCHEDULED)
            scheduled = {task.headers[REQUEST_HEADER]: task.incarnation async for task in tasks}
            end_ms = int(time.time() * 1_000)
            samples.append(Sample(sorted(committed - known), waiting, begin_ms, end_ms, scheduled))
            known = committed
        await asyncio.sleep(_APART_S)
