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
from ddq.store.schema.keys import TOPICS


def adopt_snapshot(directives: Directives, data: Path) -> None:
    """Make a snapshot the first part of the log, in a folder that has never had a log.

    A data node always keeps an append-only file, and a server then ignores its snapshot.

    Raises:
        ValueError: the folder has both, and it is unknown which is newer.
        OSError: the snapshot cannot be copied.
    """
    snapshot = data / (directives.value("dbfilename") or "dump.rdb")
    earlier = (path for path in (data / NAME, data / PREVIOUS_NAME) if path.exists())
    if not snapshot.exists() or any(Directives.of_file(at).is_on("appendonly") for at in earlier):
        return
    filename = directives.value("appendfilename") or "appendonly.aof"
    manifest = manifest_of(data, directives.value("appenddirname"), filename)
    # Without a manifest, a server takes this file as the base of its log.
    single = data / filename
    if not (manifest.exists() or single.exists()):
        fresh = shutil.copyfile(snapshot, data / f".{filename}.new")
        with fresh.open("rb") as file:
            os.fsync(file.fileno())
        fresh.replace(single)
    elif not directives.is_on("appendonly"):
        log = manifest.parent if manifest.exists() else single
        raise ValueError(
            f"the settings have no `appendonly yes`, so either {snapshot} or {log} may have the "
            "latest data; move the older one away"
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
