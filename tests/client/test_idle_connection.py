"""A connection that was idle is checked before it carries a request."""

import asyncio

import pytest

from chaos.eventually import eventually
from ddq import errors
from ddq.client.rpc import connection
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import refusal
from tests.client.test_network import linked
from tests.client.test_order import ENQUEUED


@pytest.fixture(autouse=True)
def _idle_at_once(monkeypatch, server):
    monkeypatch.setattr(connection, "IDLE_S", 0)
    monkeypatch.setattr(connection, "IDLE_PROBE_S", 0.01)
    monkeypatch.setattr(connection, "SPARE_PROBE_S", 30)
    server.script.update(Enqueue=[ENQUEUED], Cancel=[refusal(errors.TaskLeased)])


async def test_no_request_is_sent_on_a_dropped_connection(server):
    async with linked(server) as (client, link):
        link.forget()
        calls = client.enqueue("mail"), client.cancel("mail", "a")
        enqueued, rejected = await asyncio.gather(*calls, return_exceptions=True)
        assert not isinstance(enqueued, Exception)
        # With a copy on the dropped connection, the outcome would be unknown.
        assert isinstance(rejected, errors.TaskLeased)
        assert link.connections_count == 2


async def test_a_slow_connection_is_kept_and_its_reply_counts(server, monkeypatch):
    monkeypatch.setattr(connection, "SPARE_PROBE_S", 0.01)
    async with linked(server) as (client, link):
        channel, link.delay_s = client._connection._channel, 60
        link.forget()
        call = asyncio.create_task(client.enqueue("mail"))
        await eventually(lambda: client._connection._in_flight_bytes, None)
        link.transports[0].resume_reading()
        await call
        assert client._connection._channel is channel
        assert len(server.requests["Enqueue"]) == 1


async def test_a_close_during_the_check_fails_the_call_without_sending_it(server):
    async with linked(server) as (client, link):
        link.delay_s = 60
        link.forget()
        call = asyncio.create_task(client.enqueue("mail"))
        await eventually(lambda: client._connection._draining, None)
        await client.close()
        with pytest.raises(errors.TransportError, match="closed"):
            await call


async def test_a_busy_connection_is_not_checked(server, monkeypatch):
    monkeypatch.setattr(connection, "IDLE_S", 600)
    async with linked(server) as (client, _):
        await client.enqueue("mail")
        await client.enqueue("mail")
        assert client._connection._channel._probe is None


async def test_the_connection_of_a_worker_is_not_checked(server):
    server.script.update(ReportWorker=[pb.ReportWorkerResponse()])
    async with linked(server) as (client, _):
        await client.report_worker(pb.ReportWorkerRequest(worker_id="w"))
        await client.enqueue("mail")
        await client.enqueue("mail")
        assert client._connection._idle_check is None


async def test_the_check_leaves_a_slow_link_the_time_for_its_request(server):
    async with linked(server) as (client, link):
        await client.enqueue("mail")
        assert client._connection._response_s > 0
        client._connection._response_s, link.delay_s = 450, 600
        link.forget()
        call = asyncio.create_task(client.enqueue("mail", timeout_s=600))
        await eventually(lambda: client._connection._in_flight_bytes, None)
        assert client._connection._idle_check.done()
        assert not client._connection._draining
        link.transports[0].resume_reading()
        await call
