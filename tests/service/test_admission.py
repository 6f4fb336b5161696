"""Which calls a server refuses before it begins with them."""

from __future__ import annotations

import asyncio
from typing import cast
from unittest import mock

import grpc
import pytest

from ddq.config import Settings
from ddq.server.overload.admission import PAUSE_MAX_S, QUIET_S, Admission, Transfers, this_task
from ddq.server.overload.backlog import SAMPLE_S, Backlog, Channelz
from ddq.server.overload.shedding import UnknownMethods
from ddq.telemetry.metrics import null_metrics
from tests.stateful.virtual import run_virtually


class FakeCounts:
    """What gRPC counts, as a test says it."""

    def __init__(self) -> None:
        self.started = 0
        self.open = 0

    def started_count(self) -> int:
        return self.started

    def open_count(self) -> int:
        return self.open


class World:
    """An admission, and a clock that a test moves."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.counts = FakeCounts()
        self.now_s = 100.0
        self.waiting = Backlog(cast("Channelz", self.counts), lambda: self.now_s)
        settings = settings or Settings()
        self.admission = Admission(settings, null_metrics(), self.waiting)

    def arrive(self, count: int) -> None:
        self.counts.started += count
        self.counts.open += count

    async def hand_over(
        self, name: str = "Enqueue", *, answered: bool = True, carried: bool = False
    ) -> bool:
        """Whether a call is begun with; it has ended then.

        Args:
            carried: it came on a stream.
            answered: whether gRPC has sent the answer by the end.
        """

        async def call() -> bool:
            admitted = self.admission.admit(name, multiplexed=carried) is None
            if carried:
                self.admission.ended(this_task(), multiplexed=True)
            return admitted

        admitted = await asyncio.create_task(call())
        self.counts.open -= answered and not carried
        return admitted


async def test_calls_are_refused_from_the_bound_on_until_half_of_it_is_left() -> None:
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    world.arrive(16)
    assert [await world.hand_over() for _ in range(16)] == [False] * 10 + [True] * 6


async def test_a_refused_call_that_is_still_being_answered_does_not_wait() -> None:
    """On a busy machine gRPC sends nothing for a while, and each refusal would cause the next."""
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    world.arrive(16)
    admitted = []
    for _ in range(16):
        admitted.append(await world.hand_over(answered=False))
        # Long enough for the calls to be counted again.
        world.now_s += 0.001
    assert admitted == [False] * 10 + [True] * 6


async def test_calls_that_wait_within_the_bound_are_not_refused() -> None:
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    world.arrive(11)
    assert all([await world.hand_over() for _ in range(11)])


async def test_a_call_that_waits_too_long_makes_later_ones_refused() -> None:
    world = World(Settings(calls_waiting_max_ms=1_000))
    world.arrive(5)
    assert await world.hand_over()
    world.now_s += 1.1
    assert [await world.hand_over() for _ in range(4)] == [False, False, False, True]


async def test_a_pause_of_the_process_is_not_taken_for_a_wait() -> None:
    world = World(Settings(calls_waiting_max_ms=1_000))
    world.arrive(1)
    assert await world.hand_over()
    world.now_s += 60
    world.arrive(20)
    assert all([await world.hand_over() for _ in range(20)])


async def test_calls_that_end_attempts_have_half_as_much_room_again() -> None:
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    world.arrive(15)
    assert not await world.hand_over("BatchEnqueue")
    assert await world.hand_over("BatchAck")
    world.arrive(10)
    world.now_s += SAMPLE_S
    assert not await world.hand_over("BatchAck")
    assert await world.hand_over("Check")


@pytest.mark.parametrize("name", ["Ack", "Retrieve", "StreamRetrieve", "StreamCalls"])
async def test_only_new_work_is_refused_because_others_wait_for_long(name: str) -> None:
    world = World(Settings(calls_waiting_max_ms=1_000))
    world.arrive(50)
    assert await world.hand_over()
    world.now_s += 10
    assert not await world.hand_over()
    assert await world.hand_over(name)


async def test_a_call_that_came_on_a_stream_is_not_refused_because_others_wait() -> None:
    """It has not waited, and the acks of a worker come so: without them its tasks are late."""
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=1_000))
    world.arrive(50)
    assert not await world.hand_over()
    assert await world.hand_over("BatchAck", carried=True)
    assert await world.hand_over("BatchEnqueue", carried=True)


async def test_calls_that_ended_while_they_waited_are_not_counted() -> None:
    """gRPC never hands them over."""
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    world.arrive(50)
    world.counts.open -= 49
    assert await world.hand_over()
    assert world.waiting.count == 0


async def test_the_first_call_after_an_overload_whose_calls_have_expired_is_accepted() -> None:
    world = World(Settings(calls_waiting_max_count=10))
    world.arrive(30)
    assert not await world.hand_over()
    world.counts.open = 0
    world.now_s += 60
    world.arrive(1)
    assert world.admission.shed("Enqueue") is None
    assert await world.hand_over()


async def test_calls_under_way_are_bounded() -> None:
    world = World(Settings(calls_running_max_count=4))
    end = asyncio.Event()

    async def call(name: str) -> bool:
        admitted = world.admission.admit(name) is None
        await end.wait()
        return admitted

    names = ["Retrieve"] * 4 + ["Enqueue", "Ack", "Ack"]
    calls = [asyncio.create_task(call(name)) for name in names]
    await asyncio.sleep(0)
    end.set()
    assert await asyncio.gather(*calls) == [True] * 4 + [False, True, False]
    assert await world.hand_over("Enqueue")


async def test_requests_under_way_are_bounded_in_bytes() -> None:
    admission = World(Settings(calls_running_max_bytes=100)).admission
    assert admission.reserve_bytes("Enqueue", 150) is None
    assert "150 bytes" in str(admission.reserve_bytes("Enqueue", 1))
    assert admission.reserve_bytes("Check", 0) is None
    admission.enter("Enqueue", "a")
    admission.leave("a", 150)
    assert admission.reserve_bytes("Enqueue", 60) is None
    assert admission.reserve_bytes("Enqueue", 60) is not None
    assert admission.reserve_bytes("Ack", 60) is None


async def test_calls_of_one_connection_are_bounded() -> None:
    admission = World(Settings(connection_calls_max_count=2)).admission
    entered = [admission.enter("Enqueue", peer) is None for peer in ("a", "a", "a", "b")]
    assert entered == [True, True, False, True]
    admission.leave("a")
    assert admission.enter("Enqueue", "a") is None


def test_connections_that_take_no_replies_are_closed_together() -> None:
    """To find them among the open files takes milliseconds, in which the server does nothing."""
    closed: list[set[str]] = []

    async def scenario() -> None:
        settings = Settings(transfer_timeout_ms=1_000)
        transfers = Transfers(settings, null_metrics(), closed.append)

        async def reply(peer: str) -> None:
            transfers.sending(peer)
            await asyncio.Event().wait()

        tasks = [asyncio.create_task(reply(peer)) for peer in ("a", "a", "b")]
        tasks.append(asyncio.create_task(transfers.end_stalled()))
        await asyncio.sleep(3.0)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    run_virtually(scenario())
    assert closed == [{"a", "b"}]


async def test_calls_of_unknown_methods_do_not_wait() -> None:
    world = World(Settings(calls_waiting_max_count=10, calls_waiting_max_ms=60_000))
    unknown = UnknownMethods(world.admission)
    assert await world.hand_over()
    for _ in range(3):
        # Others are counted again, but not each time.
        world.arrive(21)
        world.now_s += SAMPLE_S
        for _ in range(20):
            unknown.service(cast("grpc.HandlerCallDetails", None))
        assert await world.hand_over()
        assert world.waiting.count == 0


@pytest.mark.parametrize("count", [0, 1, 5, 1_000])
def test_calls_have_settled_when_none_arrives_for_a_while(count: int) -> None:
    """At a rate without a pause the server stops all the same."""
    interval_s = 0.02
    last_s = interval_s * count

    async def settle() -> float:
        world = World()
        loop = asyncio.get_running_loop()
        began_s = loop.time()

        async def arrive() -> None:
            for _ in range(count):
                await asyncio.sleep(interval_s)
                world.arrive(1)
                await world.hand_over()

        arriving = asyncio.create_task(arrive())
        await world.admission.settle(1.0)
        arriving.cancel()
        return loop.time() - began_s

    took_s = run_virtually(settle())
    if last_s >= PAUSE_MAX_S:
        assert took_s == pytest.approx(PAUSE_MAX_S, abs=2 * QUIET_S)
    else:
        assert last_s + QUIET_S - 0.001 <= took_s <= last_s + 2 * QUIET_S + 0.001


def test_calls_have_not_settled_while_one_waits() -> None:
    """A server that lacks processor time hands over nothing for a while, and would cancel it."""

    async def settle() -> float:
        world = World()
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        world.arrive(2)
        settling = asyncio.create_task(world.admission.settle(1.0))
        await asyncio.sleep(0.3)
        await world.hand_over()
        await asyncio.sleep(0.2)
        assert not settling.done()
        await world.hand_over()
        await settling
        return loop.time() - began_s

    assert run_virtually(settle()) < 0.5 + 2 * QUIET_S


def test_a_call_that_is_never_handed_over_does_not_keep_a_server() -> None:
    async def settle() -> float:
        world = World()
        world.arrive(1)
        began_s = asyncio.get_running_loop().time()
        await world.admission.settle(1.0)
        return asyncio.get_running_loop().time() - began_s

    assert run_virtually(settle()) == pytest.approx(1.0)


async def test_the_backlog_is_sampled_only_while_calls_overlap():
    world = World(Settings(calls_waiting_max_count=10))
    world.counts.started_count = sample = mock.Mock(wraps=world.counts.started_count)
    for _ in range(5):
        world.arrive(1)
        assert await world.hand_over()
        world.now_s += 1
    assert sample.call_count == 1
    world.arrive(50)
    assert world.admission.admit("Enqueue") is None
    assert not await world.hand_over()


async def test_a_pause_during_a_recount_does_not_keep_an_idle_server_rejecting():
    world = World(Settings(calls_waiting_max_count=10))

    def descheduled():
        world.now_s += 2
        return world.counts.open

    world.counts.open_count = descheduled
    world.arrive(200)
    assert not await world.hand_over()
    world.counts.open = 0
    world.now_s += 9
    world.arrive(1)
    assert await world.hand_over()
