"""The harness sees the store's slots, and its damage reaches the tasks that hold them."""

from redis.asyncio import Redis

from chaos.systems.ddq.slots import DAMAGED_TOPIC, DAMAGES, damage_slot_holders, slot_members
from ddq.client import Client


async def test_damaged_tasks_pass_their_slots_on(server):
    async with Client(server.address) as client, Redis.from_url(server.store.url) as store:
        assert await damage_slot_holders(store, client) == dict.fromkeys(DAMAGES, True)
        counts = (await client.stats(DAMAGED_TOPIC)).counts
        assert (counts.set_aside, counts.dead) == (1, 1)
        for name in DAMAGES:
            assert any(f"{name}-next" in each for each in await slot_members(store, DAMAGED_TOPIC))
            await client.cancel(DAMAGED_TOPIC, f"{name}-next", revoke_lease=True)
        assert await slot_members(store, DAMAGED_TOPIC) == []
