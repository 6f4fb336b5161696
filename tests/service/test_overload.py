"""More calls than a server can begin with: a bounded number waits, the others have no effect."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import Any
from unittest import mock

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from grpc_health.v1 import health_pb2, health_pb2_grpc

from chaos.eventually import eventually
from ddq.config import Settings
from ddq.errors import Overloaded
from ddq.server.overload import grpc_internals, shedding
from ddq.server.overload.admission import Admission, this_task
from ddq.server.overload.backlog import Channelz
from ddq.v1 import delay_queue_admin_service_pb2 as admin
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc
from tests.support.rpc import DEADLINE_S, Failure, failure_from, failure_of
from tests.support.server import RunningServer, serving
from tests.support.store import StoreServer


def request(number: int) -> pb.EnqueueRequest:
    made = pb.EnqueueRequest(topic="jobs")
    made.task.id = str(number)
    made.task.delay.seconds = 3_600
    return made


class Calls:
    """Calls of threads of their own, sent while the server's event loop stands still."""

    def __init__(self, channel: grpc.Channel, count: int) -> None:
        stub: Any = queue_grpc.DelayQueueServiceStub(channel)
        self._calls = [
            stub.Enqueue.future(request(number), timeout=DEADLINE_S) for number in range(count)
        ]

    def block(self, arrived: int) -> None:
        """Keeps the event loop from running until so many calls have reached the server."""
        counts = Channelz()
        end_s = time.monotonic() + DEADLINE_S / 2
        while counts.started_count() < arrived and time.monotonic() < end_s:
            time.sleep(0.001)

    def block_until_ended(self, count: int) -> None:
        """Keeps the event loop from running until gRPC itself has ended so many calls.

        gRPC counts a call as arrived before it decides whether there is room for it.
        """
        end_s = time.monotonic() + DEADLINE_S / 4
        while sum(call.done() for call in self._calls) < count and time.monotonic() < end_s:
            time.sleep(0.001)

    async def failures(self) -> list[Failure]:
        """How those ended that failed."""
        await self.codes()
        return [failure_from(call) for call in self._calls if call.code() != grpc.StatusCode.OK]

    async def codes(self) -> Counter[str]:
        """How all of them ended."""
        ended = await asyncio.to_thread(lambda: [call.code().name for call in self._calls])
        return Counter(ended)


async def connected(server: RunningServer) -> grpc.Channel:
    """A blocking channel that is ready."""
    channel = grpc.insecure_channel(server.address)
    await asyncio.to_thread(grpc.channel_ready_future(channel).result, DEADLINE_S)
    return channel


async def scheduled(server: RunningServer) -> int:
    reply = await server.admin.GetTopicStats(admin.GetTopicStatsRequest(topic="jobs"))
    return int(reply.counts.scheduled)


@pytest.mark.parametrize("is_tested_grpcio", [True, False])
async def test_calls_beyond_the_bound_are_refused_and_have_no_effect(
    store_server: StoreServer,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    is_tested_grpcio: bool,
) -> None:
    if not is_tested_grpcio:
        monkeypatch.setitem(grpc_internals.TESTED_PARAMETERS, "_handle_rpc", "other parameters")
    settings = Settings(drain_ms=1, calls_waiting_max_count=40, calls_waiting_max_ms=60_000)
    async with serving(store_server, settings) as server:
        with await connected(server) as channel:
            calls = Calls(channel, 75)
            calls.block(75)
            failures = await calls.failures()
        assert {(failure.code, failure.reason) for failure in failures} == {
            ("RESOURCE_EXHAUSTED", "OVERLOADED")
        }
        assert {failure.retry_s for failure in failures} == {Overloaded.retry_delay_s}
        # Until half of the bound is left.
        assert 15 <= 75 - len(failures) <= 25
        assert await scheduled(server) == 75 - len(failures)
    assert ("load shedding does not work" not in caplog.text) == is_tested_grpcio


async def test_most_refusals_need_no_handler(
    store_server: StoreServer,
) -> None:
    settings = Settings(drain_ms=1, calls_waiting_max_count=400, calls_waiting_max_ms=60_000)
    async with serving(store_server, settings) as server:
        with (
            await connected(server) as channel,
            mock.patch.object(
                shedding, "rejecting_handler", wraps=shedding.rejecting_handler
            ) as by_handler,
        ):
            calls = Calls(channel, 700)
            calls.block(700)
            codes = await calls.codes()
        assert set(codes) == {"OK", "RESOURCE_EXHAUSTED"}
        assert 0 < by_handler.call_count < codes["RESOURCE_EXHAUSTED"] / 2
        assert await scheduled(server) == codes["OK"]


