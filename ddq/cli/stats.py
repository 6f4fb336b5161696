"""ddq stats."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import typer

from ddq.cli.common.connect import Connect, on_server
from ddq.cli.common.exits import complain, exit_code
from ddq.cli.common.options import Json
from ddq.cli.common.output import emit, plain, table, when
from ddq.client import Client, TopicStats
from ddq.errors import DdqError, TopicNotFound
from ddq.ops.diagnosis.diagnosis import (
    diagnose,
    diagnose_failure,
    diagnose_topics,
    read_topic,
    read_topics,
)
from ddq.ops.diagnosis.full_keys import full_key_text
from ddq.ops.diagnosis.late_causes import Explanation, Reading


@on_server
async def stats(
    connect: Connect,
    topic: Annotated[
        str | None,
        typer.Argument(help="Name of the topic. Default: all topics.", show_default=False),
    ] = None,
    as_json: Json = False,
) -> None:
    """Show the number of tasks in each state, per topic.

    Enqueued, succeeded, cancelled and purged are totals since the topic was created. Quarantined
    tasks were set aside because their stored data is damaged. Enqueued always equals the sum of the
    other counts.

    For each topic that is at least 5 s late, or held back by a limit, one line on stderr says why,
    and what to do if the evidence is clear. With --json, see late_s, late_cause and late_message.

    Ready includes the tasks that wait for their key limit. Their number and up to 10 full keys are
    also on stderr. With --json, see waiting_for_key and full_keys.

    A topic that cannot be read is named on stderr. The other topics are still shown, and the exit
    status is that of the first failure.
    """
    async with connect() as client:
        found = await _read_all(client) if topic is None else [await _read(client, topic)]
    errors = [each.error for each in found if each.error]
    readable = [(each.name or "", each.reading.stats) for each in found if each.reading]
    if not as_json and (readable or not errors):
        _show_stats(readable)
    for each in found:
        if each.error and not each.why and each.name == topic:
            # The only requested topic, or the list of topics, has failed.
            raise each.error
        if as_json:
            fields = _document(each.reading.stats) if each.reading else {"error": str(each.error)}
            emit({"topic": each.name, **fields, **_late_fields(each.reading, each.why)})
        if each.error or (each.why and not as_json):
            text = each.why.sentence if each.why else f"could not be read: {each.error}"
            # Not on stdout, where a script would take the sentence for a row of the table.
            complain(text if each.name is None else f"{each.name}: {text}")
        if each.reading and not as_json:
            # The explanation has named the first key.
            for full in each.reading.stats.full_keys[1:]:
                complain(f"{each.name}: {full_key_text(full)}")
    if errors:
        raise typer.Exit(exit_code(errors[0]))


@dataclass(frozen=True, slots=True)
class _Result:
    """A topic's reading or error. Without a name, the topics could not be listed."""

    name: str | None
    reading: Reading | None
    why: Explanation | None
    error: DdqError | None = None


async def _read(client: Client, name: str) -> _Result:
    try:
        return _Result(name, *await diagnose(client, name, await read_topic(client, name)))
    except DdqError as error:
        return _Result(name, None, await diagnose_failure(client, error), error)


async def _read_all(client: Client) -> list[_Result]:
    try:
        topics = [found async for found in client.list_topics(page_size=1_000)]
    except DdqError as error:
        return [_Result(None, None, await diagnose_failure(client, error), error)]
    firsts = await read_topics(client, [topic.name for topic in topics])
    found = [
        _Result(topic.name, None, why, last)
        if isinstance(last, DdqError)
        else _Result(topic.name, last, why)
        for topic, (last, why) in zip(
            topics, await diagnose_topics(client, topics, firsts), strict=True
        )
    ]
    # A listed topic may be in the middle of its deletion.
    return [each for each in found if not isinstance(each.error, TopicNotFound)]


def _document(figures: TopicStats) -> dict[str, object]:
    keys = {"waiting_for_key": figures.waiting_for_key, "full_keys": plain(figures.full_keys)}
    return {**plain(figures), **keys}


def _late_fields(reading: Reading | None, why: Explanation | None) -> dict[str, object]:
    return {
        "late_s": reading.late.total_seconds() if reading else None,
        "late_cause": why.cause.value if why else None,
        "late_message": why.sentence if why else None,
    }


_HEADINGS = {"set_aside": "quarantined"}


def _show_stats(found: list[tuple[str, TopicStats]]) -> None:
    columns = (
        "enqueued",
        "scheduled",
        "ready",
        "leased",
        "dead",
        "succeeded",
        "cancelled",
        "purged",
        "set_aside",
    )
    table(
        ["topic", *(f"{_HEADINGS.get(column, column)}>" for column in columns), "next due"],
        (
            [
                name,
                *(getattr(figures.counts, column) for column in columns),
                when(
                    min(
                        (shard.next_due_time for shard in figures.shards if shard.next_due_time),
                        default=None,
                    )
                ),
            ]
            for name, figures in found
        ),
    )
