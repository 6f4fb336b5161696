"""Decides whether a data node may repair its append-only file, with or without terms."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path

import redis.exceptions

from ddq.node.local.config import Directives
from ddq.node.local.contents import connect_to, databases
from ddq.node.local.tls import Tls
from ddq.store.runtime.append_only import AllZerosError, trim_transaction, trim_zeros
from ddq.store.schema.keys import TOPICS


def repair_log(directives: Directives, tls: Tls | None, data: Path, master: str | None) -> None:
    """Repair the log's end. ``master`` is the other node that the Sentinels name, if any.

    Raises:
        AllZerosError: no data would remain, and no running master can replace it.
    """
    # With `aof-load-truncated no` the operator has asked to inspect an incomplete file.
    may_truncate = (directives.value("aof-load-truncated") or "").lower() != "no"
    if not (directives.is_on("appendonly") and may_truncate):
        return
    names = directives.value("appenddirname"), directives.value("appendfilename")
    try:
        trim_zeros(data, *names)
    except AllZerosError:
        if master is None or not asyncio.run(_serves_topics(master, directives, tls)):
            raise
        trim_zeros(data, *names, may_empty=True)
    trim_transaction(data, *names)


async def _serves_topics(node: str, directives: Directives, tls: Tls | None) -> bool:
    """Return whether a node is a master with topics. With terms, an open port does not show it."""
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
