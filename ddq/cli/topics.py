"""ddq topics."""

from __future__ import annotations

import sys
from datetime import timedelta
from typing import Annotated, Any

import typer

from ddq.cli.common.connect import Connect, Result, on_server
from ddq.cli.common.durations import attempts_text
from ddq.cli.common.exits import UsageError, complain, sure
from ddq.cli.common.options import Json, Yes
from ddq.cli.common.output import emit, facts, plain, say, setting_text, table, tasks_text, when
from ddq.cli.common.progress import status_line
from ddq.cli.tasks import report_running
from ddq.cli.topic_settings import reset_paths, with_topic_settings
from ddq.client import Client, RetryPolicy, Topic, TopicSettings
from ddq.errors import PermissionDenied, TopicNotFound
from ddq.ops.diagnosis.retention import purged_by

app = typer.Typer(
    help="Create, show, update, pause, purge and delete topics.", no_args_is_help=False
)

Name = Annotated[
    str, typer.Argument(metavar="TOPIC", help="Name of the topic.", show_default=False)
]


@app.command("create")
@with_topic_settings
@on_server
async def create(
    connect: Connect,
    name: Name,
    settings: TopicSettings,
    shards: Annotated[
        int, typer.Option(min=1, help="Number of shards, from 1 to 64. It cannot be changed later.")
    ] = 1,
) -> Result:
    """Create a topic with custom settings.

    By default, the first enqueue to a missing topic creates it with default settings.
    """
    async with connect() as client:
        topic, created = await client.create_topic(name, shards=shards, settings=settings)
    return Result(
        {"created": created, **topic_document(topic)},
        f"created {name}" if created else f"{name} already exists with these settings",
    )


@app.command("update")
@with_topic_settings
@on_server
async def update(
    connect: Connect,
    name: Name,
    settings: TopicSettings,
    reset: Annotated[
        list[str] | None,
        typer.Option(
            "--reset",
            metavar="SETTING",
            help="Reset a setting to its default. Name it like its flag, such as max-attempts. "
            "Repeatable.",
        ),
    ] = None,
    expected_revision: Annotated[
        int | None, typer.Option(min=0, help="Update only if the topic still has this revision.")
    ] = None,
    yes: Yes = False,
) -> Result:
    """Change the given settings of a topic, and keep the others.

    A --dead-retention that purges tasks at once first gives their number, and on a terminal needs a
    confirmation.
    """
    if settings == TopicSettings() and not reset:
        raise UsageError(
            "give a setting to change, such as --max-attempts 3; --help-all lists them"
        )
    paths = reset_paths(reset or [])
    async with connect() as client:
        if settings.dead_retention:
            await _confirm_retention(client, name, settings.dead_retention, yes=yes)
        topic = await client.update_topic(
            name, settings, reset=paths, expected_revision=expected_revision
        )
    return _topic_result(topic)


async def _confirm_retention(client: Client, name: str, retention: timedelta, *, yes: bool) -> None:
    with status_line(f"counting the old dead tasks in {name}"):
        purged = await purged_by(client, name, retention)
    if not purged:
        return
    complain(f"this purges {purged} in {name}, dead for over {setting_text(retention)}, at once")
    sure("Continue?", yes=yes or sys.stdin is None or not sys.stdin.isatty())


@app.command("list")
@on_server
async def list_topics(connect: Connect, as_json: Json = False) -> None:
    """List all topics by name."""
    async with connect() as client:
        topics = [topic async for topic in client.list_topics(page_size=1_000)]
    if as_json:
        for topic in topics:
            emit(topic_document(topic))
        return
    table(
        ["topic", "shards>", "state", "max attempts>", "lease>", "durability", "created"],
        (
            [
                topic.name,
                topic.shards,
                _state(topic),
                attempts_text(_policy(topic).max_attempts),
                _span(topic.settings.default_lease_duration),
                topic.settings.durability.name if topic.settings.durability else "",
                when(topic.create_time),
            ]
            for topic in topics
        ),
    )


@app.command("get")
@on_server
async def get(connect: Connect, name: Name) -> Result:
    """Show a topic and its settings."""
    async with connect() as client:
        return _topic_result(await client.get_topic(name))


@app.command("pause")
@on_server
async def pause(connect: Connect, name: Name) -> Result:
    """Pause delivery from a topic. It still accepts tasks, and running tasks can finish."""
    async with connect() as client:
        was_paused = await _is_paused(client, name)
        topic = await client.pause_topic(name)
    text = f"{name} was already paused" if was_paused else f"paused {name}"
    return Result(topic_document(topic), text)


