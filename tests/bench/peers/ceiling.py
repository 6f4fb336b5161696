"""The driver of the ceiling: concurrent calls share the messages of one stream."""

from __future__ import annotations

import asyncio
import marshal
from collections import deque
from typing import Any

import grpc.aio

from tests.bench.peers.driver import Task, current, produce

SERVICE, METHOD = "bench.Ceiling", "Enqueue"
MESSAGES_COUNT = 2
"""The callers share so many messages, so that client and server work at the same time."""


class Producer:
    """Sends the tasks that wait, up to ``share_count`` in one message."""

    def __init__(self, stream: Any, share_count: int) -> None:
        self._stream = stream
        self._share_count = share_count
        self._loop = asyncio.get_running_loop()
        self._unsent: list[tuple[str, int, bytes]] = []
        self._unanswered: deque[asyncio.Future[int]] = deque()
        self._wanted = asyncio.Event()

    async def enqueue(self, task: Task) -> int:
        self._unsent.append((f"{task.number:017d}", task.due_ms, task.payload))
        answer: asyncio.Future[int] = self._loop.create_future()
        self._unanswered.append(answer)
        self._wanted.set()
        return await answer

    async def write(self) -> None:
        while await self._wanted.wait():
            while tasks := self._unsent[: self._share_count]:
                del self._unsent[: self._share_count]
                await self._stream.write(tasks)
            self._wanted.clear()

    async def read(self) -> None:
        async for results in self._stream:
            for result in results:
                self._unanswered.popleft().set_result(result)


async def main() -> None:
    job = current()
    async with grpc.aio.insecure_channel(job.address) as channel, asyncio.TaskGroup() as group:
        method: Any = channel.stream_stream(f"/{SERVICE}/{METHOD}", marshal.dumps, marshal.loads)
        producer = Producer(method(), max(1, job.callers // MESSAGES_COUNT))
        tasks = group.create_task(producer.write()), group.create_task(producer.read())
        await produce(job, producer.enqueue)
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main())
