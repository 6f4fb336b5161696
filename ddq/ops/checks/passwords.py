"""Checks that the store's nodes and Sentinels need credentials, and keep their files private.

Only `ddq store check` runs this, because a store may log or alert on each rejected client.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import redis.exceptions
from redis.asyncio.connection import AbstractConnection

from ddq.errors import StoreUnreachable
from ddq.store.connection import (
    Command,
    NotSentError,
    RedisConnection,
    ReplyLostError,
)
from ddq.store.runtime.checks.findings import Finding, listed
from ddq.store.runtime.checks.queries import query, query_each
from ddq.store.runtime.privacy import closing_advice, exposes_password, exposes_tasks
from ddq.store.schema.keys import TOPICS
from ddq.store.topology import Node, StoreUrl, Topology, info_fields
from ddq.store.topology.url import Access

_REMEDY = (
    "give the user name `default` and a password to every ddq process, replica and Sentinel that "
    "connects without one; then set that password as requirepass, or for that user in the aclfile"
)


async def examine_passwords(url: StoreUrl, topology: Topology, timeout_s: float) -> list[Finding]:
    """Warn about nodes that serve a client with neither a password nor a certificate."""
    if url.kind == "unix":
        return []
    anonymous = replace(
        url, access=_anonymous(url.access), sentinel_access=_anonymous(url.sentinel_access)
    )
    nodes, sentinels = await asyncio.gather(
        _serving(
            await _data_nodes(topology, timeout_s),
            anonymous.connection_to,
            ("HLEN", TOPICS),
            timeout_s,
        ),
        _serving(
            url.seeds if url.kind == "sentinel" else (),
            anonymous.connection_to_sentinel,
            ("SENTINEL", "MASTER", url.master_name),
            timeout_s,
        ),
    )
    return [
        Finding(where, "a client needs no password", why, _REMEDY, advisory=True)
        for found, where, why in (
            (nodes, listed(nodes), "anyone who reaches the port has access to the tasks"),
            (sentinels, f"Sentinel {listed(sentinels)}", "anyone who reaches the port can use it"),
        )
        if found
    ]


async def examine_files(topology: Topology, timeout_s: float) -> list[Finding]:
    """Warn about the data nodes' files that are on this host, and that every user can read."""
    nodes = await _data_nodes(topology, timeout_s)
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    results = await query_each(_exposed(topology, node, deadline_s) for node in nodes)
    exposed = {pair for each in results if isinstance(each, dict) for pair in each.items()}
    return [
        Finding(
            str(path), "other users of this host can read it", f"it holds {secret}",
            closing_advice(path), advisory=True,
        )
        for path, secret in sorted(exposed)
    ]  # fmt: skip


async def _data_nodes(topology: Topology, timeout_s: float) -> list[Node]:
    """Return the masters and their online replicas."""
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    nodes: list[Node] = []
    # The other checks report unreachable nodes.
    with suppress(StoreUnreachable):
        nodes += await topology.masters(deadline_s)
    if topology.kind != "single":
        for found in await query_each([topology.replicas(each, deadline_s) for each in nodes]):
            if not isinstance(found, StoreUnreachable):
                nodes += [replica.node for replica in found if replica.online]
    return nodes


async def _exposed(topology: Topology, node: Node, deadline_s: float) -> dict[Path, str]:
    command = ("CONFIG", "GET", "dir", "appenddirname", "aclfile")
    reply = await query(topology, node, command, deadline_s)
    words = list(map(os.fsdecode, reply)) if isinstance(reply, list) else []
    config = dict(zip(words[::2], words[1::2], strict=True))
    if not config.get("dir"):
        return {}
    data = Path(config["dir"])
    info = info_fields(await query(topology, node, ("INFO", "server"), deadline_s))
    names = filter(None, (info.get("config_file"), config.get("aclfile")))
    # `ddq node` reaches the aclfile through a link.
    files = [Path(os.path.realpath(data / name)) for name in names]  # noqa: ASYNC240 - a command
    exposed = dict.fromkeys(filter(exposes_password, files), "a password of the store")
    if exposes_tasks(data, config.get("appenddirname")):
        exposed[data] = "the tasks"
    return exposed


def _anonymous(access: Access) -> Access:
    return Access(tls=access.tls, ca_file=access.ca_file, check_hostname=access.check_hostname)


async def _serving(
    nodes: Iterable[Node],
    connect: Callable[[Node], AbstractConnection],
    command: Command,
    timeout_s: float,
) -> list[Node]:
    async def probe(node: Node) -> Node | None:
        connection = RedisConnection(partial(connect, node))
        try:
            (reply,) = await connection.send([command], timeout_s)
        except (NotSentError, ReplyLostError):
            return None
        finally:
            await connection.close()
        # A Cluster node redirects a command only after it has checked the permissions.
        is_redirect = isinstance(reply, redis.exceptions.AskError)
        return node if is_redirect or not isinstance(reply, Exception) else None

    return [node for node in await asyncio.gather(*map(probe, nodes)) if node]
