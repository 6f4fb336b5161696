"""Why promotion is exactly-once, and when a cancel is too late. one_task.txt has the output.

    enqueue -> SCHEDULED --promote--> READY --retrieve--> LEASED --ack--> SUCCEEDED

Each state is a sorted set of task ids, and each arrow is one Lua script in ddq/store/lua. The store
runs one script at a time, so in a race one script simply runs first. This tour picks the order.
"""

import asyncio

from ddq.store.pipeline.runner import Call
from ddq.store.scheduler_api import Leadership
from ddq.store.schema.keys import ShardId
from ddq.store.schema.types import CancelItem, Settlement
from ddq.task import NewTask, RetryOverrides, Schedule
from examples.tour.servers import HOUR_MS, TIMEOUT_S, embedded_store, run


def task(name: str, delay_ms: int) -> NewTask:
    return NewTask(name, b"", {}, Schedule(delay_ms), RetryOverrides(), digest=bytes(16))


async def tour() -> None:
    async with embedded_store() as store:
        jobs, scheduler = store.jobs, store.scheduler_api
        call = Call(deadline_s=asyncio.get_running_loop().time() + TIMEOUT_S)

        print("1. Promotion is exactly-once")
        await jobs.enqueue("orders", [task("tea", 10), task("jam", 10), task("pie", HOUR_MS)], call)
        await asyncio.sleep(0.1)
        print("tea and jam are due, and pie is due in an hour")
        # A topic is a named queue, and a shard is a part of a topic. This topic has one shard.
        topic, shard = await store.topics.require("orders", call), ShardId("orders", 0)

        async def promote(leadership: Leadership | None) -> str:
            assert leadership
            moved = await scheduler.promote(topic, shard, leadership, call)
            return "NOT_LEADER" if moved.deposed else f"{moved.count} tasks moved"

        async def cancel(name: str) -> str:
            (outcome,) = await jobs.remove("orders", [CancelItem(name)], call)
            return outcome.error.reason if outcome.error else "cancelled"

        # One scheduler leads a shard. The store records that leader's number (epoch) and random id
        # (nonce), and promote.lua checks both. A scheduler of a higher rank may take over at once.
        old = await scheduler.acquire(topic, shard, None, call)
        new = await scheduler.acquire(topic, shard, None, call, rank=1, challenge=True)
        print("the replaced scheduler promotes:", await promote(old.leadership))
        # At least once: a scheduler holds no task in memory, so the next scheduler finds them all.
        print("the new scheduler promotes:", await promote(new.leadership))
        # At most once: the script that adds an id to READY also removes the id from SCHEDULED.
        # So two schedulers could not promote a task twice. A single leader only saves work.
        print("it retries, as after a lost reply:", await promote(new.leadership))

        print("\n2. A cancel is too late once a worker has the task")
        # remove.lua checks the state and changes it in one step. The due time does not matter.
        print("cancel pie, which is SCHEDULED:", await cancel("pie"))
        print("cancel jam, which is READY:", await cancel("jam"))
        got = await jobs.retrieve(topic, 0, max_tasks=3, max_bytes=999, lease_ms=HOUR_MS, call=call)
        print("a worker asks for 3 tasks, and leases:", *(lease.task.id for lease in got.leases))
        # The worker may be running tea by now, so the cancel fails and tells the caller why.
        # A caller can insist with revoke_lease, but that cannot undo the worker's work.
        print("cancel tea, which is LEASED:", await cancel("tea"))
        # Without an ack, the lease would expire, and tea would be SCHEDULED and promoted again.
        # So each attempt has exactly one promotion, but a task can run more than once.
        (ack,) = await jobs.ack("orders", [Settlement("tea", got.leases[0].token)], call)
        print("the worker acks tea:", ack.unwrap().state.name)
        print("cancel tea again:", await cancel("tea"))


if __name__ == "__main__":
    run(tour())
