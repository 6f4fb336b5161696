"""Inspects the slots of key limits in the store, and damages tasks that hold a slot."""

from __future__ import annotations

import time
from datetime import timedelta
from typing import Any

from redis.asyncio import Redis

from chaos.clusters import ClusterError
from ddq.client import Client, Lease, NewTask
from ddq.store.schema.keys import ShardId

DAMAGED_TOPIC = "damaged-slots"
DAMAGES = {
    "unreadable-payload": ("payloads",),
    "unreadable-state": ("states",),
    "unreadable-records": ("payloads", "states"),
}
"""The hashes in which each kind of damage overwrites the task's record."""
DELIVERY_TIMEOUT_S = 15.0


async def slot_members(store: Redis, topic: str) -> list[str]:
    """Return the slots and waiting tasks in the key index. They begin with a control byte."""
    members: Any = await store.zrangebylex(ShardId(topic, 0).key("by_key"), "-", "( ")
    return [member.decode(errors="backslashreplace") for member in members]


async def damage_slot_holders(store: Redis, client: Client) -> dict[str, bool]:
    """Return, for each kind of damage to a slot's task, whether the key's next task is delivered.

    Call this after the run's evidence is saved: G11 rejects any damaged task that it sees.

    Raises:
        ClusterError, DdqError, RedisError, OSError: the tasks could not be prepared.
    """

    async def enqueue(suffix: str) -> None:
        tasks = [NewTask(b"", name + suffix, key=name, key_limit=1) for name in DAMAGES]
        for result in await client.enqueue_batch(DAMAGED_TOPIC, tasks):
            result.unwrap()

    await client.create_topic(DAMAGED_TOPIC, shards=1)
    await enqueue("")
    holders = await _lease_each_key(client)
    if len(holders) < len(DAMAGES):
        raise ClusterError(f"topic {DAMAGED_TOPIC} did not deliver a task of each key")
    await enqueue("-next")
    for lease in holders:
        # A released task keeps its slot, and the next Retrieve finds the damage.
        await client.release(lease)
        for name in DAMAGES[lease.id]:
            await store.hset(ShardId(DAMAGED_TOPIC, 0).key(name), lease.id, "?")
    delivered = {lease.id for lease in await _lease_each_key(client)}
    return {name: f"{name}-next" in delivered for name in DAMAGES}


async def _lease_each_key(client: Client) -> list[Lease]:
    leases: list[Lease] = []
    until_s = time.monotonic() + DELIVERY_TIMEOUT_S
    while len(leases) < len(DAMAGES) and time.monotonic() < until_s:
        leases += await client.retrieve(
            DAMAGED_TOPIC, max_tasks=len(DAMAGES), wait=timedelta(seconds=1)
        )
    return leases
