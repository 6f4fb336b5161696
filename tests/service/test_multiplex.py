"""StreamCalls: each request on the stream has the effect and the errors of a call of its own."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from google.rpc import code_pb2, error_details_pb2, status_pb2

from chaos.eventually import eventually
from ddq.config import Settings
from ddq.server.overload.admission import Admission
from ddq.server.transport.dispatch import Multiplexer
from ddq.telemetry.metrics import null_metrics
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.support.rpc import Carried, Producer
from tests.support.server import RunningServer, serving
from tests.support.store import StoreServer


def enqueue(task_id: str, payload: bytes = b"") -> pb.EnqueueRequest:
    """A request."""
    return pb.EnqueueRequest(topic="jobs", task=task_pb2.TaskSpec(id=task_id, payload=payload))


def reason_of(status: status_pb2.Status) -> str:
    info = error_details_pb2.ErrorInfo()
    assert status.details[0].Unpack(info)
    return info.reason


async def test_each_request_has_its_own_response_and_error(server: RunningServer) -> None:
    stream = Carried(server.queue)
    tasks = {number: task_pb2.TaskSpec(id=f"t{number}") for number in range(1, 9)}
    for number, task in tasks.items():
        await stream.send(number, "Enqueue", pb.EnqueueRequest(topic="jobs", task=task))
    await stream.send(20, "GetTask", pb.GetTaskRequest(topic="nowhere", id="a"))
    responses = await stream.read(9)
    assert reason_of(responses[20].status) == "TOPIC_NOT_FOUND"
    for number in tasks:
        result = pb.EnqueueResponse.FromString(responses[number].response).result
        assert (result.id, result.created) == (f"t{number}", True)


@pytest.mark.parametrize("method", ["Retrieve", "StreamRetrieve", "StreamCalls", "GetTopic", "x"])
async def test_another_method_is_refused_with_the_names_of_those_carried(
    server: RunningServer, method: str
) -> None:
    response = await Carried(server.queue).ask(method, b"")
    assert response.status.code == code_pb2.INVALID_ARGUMENT
    assert f"{method!r}; it supports Ack, BatchAck" in response.status.message


async def test_a_request_that_cannot_be_parsed_ends_no_other(server: RunningServer) -> None:
    stream = Carried(server.queue)
    broken = await stream.ask("Enqueue", b"\xff\xff")
    assert broken.status.code == code_pb2.INVALID_ARGUMENT
    await Producer(server.queue).add("a")
    found = await stream.ask("GetTask", pb.GetTaskRequest(topic="jobs", id="a"))
    assert found.response


async def test_closed_requests_are_all_answered_before_the_end(server: RunningServer) -> None:
    stream = Carried(server.queue)
    for number in range(50):
        task = task_pb2.TaskSpec(id=str(number))
        await stream.send(number, "Enqueue", pb.EnqueueRequest(topic="jobs", task=task))
    await stream.call.done_writing()
    assert len(await stream.read(50)) == 50
    assert await stream.call.code() is grpc.StatusCode.OK


async def test_a_request_has_no_effect_after_its_time(server: RunningServer) -> None:
    request = pb.EnqueueRequest(topic="jobs", task=task_pb2.TaskSpec(id="a"))
    await Producer(server.queue).add("first")
    timeout = {"timeout": {"nanos": 1}}
    late = await Carried(server.queue).ask("Enqueue", request, **timeout)
    assert reason_of(late.status) in {"STORE_UNREACHABLE", "REQUEST_EXPIRED"}
    gone = await Carried(server.queue).ask("GetTask", pb.GetTaskRequest(topic="jobs", id="a"))
    assert reason_of(gone.status) == "TASK_NOT_FOUND"


async def test_a_connection_has_the_same_bound_for_carried_calls(store_server: StoreServer) -> None:
    """Otherwise one client could take the whole server, by one call."""
    settings = Settings(drain_ms=1, connection_calls_max_count=5)
    async with serving(store_server, settings) as server:
        await Producer(server.queue).add("a")
        stream, count = Carried(server.queue), 200
        for number in range(count):
            await stream.send(number, "GetTask", pb.GetTaskRequest(topic="jobs", id="a"))
        responses = await stream.read(count)
        refused = [each for each in responses.values() if each.HasField("status")]
        assert refused
        assert len(refused) < count
        assert {reason_of(each.status) for each in refused} == {"OVERLOADED"}
        # What was answered has made room.
        again = await stream.ask("GetTask", pb.GetTaskRequest(topic="jobs", id="a"))
        assert again.response


async def test_a_call_may_take_longer_than_its_request_may(store_server: StoreServer) -> None:
    """It would be ended without a response, as one whose request does not arrive."""
    async with serving(store_server, Settings(drain_ms=1, transfer_timeout_ms=1_500)) as server:
        await Producer(server.queue).add("a")
        stream = Carried(server.queue)
        await stream.open()
        store_server.sync.client_pause(2_000, all=False)
        response = await stream.ask("Enqueue", enqueue("b"))
        assert not response.HasField("status"), response.status


async def test_a_stream_keeps_no_room_for_its_messages(store_server: StoreServer) -> None:
    """Nor for those of another stream: idle ones would use up the server."""
    settings = Settings(drain_ms=1, calls_running_max_bytes=200_000)
    async with serving(store_server, settings) as server:
        await Producer(server.queue).add("a")
        streams = [Carried(server.queue) for _ in range(5)]
        for number, stream in enumerate(streams):
            response = await stream.ask("Enqueue", enqueue(f"t{number}", bytes(90_000)))
            assert not response.HasField("status"), response.status


async def test_a_request_is_not_kept_while_its_response_waits() -> None:
    """A client that sends and does not read could make the server keep a thousand of them."""

    class Request:
        number, method, request = 1, "Enqueue", b""

        def HasField(self, _: str) -> bool:  # noqa: N802 - as messages have it
            return False

    async def write(response: pb.StreamCallsResponse) -> None:
        if not response.accepted:
            await asyncio.Event().wait()

    async def method(*_: Any) -> bytes:
        return b""

    async def requests() -> AsyncIterator[Any]:
        for _ in range(2):
            request = Request()
            kept.append(weakref.ref(request))
            yield request
        await asyncio.Event().wait()

    kept: list[weakref.ref[Request]] = []
    context = SimpleNamespace(write=write, peer=lambda: "ipv4:127.0.0.1:1")
    admission = Admission(Settings(), null_metrics())
    serving = asyncio.create_task(
        Multiplexer({"Enqueue": method}, admission).serve(requests(), context)
    )
    # The last one is kept until the next one comes.
    await eventually(lambda: len(kept) == 2 and kept[0]() is None, None)
    serving.cancel()


async def test_a_server_that_stops_answers_what_came_on_a_stream_meanwhile(
    store_server: StoreServer,
) -> None:
    async with serving(store_server, Settings(drain_ms=20_000)) as server:
        await Producer(server.queue).add("a")
        stream = Carried(server.queue)
        await stream.open()
        server.stop.set()
        assert (await stream.call.read()).draining
        # Longer than a server without a call waits for its last replies.
        store_server.sync.client_pause(1_500, all=False)
        response = await stream.ask("Enqueue", enqueue("b"))
        assert not response.HasField("status"), response.status
        assert await stream.close() is grpc.StatusCode.OK


async def test_a_server_that_stops_asks_its_clients_to_leave(store_server: StoreServer) -> None:
    async with serving(store_server, Settings(drain_ms=5_000)) as server:
        await Producer(server.queue).add("a")
        stream = Carried(server.queue)
        request = pb.GetTaskRequest(topic="jobs", id="a")
        assert (await stream.ask("GetTask", request)).response
        server.stop.set()
        assert (await stream.call.read()).draining
        # What was on its way by then is answered.
        assert (await stream.ask("GetTask", request)).response
        await stream.call.done_writing()
        assert await stream.call.code() is grpc.StatusCode.OK
        async with asyncio.timeout(4):
            await server.task
