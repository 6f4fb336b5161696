"""How long the migration of one shard from format 1 takes. The shard is unavailable meanwhile.

make bench-migration
make bench-migration ARGS='--counts 20000 200000 --rounds 5'
"""

import argparse
import asyncio
import statistics
import time
import uuid
from itertools import batched

from ddq.config import Settings
from ddq.store.runtime.all_shards import migrate_all
from tests.support.formats import make_format_1
from tests.support.queue import Queue, new_task
from tests.support.store import ControlledStore, run_store

PAYLOAD = b"x" * 256
DELAY_MS = 3_600_000


async def measure(server, count, rounds):
    """Return the median time for so many scheduled tasks with UUIDs, all due in one millisecond."""
    server.sync.flushall()
    queue, times_s = Queue(ControlledStore(server, Settings())), []
    for ids in batched((str(uuid.uuid4()) for _ in range(count)), 1_000, strict=False):
        await queue.enqueue(*(new_task(each, PAYLOAD, delay_ms=DELAY_MS) for each in ids))
    for _ in range(rounds):
        make_format_1(server.sync, queue.shard)
        began_s = time.perf_counter()
        await migrate_all(queue.store)
        times_s.append(time.perf_counter() - began_s)
        assert not server.sync.hexists(queue.key("control"), "moving")
    await queue.controlled_store.close()
    return statistics.median(times_s)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--counts", type=int, nargs="+", default=[20_000, 200_000])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with run_store() as server:
        for count in options.counts:
            took_s = asyncio.run(measure(server, count, options.rounds))
            print(f"{count:>9,} tasks: {took_s:6.2f} s, {took_s / count * 1e6:5.1f} µs per task")


if __name__ == "__main__":
    main()
