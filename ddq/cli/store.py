"""ddq store: what an operator asks of, or does to, the store itself, beside all servers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import CommandError, exit_code, guarded, sure
from ddq.cli.common.options import Json, Yes
from ddq.cli.common.output import emit, say, table
from ddq.cli.common.progress import shard_progress
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import StoreLocation
from ddq.cli.store_backup import backup, clear_restore, restore
from ddq.cli.store_check import check
from ddq.cli.store_connect import Topics, find_topics, opened_store
from ddq.config import Settings

if TYPE_CHECKING:
    from ddq.store.pipeline.runner import Call
    from ddq.store.runtime.all_shards import ShardResults
    from ddq.store.runtime.open import Store
    from ddq.task import Topic

T = TypeVar("T")

NAMED_MAX_COUNT = 10
"""Failed shards that an error message names."""

app = typer.Typer(
    help="Check, back up, restore and repair the Valkey or Redis store.",
)
app.command()(check)
app.command()(backup)
app.command()(restore)
app.command("clear-restore")(clear_restore)


async def _visit(
    store: Store,
    topics: Sequence[Topic],
    step: Callable[[Topic, int, Call], Awaitable[T]],
    bookmark: str,
) -> ShardResults[T]:
    from ddq.store.runtime.all_shards import on_all_shards  # noqa: PLC0415 - loaded when used

    with shard_progress("visiting shards") as report:
        progress = partial(report, "visited")
        return await on_all_shards(store, topics, step, progress, bookmark=bookmark)


def _require_all(results: ShardResults[T]) -> None:
    """Raise CommandError if a shard failed."""
    if not results.failed:
        return
    tags = [shard.tag for shard in results.failed]
    named = ", ".join(tags[:NAMED_MAX_COUNT]) + (", …" if len(tags) > NAMED_MAX_COUNT else "")
    error = next(iter(results.failed.values()))
    raise CommandError(
        f"{len(tags)} of {len(tags) + len(results.done)} shards failed ({named}): {error}; "
        "fix that, then run this command again",
        exit_code(error),
    )


@app.command("accept-rollback")
@configured
def accept_rollback(
    settings: Settings, store: StoreLocation, topic: Topics = None, yes: Yes = False
) -> None:
    """Resume service after ROLLBACK_DETECTED, accepting that the lost writes stay lost.

    First find out why the store lost confirmed writes, and restore a node or backup that has them
    if you can. After this command, finished tasks may be delivered again, and enqueued tasks may be
    missing. If the command is interrupted, run it again to resume.
    """
    sure("The writes that the store lost will not be recovered. Continue?", yes=yes)

    async def run() -> None:
        from ddq.store.runtime.all_shards import operator_call  # noqa: PLC0415 - loaded when used

        async with opened_store(store, settings) as opened:
            api, registry = opened.recovery_api, opened.topics
            # No topic can be loaded while the registry's loss is not accepted.
            version = await registry.version(operator_call(opened))
            with_registry = (
                not topic or registry.is_lost or (registry.was_recovered and not version.count)
            )
            if with_registry:
                await api.accept_rollback_of_registry(operator_call(opened))
            found, missing = await find_topics(opened, topic)
            if missing and not with_registry:
                raise CommandError(
                    f"topic {missing[0]!r} does not exist; if the store lost the whole topic, "
                    "run this command without --topic",
                    ExitCode.NOT_FOUND,
                )
            results = await _visit(
                opened, found, api.accept_rollback_of_shard, "" if topic else "accept-rollback"
            )
        _require_all(results)
        names = ", ".join([*(each.name for each in found), *missing]) or "-"
        scope = "the topic registry and these topics" if with_registry else "these topics"
        say(f"Data loss accepted for {scope}: {names}")
        if topic and with_registry:
            say(
                "Topics that are missing from the topic registry were accepted too, and start "
                "empty."
            )

    guarded(run())


@app.command("reset-clock")
@configured
def reset_clock(
    settings: Settings, store: StoreLocation, topic: Topics = None, json: Json = False
) -> None:
    """Clear CLOCK_UNSAFE after the store's clock ran ahead and was corrected.

    Each shard records the latest time it has seen, and fails with CLOCK_UNSAFE while the clock is
    behind that time. This command resets the recorded time. It is rejected if the clocks of the
    store and this machine differ by more than --max-clock-skew-ms. If the command is interrupted,
    run it again to resume.
    """

    async def run() -> None:
        async with opened_store(store, settings) as opened:
            found, missing = await find_topics(opened, topic)
            if missing:
                raise CommandError(f"topic {missing[0]!r} does not exist", ExitCode.NOT_FOUND)
            step = opened.recovery_api.reset_clock_of_shard
            results = await _visit(opened, found, step, "" if topic else "reset-clock")
        _require_all(results)
        done = sorted(results.done.values(), key=lambda r: (r.shard.topic, r.shard.index))
        if json:
            emit(
                [
                    {"shard": r.shard.tag, "before_ms": r.before_ms, "after_ms": r.after_ms}
                    for r in done
                ]
            )
        else:
            table(
                ["shard", "was ahead by>"],
                [(r.shard.tag, f"{max(0, r.before_ms - r.after_ms)} ms") for r in done],
            )

    guarded(run())
