"""Checks that a data node would load its whole append-only file (ddq/node/local/replay_rights.py).

Only `ddq store check` runs this, because a store may log or alert on each denied command.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping

from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import (
    connected,
    find_data_nodes,
    query,
    query_each,
    read_config,
    shows_config,
)
from ddq.store.schema.keys import TOPICS
from ddq.store.topology import Node, StoreUrl, Topology, info_fields

_WRITES = (
    ("DEL", TOPICS),
    ("HDEL", TOPICS, "field"),
    ("HINCRBY", TOPICS, "field", 1),
    ("HSET", TOPICS, "field", "value"),
    ("PERSIST", TOPICS),
    ("PEXPIREAT", TOPICS, 1),
    ("RENAME", TOPICS, TOPICS),
    ("SELECT", 0),
    ("SET", TOPICS, "value"),
    ("UNLINK", TOPICS),
    ("XADD", TOPICS, "*", "field", "value"),
    ("XTRIM", TOPICS, "MAXLEN", 1),
    ("ZADD", TOPICS, 1, "member"),
    ("ZREM", TOPICS, "member"),
)
"""An example of each command that ddq's scripts put in the log."""
_SAFE_VALKEY, _SAFE_REDIS = (9, 1, 2), (8, 8, 0)
"""The oldest versions that are known to ignore the permissions."""
_WHY = "this version of the server skips ddq's writes when it loads its append-only file"
_REMEDY = (
    "before the node stops, turn that user off or give it a secret password, run "
    "`ACL SETUSER default ~* +@write +select`, and put both in the node's configuration"
)


async def examine_replay(url: StoreUrl, topology: Topology, timeout_s: float) -> list[Finding]:
    """Report the nodes whose default user may not write, or cannot be seen."""
    if url.access.username in {None, "", "default"}:
        return []  # ddq itself writes as that user.
    nodes = await find_data_nodes(topology, timeout_s)
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    results = await query_each(_of_node(topology, node, deadline_s) for node in nodes)
    return [each for each in results if isinstance(each, Finding)]


async def _of_node(topology: Topology, node: Node, deadline_s: float) -> Finding | None:
    info = info_fields(await query(topology, node, ("INFO",), deadline_s))
    config = await read_config(topology, node, deadline_s)
    if config.get("appendonly") != "yes" or _ignores_permissions(info):
        return None
    # A provider that hides the settings also decides how the node starts.
    is_managed = not shows_config(config)
    async with connected(topology, node, deadline_s) as (connection, timeout_s):
        trials = [("ACL", "DRYRUN", "default", *command) for command in _WRITES]
        replies = await connection.send(trials, timeout_s)
    # A denial is a string. An error means that ddq may not ask, or that the command is renamed.
    verdicts = {reply for reply in replies if isinstance(reply, bytes)}
    if not verdicts and not is_managed:
        return Finding(
            str(node), "ddq cannot see whether the default user may write", f"if not, {_WHY}",
            "read that user's rules in the configuration, or check as a user with +acl|dryrun",
            advisory=True,
        )  # fmt: skip
    if verdicts <= {b"OK"}:
        return None
    found = "the default user may not write ddq's keys"
    is_announced = config.get("replica-announce-port", "0") != "0"
    if is_announced and info.get("config_file", "").endswith("/node.conf"):
        why = f"unless `ddq node` starts it, {_WHY}"
        return Finding(str(node), found, why, _REMEDY, advisory=True)
    return Finding(str(node), found, _WHY, _REMEDY, advisory=is_managed, risk=not is_managed)


def _ignores_permissions(info: Mapping[str, str]) -> bool:
    valkey = info.get("valkey_version")
    version = tuple(map(int, re.findall(r"\d+", valkey or info.get("redis_version", ""))))
    return version >= (_SAFE_VALKEY if valkey else _SAFE_REDIS)
