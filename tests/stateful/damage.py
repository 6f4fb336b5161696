"""Damages the records of a task with the key "k", and later removes the task by hand."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.store.schema.keys import pack_id
from tests.stateful.real import RealShard

ROLES = ("leased", "deliverable", "waiting")
KINDS: Mapping[str, Mapping[str, bytes | None]] = {
    "state": {"states": b"?"},
    "payload": {"payloads": b"?"},
    "both": {"states": b"?", "payloads": b"?"},
    "gone": {"states": None, "payloads": None},
}
"""The new value of the task's field in each hash; None deletes the field."""
_INDEXES = {"scheduled": "tasks", "ready": "ready", "leased": "leases", "dead": "dead"}


def inflict(real: RealShard, task_id: str, kind: str) -> None:
    """Damage a task in one of the ways of KINDS."""
    for root, value in KINDS[kind].items():
        if value is None:
            real.redis.hdel(real.id.key(root), pack_id(task_id))
        else:
            real.redis.hset(real.id.key(root), pack_id(task_id), value)


def remove(real: RealShard, task_id: str) -> None:
    """Delete what the scripts may leave of a damaged task, which excludes its slot, and recount."""
    client, key, name = real.redis, real.id.key, pack_id(task_id)
    inflict(real, task_id, "gone")
    for root in ("dead", "finished", "deadlines"):
        client.zrem(key(root), name)
    client.zrem(key("by_key"), b"k\0" + (name.encode() if isinstance(name, str) else name))
    counts = {f"n:{state}": client.zcard(key(root)) for state, root in _INDEXES.items()}
    ended = client.hmget(key("control"), ["n:succeeded", "n:cancelled", "n:purged"])
    counts["n:enqueued"] = sum(counts.values()) + sum(int(each or 0) for each in ended)
    client.hset(key("control"), mapping={**counts, "n:stray": 0, "n:set_aside": 0})
