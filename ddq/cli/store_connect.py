"""How a `ddq store` command connects to the store, and finds its topics."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import CommandError, complain, reject_on_windows
from ddq.config import Settings, StartupError
from ddq.errors import StoreUnreachable

if TYPE_CHECKING:
    from ddq.store.runtime.open import Store
    from ddq.task import Topic

Topics = Annotated[
    list[str] | None,
    typer.Option(
        "--topic", "-t", help="Limit the command to this topic. Repeatable. Default: all topics."
    ),
]


@asynccontextmanager
async def opened_store(url_text: str, settings: Settings) -> AsyncIterator[Store]:
    """Yield the store without checking its settings, and close it afterwards."""
    from ddq.store.runtime.binary import StoreStartError  # noqa: PLC0415
    from ddq.store.runtime.embedded import socket_path_of  # noqa: PLC0415
    from ddq.store.runtime.lifecycle import (  # noqa: PLC0415 - with the rest that is loaded when used
        check_options,
        store_call,
    )
    from ddq.store.runtime.open import open_store  # noqa: PLC0415
    from ddq.store.topology import open_topology  # noqa: PLC0415

    try:
        url = check_options(settings, url_text)
        if url.kind in {"unix", "embedded"}:
            remedy = "run the command in WSL, or give a redis:// URL"
            reject_on_windows(f"the store {url}", remedy, ExitCode.USAGE)
        if url.kind == "unix" and url.path and url.path.name == "valkey.sock":
            # The socket of an embedded store is elsewhere if its folder has a long path.
            is_there = os.access(url.path, os.F_OK)
            url = url if is_there else replace(url, path=socket_path_of(url.path.parent))
    except (StartupError, StoreStartError) as error:
        raise CommandError(str(error), ExitCode.USAGE) from None
    if url.kind == "embedded":
        raise CommandError(
            "this command cannot open an embedded store; start its server, and give the socket in "
            "its data folder: --store unix:///FOLDER/valkey.sock",
            ExitCode.USAGE,
        )
    store = open_store(open_topology(url), settings)
    try:
        await _wait_for_silent_nodes(store, str(url), store_call(store).deadline_s)
        yield store
    finally:
        await store.close()


async def _wait_for_silent_nodes(store: Store, name: str, deadline_s: float) -> None:
    """Retry the lookup of the masters until the deadline, for as long as it times out.

    One lookup is too short for a busy machine. The command itself reports a lasting failure.
    """
    from ddq.store.topology.refresh import ANSWER_TIMEOUT_S  # noqa: PLC0415 - loaded when used

    loop, has_warned = asyncio.get_running_loop(), False
    while (began_s := loop.time()) < deadline_s:
        try:
            await store.pool.topology.masters(deadline_s)
            return
        except StoreUnreachable:
            if loop.time() < min(began_s + ANSWER_TIMEOUT_S, deadline_s):
                return
        if not has_warned:
            has_warned = True
            complain(
                f"warning: the store at {name} has not answered yet; to wait longer than "
                f"{store.settings.store_timeout_ms} ms, raise --store-timeout-ms"
            )


async def find_topics(
    store: Store, names: list[str] | None, *, skip_unreadable: bool = True
) -> tuple[list[Topic], list[str]]:
    """Return the named topics, or all, and the names that do not exist.

    Args:
        skip_unreadable: whether an unreadable record among all topics is only a warning.

    Raises:
        StoreMalformed: a topic's record cannot be read.
    """
    from ddq.store.runtime.all_shards import operator_call  # noqa: PLC0415 - loaded when used

    if not names:
        topics, unreadable = await store.directory.load_all(lambda: operator_call(store))
        for error in unreadable:
            if not skip_unreadable:
                raise error
            complain(f"warning: skipping an unreadable topic: {error}")
        return topics, []
    found = {name: await store.topics.load(name, operator_call(store)) for name in names}
    return (
        [topic for topic in found.values() if topic is not None],
        [name for name, topic in found.items() if topic is None],
    )
