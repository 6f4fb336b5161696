"""Checks that a data node would load ddq's writes from its append-only file.

Older servers replay each transaction with the default user's permissions, and skip what that user
may not write. `ddq node` prevents that (ddq/node/local/acl.py).
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from ddq.store.connection import Connection, Reply, ReplyLostError
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import TOPICS
from ddq.store.topology import Node, Topology
from ddq.store.topology.query_connection import QueryConnection
from ddq.store.unsafe_settings import Danger, has_terms, settings_of, shows_config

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
_TRIALS = [("ACL", "DRYRUN", "default", *command) for command in _WRITES]
_SAFE_VALKEY, _SAFE_REDIS = (9, 1, 2), (8, 8, 0)
"""The oldest versions that are known to ignore the permissions."""
_WHY = "this version of the server skips ddq's writes when it loads its append-only file"

_DENIED = Danger(
    "the default user may not write ddq's keys", _WHY,
    "before the node stops, turn that user off or give it a secret password, run "
    "`ACL SETUSER default ~* +@write +select`, and put both in the node's configuration",
)  # fmt: skip
UNSEEN = Danger(
    "ddq cannot see whether the default user may write", f"if not, {_WHY}",
    "read that user's rules in the configuration, or allow ddq's user +acl|dryrun",
)  # fmt: skip
"""The one result that stops nothing."""


async def replay_danger(
    topology: Topology,
    node: Node,
    config: Mapping[str, str],
    info: Mapping[str, str],
    timeout_s: float,
) -> Danger | None:
    """Judge the node's default user. Most nodes need no query for that.

    Raises:
        NotSentError, ReplyLostError: the node did not respond.
    """
    if config.get("appendonly") != "yes" or has_terms(config) or _ignores_permissions(info):
        return None
    if topology.username in {None, "", "default"}:
        return None  # ddq itself writes as that user.
    connection = QueryConnection(topology.look_at(node))
    try:
        replies = await connection.send(_TRIALS, timeout_s)
        if _has_verdict(replies):
            return _verdict(replies)
        if not shows_config(config):
            return None  # A provider that hides the settings also decides how the node starts.
        if error_code(replies[0]) != "NOPERM":
            return UNSEEN
        replies = await _tried_as_default_user(topology.look_at(node), timeout_s)
        if _has_verdict(replies):
            return _verdict(replies)
        if not replies and await _has_only_requirepass(connection, timeout_s):
            return UNSEEN
    finally:
        await connection.close()
    # A rule such as `user default off` also takes away every permission that it does not list.
    return Danger(
        "an ACL rule restricts the default user, and ddq may not see whether it can write",
        f"if not, {_WHY}",
        f"run `ACL SETUSER {topology.username} +acl|dryrun`, and put that in the node's "
        "configuration",
    )


async def _tried_as_default_user(connection: Connection, timeout_s: float) -> list[Reply]:
    """Return the replies to the trials; none if the default user is off or has a password."""
    try:
        return (await connection.send([("RESET",), *_TRIALS], timeout_s))[1:]
    except ReplyLostError:  # As NOAUTH is raised.
        return []
    finally:
        await connection.close()


async def _has_only_requirepass(connection: Connection, timeout_s: float) -> bool:
    """Return whether requirepass, which takes no permission away, explains a rejected login."""
    (reply,) = await connection.send([("CONFIG", "GET", "requirepass", "aclfile")], timeout_s)
    is_set = {name for name, value in settings_of(reply, {}).items() if value}
    return is_set == {"requirepass"}


def _has_verdict(replies: list[Reply]) -> bool:
    # A denial is a string. An error means that the user may not ask, or that a command is renamed.
    return any(isinstance(reply, bytes) for reply in replies)


def _verdict(replies: list[Reply]) -> Danger | None:
    is_denied = any(isinstance(reply, bytes) and reply != b"OK" for reply in replies)
    return _DENIED if is_denied else None


def _ignores_permissions(info: Mapping[str, str]) -> bool:
    valkey = info.get("valkey_version")
    version = tuple(map(int, re.findall(r"\d+", valkey or info.get("redis_version", ""))))
    return version >= (_SAFE_VALKEY if valkey else _SAFE_REDIS)
