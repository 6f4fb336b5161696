"""A proxy keeps the connection alive while its server hangs or its route is gone."""

import asyncio
import math

import grpc
import pytest

from chaos.eventually import eventually
from ddq import errors
from ddq.client import Backoff, Client
from ddq.client.rpc import connection, methods
from ddq.client.rpc.connection import AttemptLimits
from ddq.client.rpc.status import NO_DETAILS, Route, transport_failure
from ddq.client.stream import subscription
from ddq.client.stream.lease_stream import UNROUTED_MAX_COUNT
from ddq.config import MIB
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.streams import FakeSource, leased
from tests.client.test_order import ENQUEUED
from tests.client.test_streaming import ids, make, until
from tests.conformance.proxy import BARE_UNIMPLEMENTED, NOT_FOUND, Proxy

pytestmark = pytest.mark.timeout(60)


@pytest.fixture
async def proxy(server):
    server.script["Enqueue"] = [ENQUEUED]
    made = Proxy(lambda: server.address)
    await made.start("127.0.0.1", 0, None)
    yield made
    made.close()


@pytest.mark.parametrize(
    ("message", "timeout_s", "in_flight_bytes", "limit_s"),
    [
        (pb.AckRequest(), 15, 0, 6),
        (pb.GetTaskRequest(), 15, 0, 6),
        (pb.AckRequest(), 8, 0, math.inf),
        (pb.EnqueueRequest(), 120, MIB, 70),
        (pb.EnqueueRequest(), 60, MIB, math.inf),
        (pb.RetrieveRequest(), 60, 0, math.inf),
        (pb.GetTaskRequest(view="TASK_VIEW_FULL"), 60, 0, math.inf),
        (pb.CancelByKeyRequest(), 60, 0, math.inf),
        (admin_pb.PurgeTopicRequest(), 60, 0, math.inf),
    ],
)
def test_the_limit_spares_slow_transfers_and_long_work(
    message, timeout_s, in_flight_bytes, limit_s
):
    assert AttemptLimits().limit_s(message, timeout_s, in_flight_bytes) == limit_s


def test_an_attempt_that_would_not_be_retried_has_no_limit():
    assert AttemptLimits(Backoff(3_600, 3_600)).limit_s(pb.AckRequest(), 60, 0) == math.inf


async def test_the_limit_doubles_only_for_the_request_that_exceeded_it():
    limits = AttemptLimits()
    limits.exceeded(pb.BatchAckRequest(not_after={"seconds": 1}), 6, 60)
    assert limits.limit_s(pb.AckRequest(not_after={"seconds": 1}), 54, 0) == 12
    assert limits.limit_s(pb.AckRequest(not_after={"seconds": 2}), 54, 0) == 6


@pytest.mark.parametrize("earlier_calls", [1, 20], ids=["unary", "on a stream"])
async def test_an_attempt_without_a_response_is_retried(server, proxy, monkeypatch, earlier_calls):
    async with Client(proxy.address) as client:
        for _ in range(earlier_calls):
            await client.enqueue("mail")
        monkeypatch.setattr(connection, "FIRST_LIMIT_S", 0.1)

        async def hang(_):
            proxy.hang_calls()
            proxy.route_calls()
            await asyncio.Event().wait()

        server.script["Enqueue"] = [hang, ENQUEUED]
        await client.enqueue("mail", task_id="a", timeout_s=30)
    assert server.requests["Enqueue"][-1] == server.requests["Enqueue"][-2]


async def test_no_probe_takes_the_turn_of_the_first_retry(server, monkeypatch):
    monkeypatch.setattr(connection, "FIRST_LIMIT_S", 0.01)
    async with Client(server.address) as client:
        channel, overdue = client._connection._channel, asyncio.Event()
        monkeypatch.setattr(channel.multiplexer, "call", lambda *_: asyncio.Future())
        call = client._connection.call(methods.ACK, pb.AckRequest(), 30, None, overdue.set)
        sending = asyncio.create_task(call)
        await overdue.wait()
        sending.cancel()
        assert channel._probe is None


