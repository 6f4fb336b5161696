"""Lets a *survivor* take part in a cold start.

A survivor is a running replica that has been without its master for so long that no Sentinel
promotes it (promotion.py). It has no gate, so the waiting nodes query its server directly.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import redis.exceptions

from ddq.node.local.config import Login
from ddq.node.local.contents import connect_to, read_position
from ddq.node.local.tls import Tls
from ddq.node.position import Position


async def read_survivor(node: str, logins: Sequence[Login], tls: Tls | None) -> Position | str:
    """Return a survivor's position, or the reason why it is not known."""
    errors = []
    for login in logins:
        connect = functools.partial(connect_to, node, tls, *login)
        try:
            async with connect(0) as client:
                info = await client.info()
            if not _has_lost_its_master(info):
                return "its state has changed since the Sentinels last queried it"
            followed = f"{info['master_host']}:{info['master_port']}"
            return replace(await read_position(connect, info), followed=followed)
        except (OSError, redis.exceptions.RedisError) as error:
            errors.append(error)
    return f"its data cannot be read ({errors[0]})"


async def make_electable(
    node: str, logins: Sequence[Login], tls: Tls | None, renamed: Mapping[str, str]
) -> str | None:
    """Make a survivor forget when it lost its master. Return the error if that failed.

    A server resets that time when it becomes master. The transaction makes it a replica again
    before any client can write to it, and leaves its data unchanged.
    """
    errors = []
    replicaof = renamed.get("REPLICAOF", "REPLICAOF")
    for login in logins:
        try:
            async with connect_to(node, tls, *login) as client:
                # Check again, so that a node which has been promoted meanwhile is not demoted.
                if _has_lost_its_master(info := await client.info("replication")):
                    pipeline = client.pipeline(transaction=True)
                    pipeline.execute_command(replicaof, "NO", "ONE")
                    pipeline.execute_command(replicaof, info["master_host"], info["master_port"])
                    await pipeline.execute()
            return None
        except (OSError, redis.exceptions.RedisError) as error:
            errors.append(error)
    # The new name of a renamed command is a secret, and redis-py quotes the command.
    return str(errors[0]).replace(replicaof, "REPLICAOF")


def _has_lost_its_master(info: Mapping[str, Any]) -> bool:
    is_down = info.get("master_link_down_since_seconds", -1) > 0
    return is_down and not info["master_sync_in_progress"]
