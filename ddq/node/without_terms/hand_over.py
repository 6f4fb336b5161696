"""Orders a failover that loses nothing, to give a restarted store a new epoch.

While a Sentinel is missing, the votes of a cold start's aborted elections look like a failover that
this Sentinel may have completed, and QUORUM confirms nothing (ADR 018). A newer failover ends that.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import Any

import redis.asyncio
import redis.exceptions

from ddq.node.decision import named_master
from ddq.node.sentinels import Sentinels

SYNC_TIMEOUT_S = 600.0
_PAUSE_S = 15.0
_CATCH_UP_S = 2.0
_POLL_S = 0.1
_RETRY_S = 1.0


async def hand_over(
    master: str, client: redis.asyncio.Redis, sentinels: Sentinels, replicas_count: int
) -> str:
    """Replace the master by a replica that has all its writes, and return the new master.

    Args:
        client: a client of the master.
        replicas_count: how many replicas to wait for.

    Raises:
        TimeoutError: the replicas did not get in sync, or the Sentinels did not act.
        redis.exceptions.RedisError: the master is unreachable, or rejects a command.
    """
    async with asyncio.timeout(SYNC_TIMEOUT_S):
        while not await _order(client, sentinels, replicas_count):  # noqa: ASYNC110 - no event
            await asyncio.sleep(_RETRY_S)
    async with asyncio.timeout(_PAUSE_S):
        while (new := await _named(sentinels)) in {None, master}:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)
    assert new is not None
    # Sentinel would do the same, but only after the pause. QUORUM needs this node as a replica.
    with contextlib.suppress(redis.exceptions.RedisError):
        await _call(client, "REPLICAOF", *new.rsplit(":", 1))
        await _call(client, "CLIENT", "UNPAUSE")
        await _call(client, "CONFIG", "REWRITE")
    return new


async def _order(client: redis.asyncio.Redis, sentinels: Sentinels, replicas_count: int) -> bool:
    """Pause the master's writes and order the failover; return False if it is too early."""
    role = await _call(client, "ROLE")
    if role[0] != b"master":
        # The Sentinels have completed an election by themselves.
        return True
    if len(_offsets(role)) < replicas_count or not await sentinels.see_replicas(replicas_count):
        return False
    await _call(client, "CLIENT", "PAUSE", int(_PAUSE_S * 1_000), "WRITE")
    deadline_s = time.monotonic() + _CATCH_UP_S
    while not (equal := await _has_equal_offsets(client)) and time.monotonic() < deadline_s:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
    if equal and await sentinels.fail_over():
        return True
    await _call(client, "CLIENT", "UNPAUSE")
    return False


async def _has_equal_offsets(client: redis.asyncio.Redis) -> bool:
    role = await _call(client, "ROLE")
    return role[0] == b"master" and set(_offsets(role)) == {role[1]}


def _offsets(role: Any) -> list[int]:
    """Return each replica's offset. ROLE also lists the dead link of a reconnected replica."""
    links = sorted(role[2], key=lambda link: int(link[2]))
    return list({(host, port): int(offset) for host, port, offset in links}.values())


async def _named(sentinels: Sentinels) -> str | None:
    views, _ = await sentinels.views()
    return named_master(views, sentinels_count=len(sentinels.addresses))


async def _call(client: redis.asyncio.Redis, *words: str | int) -> Any:
    return await client.execute_command(*words)  # type: ignore[no-untyped-call]
