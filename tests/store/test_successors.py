"""DEBOUNCE_OR_FOLLOW: the newest enqueue of a leased task is scheduled when the lease ends."""

from functools import partial

import pytest

from ddq.config import DEFAULTS, MIB
from ddq.store.schema.keys import SUCCESSOR_PREFIX
from ddq.store.schema.types import Settlement
from ddq.task import TaskState
from tests.support.conservation import assert_all_conserved
from tests.support.queue import Queue, call, error_of, errors

LEASE_MS = 10_000
SETTLEMENTS = {
    "ack": Queue.ack,
    "nack": Queue.nack,
    "dead letter": partial(Queue.nack, dead=True),
    "release": Queue.release,
    "snooze": Queue.snooze,
    "run again": Queue.run_again,
}


@pytest.fixture(autouse=True)
def conserved(store_server):
    yield
    assert_all_conserved(store_server.sync)


async def expire_leases(queue):
    queue.clock.advance(LEASE_MS)
    await queue.reap()


@pytest.mark.parametrize("how", SETTLEMENTS)
async def test_the_newest_successor_follows_each_settlement_and_retries_are_recognized(queue, how):
    lease = await queue.add_leased("a")
    await queue.follow("a", b"older")
    stored = await queue.follow("a", delay_ms=500, headers={"h": "v"}, max_attempts=7)
    assert stored.is_successor
    changed = {"revision": stored.revision, "has_successor": True}
    assert await queue.get("a") == lease.task._replace(**changed)
    await queue.extend(lease)
    queue.clock.advance(499)
    settled = await SETTLEMENTS[how](queue, lease)
    assert await queue.promote() == 0
    queue.clock.advance(1)
    task = (await queue.lease("a")).task
    assert (task.payload, task.headers, task.retry_policy.max_attempts) == (b"next", {"h": "v"}, 7)
    assert (task.attempt, task.due_ms, task.has_successor) == (1, stored.due_ms, False)
    assert await SETTLEMENTS[how](queue, lease) == settled
    assert await queue.get("a") == task


@pytest.mark.parametrize("withdrawn", ["never", "before the expiry", "after the expiry"])
async def test_a_successor_follows_an_expired_lease(queue, withdrawn):
    await queue.add("a", max_attempts=1)
    await queue.promote()
    offer = await queue.offer()
    (lease,) = await queue.retrieve(offer=offer)
    await queue.follow("a")
    if withdrawn == "before the expiry":
        await queue.withdraw(offer)
    await expire_leases(queue)
    if withdrawn == "after the expiry":
        await queue.withdraw(offer)
    assert (await error_of(queue.ack(lease))).reason == "LEASE_LOST"
    task = (await queue.lease("a")).task
    assert (task.payload, task.attempt) == (b"next", 1)


async def test_the_journal_links_a_successor_to_its_enqueue(controlled_store):
    queue = Queue(controlled_store)
    await queue.create(journal=True)
    lease = await queue.add_leased("a")
    stored = await queue.follow("a", delay_ms=5)
    await queue.nack(lease)
    entries = [fields for _, fields in queue.server.sync.xrange(queue.key("journal"))][3:]
    assert [each[b"op"] for each in entries] == [b"follow", b"nack", b"replace", b"enqueue"]
    assert int(entries[0][b"successor_due_ms"]) == stored.due_ms
    assert int(entries[3][b"follows"]) == stored.revision


async def test_the_debounce_limit_counts_from_the_first_successor(queue):
    lease = await queue.add_leased("a")
    queue.clock.advance(5_000)
    follow = partial(queue.follow, "a", delay_ms=1_000, debounce_limit_ms=1_500)
    limit_ms = (await follow()).due_ms + 500
    queue.clock.advance(900)
    assert (await follow()).due_ms == limit_ms
    await queue.ack(lease)
    assert (await follow()).due_ms == limit_ms


async def test_a_successor_that_missed_its_deadline_is_dead(queue):
    lease = await queue.add_leased("a")
    await queue.follow("a", expire_after_ms=100)
    queue.clock.advance(100)
    assert await queue.expire() == 0
    await queue.ack(lease)
    assert await queue.expire() == 1
    assert (await queue.get("a")).payload == b"next"


