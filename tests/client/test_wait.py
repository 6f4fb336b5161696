"""Client.wait against a scripted server: its errors, its schedule, outages and hangs."""

import asyncio
import contextlib
import copy
import math
import signal
import threading

import grpc
import pytest

from ddq import errors
from ddq.client import Client, SyncClient, TaskState
from ddq.client.api import results
from ddq.client.results import Polling
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.client.fake import refusal, serving


def reply(state, **fields):
    task = {"topic": "mail", "id": "a", "state": TaskState[state], **fields}
    return pb.GetTaskResponse(task=task)


KEPT = reply("SUCCEEDED", result_status="RESULT_STATUS_KEPT", result=b"done")
DOWN = grpc.StatusCode.UNAVAILABLE


async def hang(_):
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("found", "timeout_s", "kind", "text"),
    [
        (reply("LEASED"), 0, errors.TaskPending, r"mail/a is still pending \(leased\)"),
        (reply("DEAD", last_error="no paper"), 60, errors.TaskDead, "no paper"),
        (reply("CANCELLED"), 60, errors.TaskCancelled, "was cancelled"),
        (reply("PURGED"), 60, errors.TaskCancelled, "was purged"),
        (reply("SUCCEEDED"), 60, errors.ResultMissing, "succeeded without a result"),
        (reply("SUCCEEDED", result_status=3), 60, errors.ResultDropped, "was dropped"),
    ],
)
async def test_one_read_says_why_there_is_no_result(server, client, found, timeout_s, kind, text):
    server.script["GetTask"] = [found, KEPT]
    with pytest.raises(errors.NoResult, match=text) as raised:
        await client.wait("mail", "a", timeout_s=timeout_s)
    for error in (raised.value.copy(), copy.deepcopy(raised.value)):
        assert (type(error), error.task.state) == (kind, found.task.state)


@pytest.mark.parametrize("kind", [errors.TaskNotFound, errors.PermissionDenied])
async def test_a_rejection_ends_the_wait(server, client, kind):
    server.script["GetTask"] = [reply("READY"), refusal(kind), KEPT]
    with pytest.raises(kind):
        await client.wait("mail", "a", timeout_s=60)


async def test_a_wait_outlasts_an_outage_beyond_the_client_timeout(server, client, timing):
    began_s = timing.monotonic_s()
    server.script["GetTask"] = [*[DOWN, refusal(errors.StoreUnreachable)] * 15, KEPT]
    assert await client.wait("mail", "a", timeout_s=3_600) == b"done"
    assert timing.monotonic_s() - began_s > 10


@pytest.mark.parametrize(
    ("steps", "kind"),
    [
        ([reply("READY")], errors.TaskPending),
        ([reply("READY"), DOWN], errors.TaskPending),
        ([DOWN], errors.TransportError),
    ],
)
async def test_a_wait_ends_at_its_timeout(server, client, timing, steps, kind):
    began_s, server.script["GetTask"] = timing.monotonic_s(), [*steps]
    with pytest.raises(kind):
        await client.wait("mail", "a", timeout_s=5)
    assert 4.999 < timing.monotonic_s() - began_s <= 5.25


@pytest.mark.parametrize("timeout_s", [0, 0.3])
@pytest.mark.slow
async def test_a_hung_server_does_not_prolong_the_wait(server, timeout_s):
    server.script["GetTask"] = [hang]
    async with Client(server.address, timeout_s=600) as client, asyncio.timeout(30):
        with pytest.raises(errors.TransportError):
            await client.wait("mail", "a", timeout_s=timeout_s)


async def test_a_large_payload_is_read_only_once(server, client):
    large = reply("READY", payload_size_bytes=1_000_000)
    server.script["GetTask"] = [large, large, reply("SUCCEEDED", result_status=2), KEPT]
    assert await client.wait("mail", "a", timeout_s=60) == b"done"
    is_full = [each.view == task_pb2.TASK_VIEW_FULL for each in server.requests["GetTask"]]
    assert is_full == [True, False, False, True]


