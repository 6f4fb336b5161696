"""ddq enqueue."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from enum import StrEnum
from pathlib import Path
from threading import Event
from typing import Annotated

import typer

from ddq.base.task_options import EXPIRE_AFTER, KEY, KEY_LIMIT
from ddq.cli.batches import Batches
from ddq.cli.common.access import with_access
from ddq.cli.common.connect import connected
from ddq.cli.common.exits import CommandError, UsageError, guarded
from ddq.cli.common.interrupt import interruptible
from ddq.cli.common.options import (
    DEFAULT_TIMEOUT,
    Address,
    At,
    Delay,
    InitialBackoff,
    Jitter,
    Json,
    MaxAttempts,
    MaxBackoff,
    Multiplier,
    Timeout,
    span_option,
)
from ddq.cli.common.progress import status_line
from ddq.cli.enqueue_report import Report
from ddq.cli.sources import Source, from_file, from_folder, from_lines
from ddq.client import Access, Client, NewTask, OnConflict, RetryPolicy
from ddq.config import DEFAULT_ADDRESS
from ddq.errors import DdqError, OutcomeUnknown

_REPLACING = "Replacing a task"


class Conflict(StrEnum):
    """What happens when a different, cancelled, purged or dead task has the id."""

    FAIL = "fail"
    RETURN_EXISTING = "return-existing"
    REPLACE_IF_SCHEDULED = "replace-if-scheduled"
    REPLACE_IF_FINISHED = "replace-if-finished"
    DEBOUNCE = "debounce"
    DEBOUNCE_OR_FOLLOW = "debounce-or-follow"


@with_access
def enqueue(
    access: Access,
    topic: Annotated[str, typer.Argument(help="Name of the topic.", show_default=False)],
    payload: Annotated[
        str | None,
        typer.Argument(
            help="Payload as text. Omit it when using --file, --dir or --lines.", show_default=False
        ),
    ] = None,
    file: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            metavar="PATH",
            help="Use this file as a task's payload; - reads stdin. Repeatable.",
        ),
    ] = None,
    folder: Annotated[
        list[Path] | None,
        typer.Option(
            "--dir",
            metavar="FOLDER",
            help="Enqueue one task per file in this folder and its subfolders.",
        ),
    ] = None,
    lines: Annotated[
        list[Path] | None,
        typer.Option(
            "--lines",
            metavar="PATH",
            help="Enqueue one task per line of this UTF-8 file; - reads stdin. See also "
            "--skip-blank-lines.",
        ),
    ] = None,
    skip_blank_lines: Annotated[
        bool,
        typer.Option(
            "--skip-blank-lines",
            help="With --lines: skip empty and whitespace-only lines.",
            rich_help_panel="Input",
        ),
    ] = False,
    delay: Delay = None,
    at: At = None,
    task_id: Annotated[
        str | None,
        typer.Option("--id", help="Task id. Default: a generated UUIDv7."),
    ] = None,
    id_prefix: Annotated[
        str | None,
        typer.Option(
            "--id-prefix",
            help="Build each id from this prefix, the file path and the line number, so that "
            "rerunning the command adds no duplicates.",
        ),
    ] = None,
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header", "-H", metavar="KEY=VALUE", help="Add a header to each task. Repeatable."
        ),
    ] = None,
    on_conflict: Annotated[
        Conflict,
        typer.Option(
            metavar="ACTION",
            help="What to do if a different, cancelled, purged or dead task has the id: fail; "
            "return-existing (keep that task); replace-if-scheduled; replace-if-finished; "
            "debounce (replace it unless it is running); or debounce-or-follow (replace it, or if "
            "it is running, schedule the new task when that attempt ends).",
        ),
    ] = Conflict.FAIL,
    expected_revision: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Replace the existing task only if it has this revision.",
            rich_help_panel=_REPLACING,
        ),
    ] = None,
    debounce_limit: Annotated[
        timedelta | None,
        span_option(
            "--debounce-limit",
            help="With --on-conflict debounce (required) or debounce-or-follow: maximum total "
            "time by which the task can be postponed.",
            panel=_REPLACING,
        ),
    ] = None,
    expire_after: Annotated[
        timedelta | None, span_option("--expire-after", help=EXPIRE_AFTER.help)
    ] = None,
    key: Annotated[str | None, typer.Option("--key", help=KEY.help)] = None,
    key_limit: Annotated[
        int | None,
        typer.Option(min=1, max=KEY_LIMIT.maximum, metavar="COUNT", help=KEY_LIMIT.help),
    ] = None,
    max_attempts: MaxAttempts = None,
    initial_backoff: InitialBackoff = None,
    max_backoff: MaxBackoff = None,
    multiplier: Multiplier = None,
    jitter: Jitter = None,
    as_json: Json = False,
    address: Address = DEFAULT_ADDRESS,
    timeout: Timeout = DEFAULT_TIMEOUT,
) -> None:
    """Enqueue one task, or many tasks from files or stdin.

    Tasks are sent in batches, and each succeeds or fails separately. Failures are listed on stderr,
    and the first one sets the exit status. Lines from a pipe are sent as they arrive. Ctrl-C,
    SIGTERM or SIGHUP sends the complete lines that have arrived; a second signal exits at once.

        ddq enqueue mail 'hello' --delay 90s

        ddq enqueue mail --dir ./payloads --id-prefix import-7/

        jq -c '.[]' events.json | ddq enqueue events --lines -
    """
    if skip_blank_lines and not lines:
        raise UsageError("--skip-blank-lines requires --lines")
    if key_limit is not None and key is None:
        raise UsageError("--key-limit requires --key, which names the tasks that share the limit")
    stop = Event()
    sources = _sources(
        payload, file or [], folder or [], lines or [], stop, skip_blank_lines=skip_blank_lines
    )
    single = payload is not None or (len(file or []) == 1 and not folder and not lines)
    if delay is not None and at is not None:
        raise UsageError("give --delay or --at, not both")
    if task_id is not None and (id_prefix is not None or not single):
        raise UsageError("--id is for one task; use --id-prefix for many")
    template = NewTask(
        headers=_headers(header or []),
        delay=delay,
        due=at,
        retry_policy=RetryPolicy(max_attempts, initial_backoff, max_backoff, multiplier, jitter),
        on_conflict=OnConflict[on_conflict.name],
        expected_revision=expected_revision,
        debounce_limit=debounce_limit,
        expire_after=expire_after,
        key=key,
        key_limit=key_limit,
    )
    report = Report(topic, as_json=as_json, single=single)

    async def send(client: Client, batch: list[Source]) -> None:
        fitting = [source for source in batch if source.payload is not None]
        tasks = [
            replace(
                template,
                payload=source.payload or b"",
                id=f"{id_prefix}{source.name}" if id_prefix is not None else task_id,
            )
            for source in fitting
        ]
        try:
            results = await client.enqueue_batch(topic, tasks) if tasks else []
            for source, task, result in zip(fitting, tasks, results, strict=True):
                report.done(source, task, result)
        except (OutcomeUnknown, asyncio.CancelledError):
            report.unconfirmed(batch)
            raise
        report.batch_done(batch)

    async def send_all(client: Client) -> None:
        batches = Batches(sources, stop)
        # JSON lines on the terminal show the progress themselves, and would overwrite the line.
        with status_line(enabled=not (single or (as_json and sys.stdout.isatty()))) as show:
            while batch := await batches.take():
                await send(client, batch)
                show(report.progress())

    async def run() -> None:
        async with connected(address, timeout, access) as client:
            try:
                await send_all(client)
            except (CommandError, DdqError, OSError) as error:
                report.cut_short(error)
                raise
            except asyncio.CancelledError:
                report.interrupted()
                raise
        if stop.is_set():
            report.interrupted()
        else:
            report.finish()

    guarded(interruptible(run(), finish=None if payload is not None else stop.set))


def _sources(
    payload: str | None,
    files: list[Path],
    folders: list[Path],
    lines: list[Path],
    stop: Event,
    *,
    skip_blank_lines: bool,
) -> Iterator[Source]:
    if payload is not None and (files or folders or lines):
        raise UsageError("give a payload or files, not both")
    if payload is None and not (files or folders or lines):
        raise UsageError(
            "give a payload ('' for an empty one), or --file, --dir or --lines; --file - is stdin"
        )
    if payload is not None:
        # Bytes that are not UTF-8 came in as surrogates and go out as they were.
        return iter([Source("payload", payload.encode(errors="surrogateescape"))])

    def each() -> Iterator[Source]:
        for path in files:
            yield from_file(path, stop)
        for folder in folders:
            yield from from_folder(folder, stop)
        for path in lines:
            yield from from_lines(path, stop, skip_blank=skip_blank_lines)

    return each()


def _headers(given: list[str]) -> dict[str, str]:
    headers = {}
    for pair in given:
        key, equals, value = pair.partition("=")
        if not equals or not key:
            raise UsageError(f"--header {pair!r} is not KEY=VALUE")
        if key in headers:
            raise UsageError(f"--header {key} is given twice")
        headers[key] = value
    return headers
