"""Reads how recent a server's data is (its Position), from the local server or the master."""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeAlias

import redis.asyncio
import redis.exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ddq.node.local.config import Directives
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Start, State, decode_starts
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
    numbers, starts = databases(info), await _read_starts(connect)
    keys_count = sum(info[f"db{db}"]["keys"] for db in numbers)
    empty = keys_count <= bool(starts)
    if keys_count == bool(starts) + 1:
        async with connect(0) as client:
            empty = any(await client.hmget(TERM, ["store"]))
    return Position(await read_shards(connect, numbers), empty=empty, starts=starts)


async def read_shards(connect: Connect, numbers: Iterable[int]) -> dict[str, tuple[int, int]]:
    """Return ``Position.shards`` for these databases."""
    found: dict[str, tuple[int, int]] = {}
    for db in numbers:
        async with connect(db) as client:
            keys = [key async for key in client.scan_iter("ddq:control:*", _SCAN_COUNT, "hash")]
            found |= await _read_counters(client, db, keys)
    return found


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


async def read_master(
    master: str, own: Position, directives: Directives, tls: Tls | None
) -> Position | State:
    """Return the running master's position, limited to the shards that this node has.

    If the position cannot be read, return the master's State instead. DENIED means that neither the
    replication user nor the default user may read it.
    """
    for login in directives.logins:
        try:
            return await _read_for(functools.partial(connect_to, master, tls, *login), own)
        except redis.exceptions.AuthenticationError:
            continue
        except redis.exceptions.ResponseError as error:
            if str(error).startswith(("BUSY", "MASTERDOWN")):
                return State.LOADING
        except (OSError, redis.exceptions.RedisError):
            return State.UNREACHABLE
    return State.DENIED


async def _read_for(connect: Connect, own: Position) -> Position:
    keys: dict[int, list[bytes]] = {}
    for name in own.shards:
        db, _, key = name.partition(" ")
        keys.setdefault(int(db), []).extend([] if key == TOPICS else [key.encode()])
    shards: dict[str, tuple[int, int]] = {}
    for number, control_keys in keys.items():
        async with connect(number) as client:
            shards |= await _read_counters(client, number, control_keys)
    return Position(shards, starts=await _read_starts(connect))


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
        elif isinstance(reply, redis.exceptions.NoPermissionError) or "BUSY" in str(reply):
            raise reply
    return found


async def _read_starts(connect: Connect) -> tuple[Start, ...]:
    async with connect(0) as client:
        stored = await client.get(STARTS)
    try:
        return decode_starts(json.loads(stored or "[]"))
    except (KeyError, TypeError, ValueError):
        # Treat a damaged list as empty. Every node does the same, and the next cold start
        # overwrites it.
        return ()


def _number(value: bytes | None) -> int:
    return int(value) if value and value.isdigit() else 0
