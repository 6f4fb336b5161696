"""Every form of enqueue tells its caller that the id belongs to a finished task."""

import asyncio
from datetime import timedelta

from ddq.client import Client, NewTask, OnConflict, TaskState

HOUR = timedelta(hours=1)
IDS = [f"cart:{number}" for number in range(40)]


async def test_a_cancelled_id_is_reported_until_it_is_replaced(ddq_queue):
    async with Client(ddq_queue.address) as client:

        def remind(task_id, **options):
            return client.enqueue("carts", task_id=task_id, delay=HOUR, **options)

        for task_id in IDS:
            await remind(task_id)
            await client.cancel("carts", task_id)
        results = [await remind(task_id) for task_id in IDS]
        results += await asyncio.gather(*map(remind, IDS))
        batch = await client.enqueue_batch("carts", [NewTask(id=i, delay=HOUR) for i in IDS])
        results += [each.value for each in batch]
        assert {(each.created, each.state) for each in results} == {(False, TaskState.CANCELLED)}

        again = await remind(IDS[0], on_conflict=OnConflict.REPLACE_IF_FINISHED)
        assert (again.created, again.state) == (True, TaskState.SCHEDULED)
