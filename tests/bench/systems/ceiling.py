"""The ceiling of single enqueues through grpc.aio: client, server and script without features.

It is not a queue. It has no validation, deadlines, repeats, receipts, metrics or protobuf, and only
stores each task under its id and its due time. Its rate shows how much ddq could gain at most.
"""

from __future__ import annotations

import asyncio
import marshal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import grpc.aio
import redis.asyncio

from ddq.store.connection import RedisConnection
from tests.bench import processes
from tests.bench.peers.ceiling import METHOD, SERVICE
from tests.bench.systems import Driver, Running
from tests.bench.systems.store_peer import StorePeer
from tests.bench.systems.tools import python_driver

TIMEOUT_S = 10.0
SCRIPT = """
local created = {}
for at = 1, #ARGV, 3 do
  created[#created + 1] = redis.call('HSETNX', KEYS[1], ARGV[at], ARGV[at + 2])
  redis.call('ZADD', KEYS[2], 'NX', ARGV[at + 1], ARGV[at])
end
return created
"""


@dataclass
class Ceiling(StorePeer):
    name: str = "grpc-ceiling"
    works: bool = False

    def prepare(self) -> Driver:
        return python_driver("ceiling")

    @asynccontextmanager
    async def start(self, folder: Path) -> AsyncIterator[Running]:
        async with super().start(folder) as store:
            port = processes.free_port()
            address = f"127.0.0.1:{port}"
            command = [sys.executable, "-m", __name__, address, store.address]
            async with processes.running(command, folder / f"ceiling-{port}.log", port=port) as pid:
                yield replace(store, address=address, pids={**store.pids, "server": pid})


async def serve(address: str, store_address: str) -> None:
    """Runs one script for each message of a stream, until the process is ended."""
    host, _, port = store_address.rpartition(":")

    async def enqueue(requests: AsyncIterator[Any], context: Any) -> None:
        store = RedisConnection(partial(redis.asyncio.Connection, host=host, port=int(port)))
        (digest,) = await store.send([("SCRIPT", "LOAD", SCRIPT)], TIMEOUT_S)
        async for tasks in requests:
            command = ("EVALSHA", digest, 2, "payloads", "tasks", *chain.from_iterable(tasks))
            (results,) = await store.send([command], TIMEOUT_S)
            await context.write(results)

    handler: Any = grpc.stream_stream_rpc_method_handler(enqueue, marshal.loads, marshal.dumps)
    service = grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler})
    server = grpc.aio.server(handlers=[service])
    server.add_insecure_port(address)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
