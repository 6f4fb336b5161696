"""Prepares a data node's append-only file, before the server loads it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import redis.exceptions

from ddq.node.local.config import NAME, PREVIOUS_NAME, Directives
from ddq.node.local.contents import connect_to, databases
from ddq.node.local.tls import Tls
from ddq.store.runtime.append_only import AllZerosError, manifest_of, trim_transaction, trim_zeros
from ddq.store.runtime.stored_files import last_write_ms
from ddq.store.schema.keys import TOPICS


def adopt_folder(directives: Directives, data: Path, server: Path) -> None:
    """Make sure that the log has the latest data of a folder whose last server may have kept none.

    A data node always keeps an append-only file, and a server then ignores every other file.

    Raises:
        ValueError: another file may have later data.
        OSError: the snapshot cannot be copied.
    """
    last = next((path for path in (data / NAME, data / PREVIOUS_NAME) if path.exists()), None)
    if last and Directives.of_file(last).is_on("appendonly"):
        return
    snapshot = data / (directives.value("dbfilename") or "dump.rdb")
    # Without a manifest, a server takes this file as the base of its log.
    single = data / (directives.value("appendfilename") or "appendonly.aof")
    manifest = manifest_of(data, directives.value("appenddirname"), single.name)
    found = {path for pattern in ("*.rdb", "*.aof", "*/*.manifest") for path in data.glob(pattern)}
    for path in sorted(found - {snapshot, single, manifest}):
        if not path.name.startswith("temp-"):
            raise ValueError(
                f"{path} may have the latest data, but the settings name other files; give "
                "--config the appenddirname, appendfilename and dbfilename that wrote it, or move "
                f"it out of {data} if it is obsolete"
            )
    if not snapshot.exists():
        return
    log = manifest if manifest.exists() else single
    if not log.exists():
        fresh = shutil.copyfile(snapshot, data / f".{single.name}.new")
        with fresh.open("rb") as file:
            os.fsync(file.fileno())
        fresh.replace(single)
        return
    in_snapshot, in_log = last_write_ms(server, snapshot), last_write_ms(server, log)
    if in_snapshot is None or in_log is None or in_snapshot > in_log:
        raise ValueError(
            f"{snapshot} may have later data than the append-only file. If the server last ran "
            f"with `appendonly no`, move {manifest.parent if log == manifest else log} out of "
            f"{data}; otherwise move {snapshot.name} out"
        )


def repair_log(
    directives: Directives, tls: Tls | None, data: Path, others: Iterable[str], server: Path
) -> None:
    """Repair the log's end. ``others`` are the ip:port of the other data nodes.

    Raises:
        AllZerosError: no data would remain, and no running master can replace it.
    """
    # With `aof-load-truncated no` the operator has asked to inspect an incomplete file.
    if (directives.value("aof-load-truncated") or "").lower() == "no":
        return
    names = directives.value("appenddirname"), directives.value("appendfilename")
    try:
        trim_zeros(data, server, *names)
    except AllZerosError:
        if not any(asyncio.run(_serves_topics(node, directives, tls)) for node in others):
            raise
        trim_zeros(data, server, *names, may_empty=True)
    trim_transaction(data, *names)


async def _serves_topics(node: str, directives: Directives, tls: Tls | None) -> bool:
    """Return whether a node is a master with topics. An open port does not show that."""
    for login in directives.logins:
        connect = partial(connect_to, node, tls, *login)
        with contextlib.suppress(OSError, redis.exceptions.RedisError):
            async with connect(0) as client:
                info = await client.info()
            for number in databases(info) if info["role"] == "master" else ():
                async with connect(number) as client:
                    if any(await client.hmget(TOPICS, ["#"])):
                        return True
    return False