async def test_waiters_share_a_few_reads(server, client, monkeypatch):
    monkeypatch.setattr(results, "TURN_MAX_S", 60)
    server.script["GetTask"] = [KEPT]
    reading, counts, get_task = set(), [], client.get_task

    async def counted(topic, task_id, **options):
        reading.add(task_id)
        counts.append(len(reading))
        task = await get_task(topic, task_id, **options)
        reading.remove(task_id)
        return task

    monkeypatch.setattr(client, "get_task", counted)
    await asyncio.gather(*[client.wait("mail", str(n), timeout_s=60) for n in range(50)])
    assert max(counts) == 8


async def test_hung_reads_do_not_block_other_waiters(server):
    async def read(request):
        return KEPT if request.id == "a" else await hang(request)

    server.script["GetTask"] = [read]
    async with Client(server.address, timeout_s=600) as client, asyncio.TaskGroup() as group:
        hung = [group.create_task(client.wait("mail", "b", timeout_s=600)) for _ in range(10)]
        assert await group.create_task(client.wait("mail", "a", timeout_s=20)) == b"done"
        for each in hung:
            each.cancel()


def test_pauses_grow_from_20_ms_to_1_s():
    pauses = []
    for pause_s in Polling(30, lambda: sum(pauses)).pauses():
        pauses.append(pause_s)  # noqa: PERF402 - the clock reads the list
    assert pauses[:3] == [0, 0.02, 0.02]
    assert all(0.8 <= each <= 1 for each in pauses[18:-1])
    assert sum(pauses) == pytest.approx(30)


@pytest.mark.parametrize("timeout_s", [None, "5", -1, math.inf, math.nan])
async def test_a_wait_needs_a_finite_timeout(client, timeout_s):
    with pytest.raises((TypeError, ValueError), match=r"timeout_s is .*; give"):
        await client.wait("mail", "a", timeout_s=timeout_s)


def test_a_signal_interrupts_a_blocking_wait():
    async def interrupt(_):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return reply("READY")

    before, fake = signal.signal(signal.SIGUSR1, signal.default_int_handler), serving()
    # The first client only lends its event loop to the server.
    with SyncClient("127.0.0.1:1") as host:
        server = host.run(fake.__aenter__())
        server.script["GetTask"] = [interrupt, reply("READY")]
        try:
            with SyncClient(server.address) as client:
                with pytest.raises(KeyboardInterrupt):
                    client.wait("mail", "a", timeout_s=600)
                server.script["GetTask"] = [KEPT]
                assert client.wait("mail", "a", timeout_s=0) == b"done"
        finally:
            signal.signal(signal.SIGUSR1, before)
            host.run(fake.__aexit__(None, None, None))


@pytest.mark.parametrize("is_held", [True, False])
async def test_a_pause_passes_on_the_server_or_else_in_the_client(server, client, timing, is_held):
    times_s = []

    async def read(request):
        times_s.append(timing.monotonic_s())
        if is_held:
            await timing.sleep(request.wait.ToTimedelta().total_seconds() + 1e-6)
        return KEPT if len(times_s) == 3 else reply("READY")

    server.script["GetTask"] = [read]
    assert await client.wait("mail", "a", timeout_s=60) == b"done"
    assert [each.wait.ToMilliseconds() for each in server.requests["GetTask"]] == [20] * 3
    assert times_s[2] - times_s[0] == pytest.approx(0.04, abs=0.001)


async def test_reads_without_a_response_do_not_pile_up(server, client, monkeypatch):
    turns_s, loop = [], asyncio.get_running_loop()
    call_later, is_back = loop.call_later, asyncio.Event()

    def end_turns_at_once(delay_s, callback, *args, **options):
        if isinstance(getattr(callback, "__self__", None), contextlib.ExitStack):
            turns_s.append(delay_s)
            delay_s = 0
        return call_later(delay_s, callback, *args, **options)

    async def read(_):
        if len(server.requests["GetTask"]) == 200:
            is_back.set()
        await is_back.wait()
        return KEPT

    monkeypatch.setattr(loop, "call_later", end_turns_at_once)
    server.script["GetTask"] = [read]
    await asyncio.gather(*[client.wait("mail", str(n), timeout_s=60) for n in range(200)])
    assert sum(each.HasField("wait") for each in server.requests["GetTask"]) == 64
    assert [turns_s[at] for at in (0, 71, 79, 95, 199)] == pytest.approx(
        [0.01, 0.01, 0.04, 0.16, 1]
    )
    await client.wait("mail", "a", timeout_s=60)
    assert turns_s[-1] == 0.01
