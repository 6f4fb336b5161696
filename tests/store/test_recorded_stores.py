"""A recorded store of format 1 is migrated and served.

``fixtures/v0.1.0.json`` and ``fixtures/v0.2.0.json`` are what the store held after the code of that
version had enqueued, cancelled, leased, acked and failed tasks of a topic with two shards.
"""

from __future__ import annotations

import json
from base64 import b64decode
from pathlib import Path
from typing import Any

import pytest

from ddq.store.schema.keys import shard_of
from ddq.store.schema.types import Settlement
from ddq.task import Durability, OnConflict, TaskState
from tests.support.conservation import assert_all_conserved
from tests.support.fixtures import OpenStoreHere
from tests.support.queue import Queue, call, error_of, errors
from tests.support.store import StoreServer

VERSIONS = ("0.1.0", "0.2.0")
WRITTEN: dict[str, dict[str, Any]] = {
    version: json.loads((Path(__file__).parent / "fixtures" / f"v{version}.json").read_bytes())
    for version in VERSIONS
}


def put_back(server: StoreServer, version: str) -> None:
    """Writes the keys as they were."""
    for key, (kind, value) in WRITTEN[version]["keys"].items():
        if kind == "hash":
            server.sync.hset(key, mapping={b64decode(k): b64decode(v) for k, v in value.items()})
        elif kind == "zset":
            server.sync.zadd(key, {b64decode(k): score for k, score in value.items()})
        else:
            for entry, fields in value:
                pairs: dict[Any, Any] = {b64decode(k): b64decode(v) for k, v in fields.items()}
                server.sync.xadd(key, pairs, id=entry)


@pytest.fixture(params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    """Who wrote the store."""
    return str(request.param)


@pytest.fixture
async def old(version: str, store_server: StoreServer, open_store_here: OpenStoreHere) -> Queue:
    """The topic of that version, a moment later."""
    put_back(store_server, version)
    queue = Queue(open_store_here())
    queue.clock.set(WRITTEN[version]["now_ms"] + 10)
    return queue


async def promote_all(queue: Queue) -> None:
    for shard in (0, 1):
        queue.leadership = None
        await queue.promote(shard)


async def test_its_tasks_are_served_in_their_states(old: Queue) -> None:
    assert (await old.topic()).settings.durability is Durability.FAST
    states = {name: await old.state(name) for name in
              ("later", "soon", "cancelled", "done", "leased", "dead", "retried")}  # fmt: skip
    assert states == {
        "later": TaskState.SCHEDULED, "soon": TaskState.SCHEDULED, "retried": TaskState.SCHEDULED,
        "cancelled": TaskState.CANCELLED, "done": TaskState.SUCCEEDED, "leased": TaskState.LEASED,
        "dead": TaskState.DEAD,
    }  # fmt: skip
    old.clock.advance(3_600_000)
    await promote_all(old)
    got = [lease for shard in (0, 1) for lease in await old.retrieve(10, shard=shard)]
    assert {lease.task.id: lease.task.payload for lease in got} == {
        "later": b"due in an hour", "soon": b"due in a second", "retried": b"retried"
    }  # fmt: skip
    for lease in got:
        await old.ack(lease)
    assert_all_conserved(old.server.sync)


async def test_its_tokens_tombstones_and_request_records_still_hold(
    old: Queue, version: str
) -> None:
    tokens = {name: bytes.fromhex(token) for name, token in WRITTEN[version]["tokens"].items()}
    # The reply to the request that leased it was lost: repeated, it gets the lease and no other.
    shard = shard_of("leased", 2)
    recalled = await old.retrieve(10, request_id=f"request-{shard}", shard=shard)
    assert [(lease.task.id, lease.token) for lease in recalled] == [("leased", tokens["leased"])]
    await old.ack(recalled[0])
    assert await old.state("leased") is TaskState.SUCCEEDED
    # Late requests for what has ended are answered truthfully.
    (settled,) = await old.store.jobs.ack("jobs", [Settlement("done", tokens["done"])], call())
    assert settled.unwrap().revision > 0
    (lost,) = await old.store.jobs.ack("jobs", [Settlement("done", b"x" * 16)], call())
    assert errors([lost]) == ["LEASE_LOST"]
    assert (await old.cancel("cancelled")).already
    assert (await error_of(old.cancel("done"))).reason == "TASK_FINISHED"
    assert (await error_of(old.add("done", b"other"))).reason == "TASK_ID_CONFLICT"
    await old.redrive("dead")
    assert await old.state("dead") is TaskState.SCHEDULED
    assert_all_conserved(old.server.sync)


async def test_its_tasks_are_snoozed_debounced_and_run_again(old: Queue) -> None:
    shard = shard_of("leased", 2)
    (lease,) = await old.retrieve(10, request_id=f"request-{shard}", shard=shard)
    await old.snooze(lease, 1_000)
    task = await old.get("leased")
    assert (task.state, task.attempt, task.snoozes) == (TaskState.SCHEDULED, 0, 1)
    later = await old.get("later")
    event = await old.add(
        "later", b"sooner", delay_ms=7_200_000, on_conflict=OnConflict.DEBOUNCE,
        debounce_limit_ms=1_800_000, request_id="r",
    )  # fmt: skip
    assert event.due_ms == later.created_ms + 1_800_000
    old.clock.advance(60_000)
    await promote_all(old)
    got = {lease.task.id: lease for each in (0, 1) for lease in await old.retrieve(shard=each)}
    made = await old.run_again(got["retried"])
    again = await old.get("retried")
    assert (again.incarnation, again.attempt, again.payload) == (made.incarnation, 0, b"retried")
    for name in ("soon", "leased"):
        await old.ack(got[name])
    assert_all_conserved(old.server.sync)
