"""Reads how recent a server's data is (its Position)."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

import redis.asyncio
import redis.exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ddq.node.local.tls import Tls
from ddq.node.position import Position, Start, decode_starts
from ddq.store.schema.keys import STARTS, TERM, TOPICS

Connect: TypeAlias = Callable[[int], redis.asyncio.Redis]
"""Returns a client for the database with this number."""

_SCAN_COUNT = 1_000
_TIMEOUT_S = 5.0


def databases(info: Mapping[str, Any]) -> list[int]:
    """Return the numbers of the databases that hold a key."""
    return [int(name[2:]) for name in info if name.startswith("db") and name[2:].isdecimal()]


async def read_position(connect: Connect, info: dict[str, Any]) -> Position:
    """Return the position of the data in all databases that INFO lists."""
    numbers = databases(info)
    async with connect(0) as client:
        starts = parse_starts(await client.get(STARTS))
        own_keys_count = await client.exists(STARTS, TERM)
    shards: dict[str, tuple[int, int]] = {}
    for db in numbers:
        async with connect(db) as client:
            keys = [key async for key in client.scan_iter("ddq:control:*", _SCAN_COUNT, "hash")]
            shards |= await _read_counters(client, db, keys)
    keys_count = sum(info[f"db{db}"]["keys"] for db in numbers)
    return Position(shards, empty=keys_count <= own_keys_count, starts=starts)


def connect_to(
    node: str, tls: Tls | None, username: str | None, password: str | None, db: int = 0
) -> redis.asyncio.Redis:
    """Return a client for the running node at ip:port."""
    ip, _, port = node.rpartition(":")
    return redis.asyncio.Redis(
        host=ip,
        port=int(port),
        db=db,
        username=username,
        password=password,
        protocol=2,
        socket_timeout=_TIMEOUT_S,
        socket_connect_timeout=_TIMEOUT_S,
        retry=Retry(NoBackoff(), 0),
        **(tls.redis_options() if tls else {}),
    )


async def _read_counters(
    client: redis.asyncio.Redis, db: int, keys: list[bytes]
) -> dict[str, tuple[int, int]]:
    pipeline = client.pipeline(transaction=False)
    pipeline.hmget(TOPICS, ["#"])
    for key in keys:
        pipeline.hmget(key, ["sequence", "mark_ms"])
    replies = await pipeline.execute(raise_on_error=False)
    found = {}
    for key, reply in zip([TOPICS.encode(), *keys], replies, strict=True):
        if isinstance(reply, list):
            name = f"{db} {key.decode(errors='backslashreplace')}"
            found[name] = (_number(reply[0]), 0 if len(reply) == 1 else _number(reply[1]))
    return found


def parse_starts(stored: bytes | str | None) -> tuple[Start, ...]:
    """Return the starts in the value of the key STARTS."""
    try:
        return decode_starts(json.loads(stored or "[]"))
    except (KeyError, TypeError, ValueError):
        # Treat a damaged list as empty. Every node does the same, and the first start
        # overwrites it.
        return ()


def _number(value: bytes | None) -> int:
    return int(value) if value and value.isdigit() else 0