async def test_a_successor_counts_towards_max_bytes_but_not_max_tasks(controlled_store):
    queue = Queue(controlled_store)
    await queue.create(max_tasks=1, max_bytes=10)
    lease = await queue.add_leased("a", payload=b"12345")
    await queue.follow("a", b"older")
    await queue.follow("a", b"newer")
    assert (await error_of(queue.follow("a", b"larger"))).reason == "TOPIC_FULL"
    await queue.ack(lease)
    assert (await queue.get("a")).payload == b"newer"
    assert queue.server.sync.hget(queue.key("control"), "n:bytes") == b"5"


async def test_large_successors_count_towards_the_read_limit_of_a_script(queue):
    leases = [await queue.add_leased(f"t{number}") for number in range(6)]
    for lease in leases:
        await queue.follow(lease.task.id, bytes(MIB))
    items = [Settlement(lease.task.id, lease.token) for lease in leases]
    outcomes = await queue.store.jobs.ack(queue.name, items, call())
    assert errors(outcomes) == ["OK"] * 6
    assert len({outcome.receipt.sequence for outcome in outcomes}) == 2


async def test_a_late_retry_of_a_cancel_spares_a_newer_successor(queue):
    await queue.add_leased("a")
    await queue.follow("a")
    first = await error_of(queue.cancel("a", request_id="c"))
    assert not (await queue.get("a")).has_successor
    assert "successor_removed" not in (await error_of(queue.cancel("a"))).metadata
    await queue.follow("a")
    queue.clock.advance(DEFAULTS.tombstone_retention_ms - 1)
    await queue.collect()
    assert (await error_of(queue.cancel("a", request_id="c"))).message == first.message
    assert (await queue.get("a")).has_successor


@pytest.mark.parametrize(
    ("keys", "revoke", "counts", "state", "has_successor"),
    [
        ("kk", False, (1, 1), TaskState.LEASED, False),
        ("kk", True, (2, 0), TaskState.CANCELLED, False),
        ("xk", True, (1, 0), TaskState.LEASED, False),
        ("kx", False, (0, 1), TaskState.LEASED, True),
        ("kx", True, (1, 0), TaskState.SCHEDULED, False),
    ],
)
async def test_a_successor_is_cancelled_by_its_own_key(
    queue, keys, revoke, counts, state, has_successor
):
    await queue.add_leased("a", key=keys[0])
    await queue.follow("a", key=keys[1])
    progress = await queue.cancel_key("k", revoke=revoke)
    assert (progress.cancelled, progress.running) == counts
    task = await queue.get("a")
    assert (task.state, task.has_successor) == (state, has_successor)


@pytest.mark.parametrize(
    "discard", [Queue.purge, Queue.delete_topic, partial(Queue.cancel, task_id="a", revoke=True)]
)
async def test_nothing_remains_of_a_discarded_successor(queue, discard):
    await queue.add_leased("a")
    await queue.follow("a", key="k")
    await discard(queue)
    assert queue.server.sync.exists(*map(queue.key, ("payloads", "by_key", "tasks"))) == 0


@pytest.mark.parametrize("root", ["payloads", "states"])
async def test_a_successor_survives_damage_to_the_leased_task(queue, root):
    await queue.add_leased("a")
    await queue.follow("a")
    queue.server.sync.hset(queue.key(root), "a", b"\xff")
    await expire_leases(queue)
    assert (await queue.lease("a")).task.payload == b"next"


async def test_a_purge_drops_the_successor_of_a_damaged_task(queue):
    await queue.add_leased("a")
    await queue.follow("a")
    queue.server.sync.hset(queue.key("states"), "a", b"\xff")
    await queue.purge()
    assert queue.server.sync.hlen(queue.key("payloads")) == 0


async def test_a_damaged_successor_is_counted_and_the_task_is_retried(queue):
    await queue.add_leased("a")
    await queue.follow("a")
    queue.server.sync.hset(queue.key("payloads"), SUCCESSOR_PREFIX + b"a", b"\xff")
    await expire_leases(queue)
    task = await queue.get("a")
    assert (task.state, task.payload, task.attempt) == (TaskState.SCHEDULED, b"payload", 1)
    assert (await queue.survey()).counts["stray"] == 1
