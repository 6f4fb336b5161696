"""ddq workers."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Annotated

import typer

from ddq.base.durations import span_text
from ddq.cli.common.connect import Connect, on_server
from ddq.cli.common.exits import CommandError, complain, exit_code
from ddq.cli.common.options import Json
from ddq.cli.common.output import emit, plain, say, table
from ddq.client import Client, WorkerInfo, WorkerList
from ddq.errors import DdqError, TopicNotFound, Unimplemented
from ddq.ops.diagnosis.diagnosis import diagnose_failure, read_workers

_COLUMNS = ("topic", "worker", "state", "library", "busy>", "last seen", "held longest")


@on_server
async def workers(
    connect: Connect,
    topic: Annotated[
        str | None,
        typer.Argument(help="Name of the topic. Default: all topics.", show_default=False),
    ] = None,
    as_json: Json = False,
) -> None:
    """List the workers of each topic, and the tasks that they have held longest.

    The list can be 10 s old. A worker that has been silent for 20 s is shown as gone, for 5
    minutes. A client that does not identify itself is listed by its address, and is not gone while
    it holds a lease. Busy counts the slots in use for all of a worker's topics. Workers that wait
    for a topic that does not exist are listed too.
    """
    async with connect() as client:
        try:
            lists, missing = await _read(client, topic)
        except Unimplemented:
            raise Unimplemented("the server does not list workers; enable its admin API") from None
        except DdqError as error:
            if (why := await diagnose_failure(client, error)) is None:
                raise
            raise CommandError(why.sentence, exit_code(error)) from error
    if as_json:
        for name, found in lists.items():
            emit({"topic": name, **plain(found)})
        return
    if any(found.workers for found in lists.values()):
        table(_COLUMNS, (row for name, found in lists.items() for row in _rows(name, found)))
    else:
        say("no workers" if topic is None else f"topic {topic} has no workers")
    for name, found in lists.items():
        if name in missing and found.live:
            complain(
                f"topic {name} has workers but does not exist; if the name is misspelled, restart "
                "them with the right name"
            )
        if found.truncated:
            complain(f"the list of {name} has reached a limit, and may lack some workers")


async def _read(client: Client, topic: str | None) -> tuple[dict[str, WorkerList], set[str]]:
    """Return the workers of one topic or of all topics, and the names that have no topic."""
    if topic is None:
        awaited = {*await client.awaited_topics()}
        names = {found.name async for found in client.list_topics(page_size=1_000)}
        return await read_workers(client, sorted(names | awaited)), awaited - names
    listed = await client.list_workers(topic)
    try:
        await client.get_topic(topic)
    except DdqError as error:
        if not listed.workers:
            # Tells a misspelled name from a topic without workers.
            raise
        return {topic: listed}, {topic} if isinstance(error, TopicNotFound) else set()
    return {topic: listed}, set()


def _rows(topic: str, found: WorkerList) -> Iterator[list[str]]:
    """Yield a row for each worker, and one for each of its further tasks."""
    if not found.workers:
        yield [topic, "-", "no worker", "", "", "", ""]
    for worker in found.workers:
        name = worker.name or worker.address
        end, remark = (
            (worker.last_seen_time, " when last seen") if worker.gone else (found.list_time, "")
        )
        held = [f"{task.id} ({_between(task.since_time, end)}{remark})" for task in worker.tasks]
        first, *others = held or ["-"]
        yield [
            topic,
            name,
            _state(worker),
            f"{worker.library} {worker.library_version}".strip() or "-",
            f"{worker.busy_slots}/{worker.slots}" if worker.slots else "-",
            f"{_between(worker.last_seen_time, found.list_time)} ago",
            first,
        ]
        for task in others:
            yield [topic, name, "", "", "", "", task]


def _between(start: datetime, end: datetime) -> str:
    seconds = int((end - start).total_seconds())
    return span_text(timedelta(seconds=seconds)) if seconds > 0 else "0s"


def _state(worker: WorkerInfo) -> str:
    if worker.gone:
        return "gone"
    if worker.draining:
        return "stopping"
    return "full" if worker.full else "live"