@app.command("resume")
@on_server
async def resume(connect: Connect, name: Name) -> Result:
    """Resume delivery from a paused topic."""
    async with connect() as client:
        was_paused = await _is_paused(client, name)
        topic = await client.resume_topic(name)
    text = f"{name} was not paused" if was_paused is False else f"resumed {name}"
    return Result(topic_document(topic), text)


async def _is_paused(client: Client, name: str) -> bool | None:
    """Return whether a topic is paused; None if the caller may not read that."""
    try:
        return (await client.get_topic(name)).paused
    except PermissionDenied:
        return None


@app.command("purge")
@on_server
async def purge(connect: Connect, name: Name, yes: Yes = False) -> Result:
    """Discard all scheduled, ready, leased and dead tasks of the topic.

    Attempts that are running may still finish.
    """
    async with connect() as client:
        running = await _confirm_discard(client, name, "Discard {held} in {name}?", yes=yes)
        with status_line(f"purging {name}"):
            purged = await client.purge_topic(name)
    return _discarded(name, purged, running, f"purged {tasks_text(purged)} in {name}")


@app.command("delete")
@on_server
async def delete(connect: Connect, name: Name, yes: Yes = False) -> Result:
    """Delete a topic and all its tasks."""
    async with connect() as client:
        try:
            running = await _confirm_discard(client, name, "Delete {name} with {held}?", yes=yes)
        except TopicNotFound:
            if not (await client.get_topic(name)).deleting:
                raise
            running = 0
            sure(f"Delete {name} with the tasks of its unfinished deletion or restore?", yes=yes)
        with status_line(f"deleting {name}"):
            purged = await client.delete_topic(name)
    return _discarded(name, purged, running, f"deleted {name} with {tasks_text(purged)}")


async def _confirm_discard(client: Client, name: str, question: str, *, yes: bool) -> int:
    """Ask before all tasks of a topic are discarded, and return how many are running after that."""
    counts = (await client.stats(name)).counts
    if yes:
        return counts.leased
    held = tasks_text(counts.scheduled + counts.ready + counts.leased + counts.dead)
    running = f" ({counts.leased} running)" if counts.leased else ""
    sure(question.format(name=name, held=held + running), yes=False)
    return (await client.stats(name)).counts.leased


def _discarded(name: str, purged: int, running: int, text: str) -> Result:
    def show() -> None:
        say(text)
        report_running(running)

    return Result({"topic": name, "purged": purged, "running": running}, show)


def topic_document(topic: Topic) -> dict[str, Any]:
    """A topic as JSON."""
    document: dict[str, Any] = {**plain(topic), "uid": topic.uid.hex()}
    del document["denied_actions"]
    return document


def _topic_result(topic: Topic) -> Result:
    return Result(topic_document(topic), lambda: _show(topic))


def _state(topic: Topic) -> str:
    if topic.deleting:
        return "DELETING"
    return "PAUSED" if topic.paused else "ACTIVE"


def _policy(topic: Topic) -> RetryPolicy:
    return topic.settings.default_retry_policy or RetryPolicy()


def _span(span: timedelta | None) -> str:
    return setting_text(span) if span is not None else ""


def _show(topic: Topic) -> None:
    settings, policy = topic.settings, _policy(topic)
    facts(
        [
            ("topic", topic.name),
            ("state", _state(topic)),
            ("shards", topic.shards),
            ("max tasks", settings.max_tasks or "no limit"),
            ("max bytes", settings.max_bytes or "no limit"),
            ("max leased", settings.max_leased or "no limit"),
            ("max leases per second", settings.max_leases_per_second or "no limit"),
            ("lease", _span(settings.default_lease_duration)),
            ("tombstone retention", _span(settings.tombstone_retention)),
            (
                "dead retention",
                _span(settings.dead_retention) if settings.dead_retention else "kept",
            ),
            ("durability", settings.durability.name if settings.durability else ""),
            ("fsync", "on" if settings.fsync else "off"),
            (
                "journal",
                f"about {settings.journal_max_entries} entries" if settings.journal else "off",
            ),
            ("max run", _span(settings.max_run) if settings.max_run else "no limit"),
            ("max attempts", attempts_text(policy.max_attempts)),
            (
                "backoff",
                (
                    f"{_span(policy.initial_backoff)} to {_span(policy.max_backoff)}, "
                    f"times {policy.multiplier}, jitter {policy.jitter}"
                ),
            ),
            ("revision", topic.revision),
            ("created", when(topic.create_time)),
        ]
    )
