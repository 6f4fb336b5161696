"""A steady flow of enqueues shares requests, and other callers do not wait for that."""

import asyncio
import math
import random
import time

import pytest

from ddq.app.connection import Connection
from ddq.base.batching import Pace
from ddq.client import Access, Client, SyncClient
from ddq.client.rpc.batch import (
    ENQUEUE_INTERVAL_S,
    SHARE_MIN_COUNT,
    Coalescer,
    Item,
    note_call,
    urgent_until_s,
)
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.stateful.virtual import run_virtually

TRIP_S = 0.005


class Producer:
    def __init__(self, trip_s=TRIP_S):
        self.trip_s, self.sizes, self.waits_s = trip_s, [], []
        self.coalescer = Coalescer(self.send, str, is_paced=True)
        self.now_s = asyncio.get_running_loop().time

    async def send(self, items, *_):
        self.sizes.append(len(items))
        await asyncio.sleep(self.trip_s)
        return [None] * len(items)

    async def call(self, name, topic="t", timeout_s=15):
        """Return how much longer than a round trip the call took."""
        began_s = self.now_s()
        await self.coalescer.attempt([Item(topic, str(name), b"")], 0, timeout_s)
        self.waits_s.append(round(self.now_s() - began_s - self.trip_s, 6))
        return self.waits_s[-1]

    async def flow(self, per_s, count=1_000):
        dice = random.Random(1)
        async with asyncio.TaskGroup() as group:
            for number in range(count):
                group.create_task(self.call(number))
                await asyncio.sleep(dice.expovariate(per_s))


@pytest.mark.parametrize(
    ("per_s", "mean_size", "wait_s"), [(500, 7, ENQUEUE_INTERVAL_S), (100, 1, TRIP_S), (20, 1, 0)]
)
def test_only_a_busy_flow_waits_and_forms_batches(per_s, mean_size, wait_s):
    async def run():
        producer = Producer()
        await producer.flow(per_s)
        assert len(producer.sizes) * mean_size <= 1_000
        assert max(producer.waits_s) <= wait_s

    run_virtually(run())


@pytest.mark.parametrize("trip_s", [0.001, TRIP_S])
@pytest.mark.parametrize(("callers_count", "lost_share"), [(1, 0), (2, 0.05), (10, 0.05), (50, 0)])
def test_callers_that_wait_for_their_replies_keep_their_rate(callers_count, lost_share, trip_s):
    async def run():
        producer = Producer(trip_s)

        async def caller(name):
            return sum([await asyncio.create_task(producer.call(name)) for _ in range(400)])

        lost_s = max(await asyncio.gather(*map(caller, range(callers_count))))
        assert lost_s <= lost_share * 400 * trip_s

    run_virtually(run())


async def blocking(producer):
    urgent_until_s.set(math.inf)
    return await producer.call("own")


async def series(producer):
    return max([await producer.call("own") for _ in range(5)][1:])


async def full_batch(producer):
    return max(await asyncio.gather(*[producer.call(f"own{n}") for n in range(SHARE_MIN_COUNT)]))


@pytest.mark.parametrize(
    "probe",
    [
        blocking,
        series,
        full_batch,
        lambda producer: producer.call("own", topic="idle"),
        lambda producer: producer.call("own", timeout_s=1),
    ],
)
def test_these_calls_do_not_wait_beside_a_busy_flow(probe):
    async def run():
        producer = Producer()
        flow = asyncio.create_task(producer.flow(500))
        await asyncio.sleep(1)
        assert await asyncio.create_task(producer.call("usual")) > 0
        await asyncio.sleep(0.001)
        assert await probe(producer) == 0
        await flow

    run_virtually(run())


def test_a_blocking_client_marks_only_its_own_calls():
    async def read():
        return urgent_until_s.get()

    with SyncClient("unix:unused.sock") as client:
        assert (client.run(read()), urgent_until_s.get()) == (math.inf, -math.inf)


async def test_an_app_recognizes_calls_in_series(monkeypatch):
    async def is_urgent(_):
        return note_call(time.monotonic())

    monkeypatch.setattr("ddq.client.rpc.batch.SERIES_S", 600)
    connection = Connection("unix:unused.sock", Access())
    with connection.client:
        assert [await connection.call_async(is_urgent) for _ in range(2)] == [False, True]


def test_a_frozen_or_rewound_clock_causes_no_wait():
    pace = Pace(0.02)
    for _ in range(10):
        pace.note(5, 2e9)
    assert [*map(pace.must_wait, (2e9 + 0.001, 2e9, 100))] == [True, False, False]
    pace.note(5, 100)
    assert not pace.is_busy


async def test_close_sends_the_calls_that_wait_for_the_interval(server, monkeypatch):
    monkeypatch.setattr("ddq.client.rpc.call.FLUSH_TIMEOUT_S", 60)
    server.script["Enqueue"] = [pb.EnqueueResponse(result={"created": True, "state": 1})]
    async with Client(server.address) as client:
        await asyncio.create_task(client.enqueue("t"))
        is_waiting = asyncio.Event()
        monkeypatch.setattr(Pace, "must_wait", lambda *_: is_waiting.set() or True)
        monkeypatch.setattr(Pace, "is_busy", property(lambda _: True, lambda *_: None))
        monkeypatch.setattr(Pace, "next_s", time.monotonic() + 600)
        call = asyncio.create_task(client.enqueue("t"))
        await is_waiting.wait()
    assert (await call).created