@pytest.mark.parametrize("later_count", [0, 2 * shedding.REFUSALS_MAX_COUNT])
async def test_shedding_that_waits_for_calls_serves_them_or_ends_with_the_server(
    store_server: StoreServer, later_count: int
) -> None:
    def shedding_count() -> int:
        return sum(task.get_name() == "ddq load shedding" for task in asyncio.all_tasks())

    settings = Settings(drain_ms=1, calls_waiting_max_count=4, calls_waiting_max_ms=60_000)
    async with serving(store_server, settings) as server:
        with await connected(server) as channel:
            calls = Calls(channel, 7)
            calls.block(7)
            accepted_count = (await calls.codes())["OK"]
        assert shedding_count() > 0
        for number in range(later_count):
            await server.queue.Enqueue(request(100 + number))
        assert await scheduled(server) == accepted_count + later_count
    assert shedding_count() == 0


async def test_an_ack_is_answered_while_the_queue_of_enqueues_is_full(
    store_server: StoreServer,
) -> None:
    settings = Settings(drain_ms=1, calls_waiting_max_count=20)
    async with serving(store_server, settings) as server:
        with await connected(server) as channel:
            calls = Calls(channel, 100)
            calls.block(100)
            stub: Any = queue_grpc.DelayQueueServiceStub(channel)
            ack = stub.Ack.future(pb.AckRequest(), timeout=DEADLINE_S)
            calls.block(101)
            await calls.codes()
            # In one queue with the enqueues gRPC ends it with CANCELLED, an unknown outcome.
            code = await asyncio.to_thread(ack.code)
        assert code.name in {"RESOURCE_EXHAUSTED", "INVALID_ARGUMENT"}


async def test_calls_beyond_what_grpc_itself_takes_have_no_effect(
    store_server: StoreServer,
) -> None:
    # Half of it is more than the refusals under way, which may count as calls that wait.
    settings = Settings(drain_ms=1, calls_waiting_max_count=80, calls_waiting_max_ms=60_000)
    async with serving(store_server, settings) as server:
        with await connected(server) as channel:
            calls = Calls(channel, 220)
            calls.block(220)
            calls.block_until_ended(58)
            codes = await calls.codes()
        assert set(codes) == {"OK", "CANCELLED", "RESOURCE_EXHAUSTED"}
        # gRPC has one call ready for the handlers beside those that wait.
        assert 58 <= codes["CANCELLED"] <= 60
        assert await scheduled(server) == codes["OK"]


@pytest.mark.parametrize("count", [1_200])
async def test_no_call_within_the_bound_is_refused(store_server: StoreServer, count: int) -> None:
    """gRPC begins to refuse at 1,000, by chance; a connection has at most 1,000 at a time."""
    settings = Settings(drain_ms=1, calls_waiting_max_ms=60_000)
    async with serving(store_server, settings) as server:
        with await connected(server) as channel:
            assert await Calls(channel, count).codes() == {"OK": count}
        assert await scheduled(server) == count


def long_poll(topics: int = 1) -> pb.RetrieveRequest:
    return pb.RetrieveRequest(
        topics=[f"{number:0128}" for number in range(topics)], wait=Duration(seconds=20)
    )


@pytest.fixture
def held_calls(monkeypatch: pytest.MonkeyPatch) -> set[asyncio.Task[Any]]:
    """The server's tasks of the calls whose requests have been read, until they have ended."""
    tasks: set[asyncio.Task[Any]] = set()
    hold = Admission.reserve_bytes

    def observed(self: Admission, name: str, size_bytes: int) -> Overloaded | None:
        tasks.add(this_task())
        this_task().add_done_callback(tasks.discard)
        return hold(self, name, size_bytes)

    monkeypatch.setattr(Admission, "reserve_bytes", observed)
    return tasks


@pytest.mark.parametrize(
    ("settings", "topics"),
    [
        (Settings(drain_ms=1, calls_running_max_count=5), 1),
        (Settings(drain_ms=1, calls_running_max_bytes=9_000), 16),
    ],
)
async def test_calls_under_way_are_bounded_and_health_still_answers(
    store_server: StoreServer, held_calls: set[asyncio.Task[Any]], settings: Settings, topics: int
) -> None:
    async with serving(store_server, settings) as server:
        polls = [server.queue.Retrieve(long_poll(topics)) for _ in range(5 if topics == 1 else 4)]
        # A later call can overtake them: new work has its own queue.
        await eventually(lambda: len(held_calls) == len(polls), DEADLINE_S)
        failure = await failure_of(server.queue.BatchEnqueue(batch()))
        assert (failure.code, failure.reason) == ("RESOURCE_EXHAUSTED", "OVERLOADED")
        assert failure.retry_s == Overloaded.retry_delay_s
        stub: Any = health_pb2_grpc.HealthStub(server.channel)
        reply = await stub.Check(health_pb2.HealthCheckRequest())
        assert reply.status == health_pb2.HealthCheckResponse.SERVING
        for poll in polls:
            poll.cancel()
        await eventually(lambda: not held_calls, DEADLINE_S)
        await server.queue.Enqueue(request(1))
        assert await scheduled(server) == 1


def batch() -> pb.BatchEnqueueRequest:
    made = pb.BatchEnqueueRequest(topic="jobs")
    made.items.add().task.payload = b"x" * 2_000
    return made
