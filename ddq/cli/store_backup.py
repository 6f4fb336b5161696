"""ddq store backup, restore and clear-restore."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.base.paths import expand_path
from ddq.cli.common.exits import CommandError, UsageError, complain, guarded, sure
from ddq.cli.common.interrupt import interruptible
from ddq.cli.common.options import Json, Yes
from ddq.cli.common.output import emit, say, tasks_text
from ddq.cli.common.progress import shard_progress
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import StoreLocation
from ddq.cli.store_connect import Topics, find_topics, opened_store
from ddq.config import LIMITS, Settings
from ddq.errors import NotEnoughReplicas

if TYPE_CHECKING:
    from ddq.ops.backup.save import Report

_NO_REPLICAS = (
    "the master has too few replicas and rejects writes, which this command needs; start a "
    "replica, or copy the master's whole data folder, which does not change meanwhile"
)


def _expanded(file: str) -> str:
    try:
        return expand_path(file)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


# Not a Path, which would turn `./-` into `-`.
File = Annotated[
    str,
    typer.Argument(
        metavar="FILE",
        help="The backup file, or - for the standard stream.",
        show_default=False,
        parser=_expanded,
    ),
]


def _topic_name(name: str) -> str:
    most = LIMITS.topic_name_max_chars
    if not re.fullmatch(rf"[A-Za-z0-9._-]{{1,{most}}}", name):
        raise typer.BadParameter(f"a topic name has 1 to {most} characters of A-Z a-z 0-9 . _ -")
    return name


def _path(file: str | Path, standard: Path) -> Path:
    return standard if file == "-" else Path(file)


def _print(report: Report, verb: str, *, json: bool, to: Callable[[str], None] = say) -> None:
    for warning in report.warnings:
        complain(f"warning: {warning}")
    if json:
        emit([{"topic": name, "tasks": count} for name, count in report.tasks.items()])
    else:
        topics = "1 topic" if len(report.tasks) == 1 else f"{len(report.tasks)} topics"
        to(f"{verb} {topics} with {tasks_text(sum(report.tasks.values()))}.")


@configured
def backup(
    settings: Settings,
    file: File,
    store: StoreLocation,
    topic: Topics = None,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Replace FILE once the new backup is complete.")
    ] = False,
    json: Json = False,
) -> None:
    """Back up all or some topics to a file while they are in use.

    Each shard is saved as a consistent snapshot, which blocks a store node until it is copied: for
    a large shard a replica, if possible. FILE is created only when the backup is complete, and is
    not replaced while the store shows signs of lost tasks, or if it comes from another store and
    has not been restored to this one.
    """

    async def run() -> None:
        from ddq.ops.backup.files import STDOUT, is_stdout  # noqa: PLC0415 - loaded when used
        from ddq.ops.backup.save import save  # noqa: PLC0415

        path = _path(file, STDOUT)
        if json and is_stdout(path):
            raise UsageError("--json and the backup cannot share stdout; give the name of a file")
        async with opened_store(store, settings) as opened:
            try:
                found, missing = await find_topics(opened, topic, skip_unreadable=False)
            except NotEnoughReplicas:
                raise CommandError(_NO_REPLICAS, ExitCode.UNAVAILABLE) from None
            if topic:
                missing += [each.name for each in found if each.deleting]
            if missing:
                raise CommandError(f"topic {missing[0]!r} does not exist", ExitCode.NOT_FOUND)
            with shard_progress("saving the first shard") as progress:
                report = await save(opened, found, path, progress, overwrite=overwrite)
        _print(report, "Saved", json=json, to=complain if is_stdout(path) else say)

    guarded(interruptible(run()))


@configured
def restore(
    settings: Settings,
    file: File,
    store: StoreLocation,
    topic: Topics = None,
    check: Annotated[
        bool, typer.Option("--check", help="Run all checks, and restore nothing.")
    ] = False,
    skip_incomplete_tasks: Annotated[
        bool,
        typer.Option(
            "--skip-incomplete-tasks", help="Skip tasks whose payloads are missing from the backup."
        ),
    ] = False,
    discard_leftover_tasks: Annotated[
        bool,
        typer.Option(
            "--discard-leftover-tasks",
            help="Delete tasks left in the store by a lost topic of the same name, instead of "
            "failing.",
        ),
    ] = False,
    json: Json = False,
    new_name: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="NAME",
            help="Restore one topic under this name, for example beside the live topic.",
            parser=_topic_name,
        ),
    ] = None,
) -> None:
    """Restore topics from a backup file.

    The topics must not exist in the store, which may be any supported Valkey or Redis. Servers may
    keep running. The file is verified before any topic changes. The command succeeds once the
    attached replicas have the topics. If it is interrupted, run it again to resume. Backups of
    every earlier version of ddq are accepted.
    """

    async def run() -> None:
        from ddq.ops.backup import restore as restoring  # noqa: PLC0415 - loaded when used
        from ddq.ops.backup.archive import open_backup, renamed  # noqa: PLC0415
        from ddq.ops.backup.files import STDIN  # noqa: PLC0415

        options = restoring.RestoreOptions(check, skip_incomplete_tasks, discard_leftover_tasks)
        with open_backup(_path(file, STDIN)) as saved:
            chosen = [each for each in saved.topics if not topic or each.topic.name in topic]
            if missing := sorted({*(topic or [])} - {each.topic.name for each in chosen}):
                raise CommandError(f"{file} has no topic {missing[0]!r}", ExitCode.NOT_FOUND)
            source = saved
            if new_name is not None:
                if len(chosen) != 1:
                    raise UsageError(
                        f"--as renames one topic, but {len(chosen)} topics of {file} are selected; "
                        "choose one with --topic"
                    )
                source = renamed(saved, chosen[0], new_name)
                chosen = source.topics
            async with opened_store(store, settings) as opened:
                with shard_progress("checking the backup") as progress:
                    report = await restoring.restore(opened, source, chosen, options, progress)
        _print(report, "Checked" if check else "Restored", json=json)

    guarded(interruptible(run()))


@configured
def clear_restore(
    settings: Settings,
    store: StoreLocation,
    topic: Topics = None,
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Remove the temporary keys and partial topics of abandoned restores.

    Topics that were restored completely are kept. A restore that is still running fails. The
    command needs neither the backup file nor a server. If it is interrupted, run it again.
    """
    from ddq.ops.backup import abandoned  # noqa: PLC0415 - loaded when used

    async def run() -> None:
        async with opened_store(store, settings) as opened:
            found, _missing = await find_topics(opened, topic)
            remains = await abandoned.find_remains(opened, found, topic or [])
            if names := ", ".join(remains.names):
                sure(f"Discard the unfinished restore of {names}?", yes=yes)
                await abandoned.clear(opened, remains)
        if json:
            emit([{"topic": name} for name in remains.names])
        else:
            say(f"Cleared the restore of {names}." if names else "Found no unfinished restore.")

    guarded(run())
