"""Stops 0.10.0 in the middle of its migration from format 1. Runs only with that release."""

import asyncio

from ddq.config import Settings
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import open_store
from ddq.store.schema.keys import ShardId
from ddq.store.topology import open_topology, parse_store_url

# The number of steps, of two entries each. Shard 0 of "sharded" stays in format 1.
STEPS = {("plain", 0): 9, ("sharded", 1): 1, ("sharded", 2): 2, ("requests", 0): 3}


def migrate_partly(url):
    async def migrate():
        store = open_store(open_topology(parse_store_url(url)), Settings(promote_batch_count=2))
        call = Call(asyncio.get_running_loop().time() + 60)
        await store.recovery_api.upgrade(call)
        for (name, index), count in STEPS.items():
            topic = await store.topics.require(name, call)
            for _ in range(count):
                done = await store.scheduler_api.upgrade(topic, ShardId(name, index), 5, call)
                assert not done, (name, index)
        await store.close()

    asyncio.run(migrate())
