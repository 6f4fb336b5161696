"""The flags of a topic's settings, for the commands that create and change topics."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Callable, Iterable
from dataclasses import fields
from datetime import timedelta
from enum import StrEnum
from typing import Annotated, Any

import typer

from ddq.cli.common.exits import UsageError
from ddq.cli.common.options import (
    InitialBackoff,
    Jitter,
    MaxAttempts,
    MaxBackoff,
    Multiplier,
    span_option,
)
from ddq.cli.common.signatures import parameters_of, with_parameters
from ddq.client import Durability, RetryPolicy, TopicSettings

_ADVANCED = "Advanced settings"


class DurabilityChoice(StrEnum):
    """The nodes that have a write before its reply is sent."""

    FAST = "fast"
    QUORUM = "quorum"
    ALL = "all"


def _settings(
    max_tasks: Annotated[
        int | None,
        typer.Option(min=0, help="Maximum number of tasks in the topic; 0 means no limit."),
    ] = None,
    max_bytes: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Maximum total size of payloads and headers, such as 10MB or 1GiB, divided among "
            "the shards; 0 means no limit.",
        ),
    ] = None,
    max_leased: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Maximum number of tasks leased at once, across all workers; 0 means no limit.",
        ),
    ] = None,
    max_leases_per_second: Annotated[
        int | None,
        typer.Option(min=0, help="Rate limit on deliveries, across all servers; 0 means no limit."),
    ] = None,
    lease: Annotated[
        timedelta | None,
        span_option("--lease", help="Default lease duration, for workers that set none."),
    ] = None,
    tombstone_retention: Annotated[
        timedelta | None,
        span_option(
            "--tombstone-retention",
            help="How long a finished task's id is remembered to detect duplicates.",
            panel=_ADVANCED,
        ),
    ] = None,
    dead_retention: Annotated[
        timedelta | None,
        span_option("--dead-retention", help="Purge dead tasks after this long; 0s keeps them."),
    ] = None,
    durability: Annotated[
        DurabilityChoice | None,
        typer.Option(
            help="Nodes that must have a write before it is confirmed: the master, a majority "
            "(all, on a store without terms), or all."
        ),
    ] = None,
    fsync: Annotated[
        bool | None,
        typer.Option(
            "--fsync/--no-fsync",
            help="Confirm a write only once it is on disk. Needs quorum or all.",
            rich_help_panel=_ADVANCED,
        ),
    ] = None,
    journal: Annotated[
        bool | None,
        typer.Option(
            "--journal/--no-journal",
            help="Record every state change of the topic's tasks in a journal.",
            rich_help_panel=_ADVANCED,
        ),
    ] = None,
    journal_max_entries: Annotated[
        int | None,
        typer.Option(
            "--journal-max-entries",
            min=0,
            help="Approximate number of journal entries kept per shard.",
            rich_help_panel=_ADVANCED,
        ),
    ] = None,
    max_run: Annotated[
        timedelta | None,
        span_option("--max-run", help="Time limit for a handler per attempt; 0s means no limit."),
    ] = None,
    max_attempts: MaxAttempts = None,
    initial_backoff: InitialBackoff = None,
    max_backoff: MaxBackoff = None,
    multiplier: Multiplier = None,
    jitter: Jitter = None,
) -> TopicSettings:
    policy = RetryPolicy(max_attempts, initial_backoff, max_backoff, multiplier, jitter)
    return TopicSettings(
        default_retry_policy=policy if policy != RetryPolicy() else None,
        default_lease_duration=lease,
        max_tasks=max_tasks,
        tombstone_retention=tombstone_retention,
        dead_retention=dead_retention,
        durability=Durability[durability.name] if durability is not None else None,
        journal=journal,
        fsync=fsync,
        journal_max_entries=journal_max_entries,
        max_run=max_run,
        max_bytes=max_bytes,
        max_leased=max_leased,
        max_leases_per_second=max_leases_per_second,
    )


def reset_paths(names: Iterable[str]) -> list[str]:
    """Return the API's names of settings that are given by those names or by their flags.

    Raises:
        UsageError: a name is neither.
    """
    paths = {each.name: each.name for each in fields(TopicSettings)}
    paths["lease"] = "default_lease_duration"
    for each in fields(RetryPolicy):
        path = f"default_retry_policy.{each.name}"
        paths |= {each.name: path, path: path}
    found = []
    for name in names:
        known = paths.get(re.sub("[- ]", "_", name.lower().removeprefix("--")))
        if known is None:
            flags = ", ".join(flag.replace("_", "-") for flag in parameters_of(_settings))
            raise UsageError(
                f"--reset {name!r} is not a setting that can change; give one of {flags}"
            )
        found.append(known)
    return found


def with_topic_settings(command: Callable[..., None]) -> Callable[..., None]:
    """Gives a command with an argument ``settings: TopicSettings`` one flag for each setting."""
    flags = parameters_of(_settings)

    @functools.wraps(command)
    def wrapper(**given: Any) -> None:
        settings = _settings(**{name: given.pop(name) for name in flags})
        command(settings=settings, **given)

    parameters: list[inspect.Parameter] = []
    for name, parameter in parameters_of(command).items():
        parameters += flags.values() if name == "settings" else [parameter]
    return with_parameters(wrapper, parameters)