@pytest.mark.parametrize("answer", [NOT_FOUND, BARE_UNIMPLEMENTED], ids=["404", "no message"])
async def test_a_missing_route_is_retried_only_after_a_success(proxy, answer):
    async with Client(proxy.address, timeout_s=30) as client, client.duplicate() as twin:
        proxy.reject_calls(answer)
        with pytest.raises(errors.Unimplemented):
            await client.enqueue("mail")
        assert proxy.rejected_count == 1
        proxy.route_calls()
        await client.enqueue("mail")
        proxy.reject_calls(answer)
        call = asyncio.create_task(twin.enqueue("mail"))
        await eventually(lambda: proxy.rejected_count > 2 or call.done(), None)
        proxy.route_calls()
        await call


async def test_a_route_that_stays_lost_raises_unimplemented(proxy, timing):
    async with Client(proxy.address, timing=timing, backoff=Backoff(20, 20)) as client:
        await client.enqueue("mail")
        proxy.reject_calls(NOT_FOUND)
        with pytest.raises(errors.Unimplemented, match="check the proxy's routes"):
            await client.enqueue("mail", timeout_s=9)


def after_a_success(message):
    route = Route()
    route.has_worked = True
    return route.classify(transport_failure(grpc.StatusCode.UNIMPLEMENTED, message))


def test_an_unknown_method_is_not_retried():
    assert not after_a_success("Method not found!").repeatable


async def test_a_stream_outlasts_a_lost_route_and_subscribes_again():
    source, lost = FakeSource(), after_a_success(NO_DETAILS).error
    async with make(source) as stream:
        stream.add_credit(1)
        source.retrieve_errors = [lost]
        (await source.call()).end(lost)
        await until(lambda: len(source.calls) == 2 or stream.has_ended)
        source.calls[1].reply(leased("a"))
        source.calls[1].end()
        assert ids(await stream.read()) == ["a"]


async def test_a_stream_polls_through_a_proxy_that_routes_only_retrieve():
    source = FakeSource()
    async with make(source) as stream:
        stream.add_credit(1)
        for _ in range(UNROUTED_MAX_COUNT + 1):
            (await source.call()).end(after_a_success(NO_DETAILS).error)
        await until(lambda: len(source.retrieves) > UNROUTED_MAX_COUNT)
        assert source.retrieves[UNROUTED_MAX_COUNT]["wait"]


async def test_a_silent_stream_is_replaced_once_a_server_accepts_promptly(monkeypatch):
    monkeypatch.setattr(subscription, "SILENT_S", 0.01)
    monkeypatch.setattr(subscription, "PROMPT_S", 0.01)
    source = FakeSource()
    make(source).add_credit(1)
    call = await source.call()
    source.begun = asyncio.Future()
    await until(lambda: len(source.calls) > 1 and source.calls[1].cancelled)
    assert not call.closed.is_set()
    source.begun = asyncio.Future()
    source.begun.set_result(True)
    await call.closed.wait()


async def test_a_hung_stream_is_recovered_quickly_and_keeps_its_accepted_successor(monkeypatch):
    monkeypatch.setattr(subscription, "RENEW_S", 0.01)
    monkeypatch.setattr(subscription, "END_S", 0.01)
    source, timeouts_s = FakeSource(), []

    async def recover(*_, timeout_s, **__):
        timeouts_s.append(timeout_s)
        if timeout_s is not None:
            raise errors.OutcomeUnknown("no response")
        return []

    async with make(source, recover=recover) as stream:
        stream._backoff = Backoff(0.001, 0.001)
        stream.add_credit(1)
        await until(lambda: any(call.sent for call in source.calls[1:]))
        assert timeouts_s == [3, 3, 3, None]
        assert source.calls[1].sent
