"""A server loses replies after their effect only during the fault, and logs the leases it sends."""

import asyncio
import sys
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from redis.asyncio.connection import Connection, ConnectionPool

from chaos.checker.gate_counts import USES
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.loopback import LoopbackNet
from chaos.eventually import eventually
from chaos.faults import DidNotHappenError, FaultContext, kind
from chaos.history.replies import Sent, read_replies
from chaos.history.writer import HistoryWriter
from chaos.systems.ddq.late_requests import EXPIRED_RPCS
from chaos.systems.ddq.process import DdqProcess
from chaos.systems.ddq.replies import UNCONFIRMED_S, Losses, breaking_connections, losing
from chaos.workloads import WORKLOADS
from chaos.workloads.client_pool import NO_RETRY_EVERY, ClientPool
from ddq.client import Client
from ddq.errors import OutcomeUnknown
from ddq.server.status import HandlerFailedError
from ddq.server.transport.handler import RpcHandler
from ddq.store.connection import RedisConnection, ReplyLostError
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.store.test_failover_checks import running


@pytest.fixture
async def client(store_server, tmp_path):
    net = LoopbackNet.take(tmp_path)
    address = f"{net.ip(1)}:50051"
    command = [sys.executable, "-m", "chaos.systems.ddq.replies", "api", "serve", "--scheduler"]
    command += ["--store", store_server.url, "--listen", address]
    process = DdqProcess("api", net.ip(1), command, tmp_path, " on ")
    try:
        await process.restart()
        await eventually(process.ready, 60)
        async with Client(address) as made:
            await made.create_topic("jobs")
            yield made
    finally:
        await process.kill()
        net.release()


async def test_lost_replies_follow_their_effect_and_sent_leases_are_logged(client, tmp_path):
    context = FaultContext(None, ddq=SimpleNamespace(folder=tmp_path))
    fault = kind("lost-replies").make(context, "api", {"share": 1.0})
    assert (await client.enqueue("jobs", task_id="before")).created
    with pytest.raises(DidNotHappenError):
        await fault.verify()
    await fault.inject()
    ids = (f"task{n}" for n in range(100_000))

    async def is_retried():
        # The retry finds the task that the first attempt created.
        return not (await client.enqueue("jobs", task_id=next(ids))).created

    await eventually(is_retried, 30)
    await fault.verify()
    await fault.heal()
    await asyncio.sleep(0.2)  # A server rereads the control file if its copy is 0.1 s old.
    (lease,) = await client.retrieve("jobs", wait=timedelta(seconds=10))
    replies = read_replies(tmp_path / "replies.jsonl")
    assert {lost.name for lost in replies.lost} >= {"enqueue", "Enqueue"}
    assert replies.sent == {Sent("jobs", lease.id, lease.task.revision)}


async def test_some_producers_show_a_lost_reply_instead_of_retrying(client, tmp_path):
    context = FaultContext(None, ddq=SimpleNamespace(folder=tmp_path))
    await kind("lost-replies").make(context, "api", {"share": 1.0}).inject()
    with HistoryWriter(tmp_path / "history.jsonl") as writer:
        pool = ClientPool(WORKLOADS["mixed"], writer, [client], seed="", rate=1, all_retry=False)
        recorder = pool._producers[NO_RETRY_EVERY - 1].recorder
        with pytest.raises(OutcomeUnknown):  # noqa: PT012 - the server reads its control file late
            for n in range(3_000):
                await recorder.enqueue("jobs", task_id=f"task{n}")
        await pool._impatient[0].close()


async def test_a_connection_breaks_while_replicated_writes_look_unconfirmed(tmp_path):
    control = tmp_path / "api.lose"
    control.write_text('{"share": 1.0, "seed": 0}')
    async with running(SentinelCluster(folder=tmp_path)) as store:
        master, replica, _ = store.data
        host, port = master.address.rsplit(":", 1)
        connection = RedisConnection(lambda: Connection(host=host, port=int(port)))

        async def write():
            return await connection.send([("INCR", "n"), ("WAIT", 2, 30_000), ("ROLE",)], 60)

        with breaking_connections(Losses(control, tmp_path / "replies.jsonl")):
            assert (await write())[:2] == [1, 0]
            await asyncio.sleep(UNCONFIRMED_S)
            with pytest.raises(ReplyLostError):
                await write()
        assert await store.command(replica, "GET", "n") in {"2", b"2"}
        await connection.close()


@pytest.mark.parametrize("name", sorted(EXPIRED_RPCS))
async def test_an_expired_request_for_another_task_arrives_beside_a_real_one(tmp_path, name):
    control, seen = tmp_path / "api.lose", []
    control.write_text('{"share": 1.0, "seed": 0}')

    async def serve(_handler, request, *_):
        seen.append((getattr(request, "task", request).id, request.not_after.seconds))

    def request(name, task_id):
        about = {"task": {"id": task_id}} if name == "Enqueue" else {"id": task_id}
        return getattr(pb, f"{name}Request")(topic="t", not_after={"seconds": 2**31}, **about)

    losses = Losses(control, tmp_path / "replies.jsonl")
    with patch("chaos.systems.ddq.replies._run", serve), losing(losses):
        for each in dict.fromkeys(("Enqueue", name)):
            seen.clear()
            with pytest.raises(HandlerFailedError):  # The fault also loses the real reply.
                await RpcHandler.handle(SimpleNamespace(_name=each), request(each, each), None)
    assert seen == [(name, 2**31), ("late-Enqueue" if name == "Enqueue" else "Enqueue", 1)]


@pytest.mark.parametrize(("request_id", "count"), [("r", 2), ("", 1)])
async def test_a_cancel_with_a_request_id_arrives_again(tmp_path, request_id, count):
    control, seen = tmp_path / "api.lose", []
    control.write_text('{"share": 1e-9, "seed": 0}')

    async def serve(_handler, request, *_):
        seen.append(request)

    request = pb.CancelRequest(topic="t", id="a", request_id=request_id)
    losses = Losses(control, tmp_path / "replies.jsonl")
    with patch("chaos.systems.ddq.replies._run", serve), losing(losses):
        await RpcHandler.handle(SimpleNamespace(_name="Cancel"), request, None)
        await asyncio.gather(*(t for t in asyncio.all_tasks() if "duplicate" in t.get_name()))
    assert seen == [request] * count


async def test_resets_follow_their_effect_without_a_gap(store_server, tmp_path):
    context = FaultContext(None, ddq=SimpleNamespace(folder=tmp_path))
    fault = kind("lost-replies").make(context, "api", {"share": 0.0, "reset_share": 1.0})
    log = tmp_path / "replies.jsonl"
    connection = RedisConnection(ConnectionPool.from_url(store_server.url).make_connection)
    with breaking_connections(Losses(tmp_path / "api.lose", log)):
        await fault.inject()
        for _ in range(2):
            with pytest.raises(ReplyLostError):
                await connection.send([("INCR", "resets")], 60)
    assert await connection.send([("INCR", "resets"), ("DEL", "resets")], 60) == [3, 1]
    await connection.close()
    assert await fault.verify() == {"lost": 2}
    assert USES["store connections reset"](SimpleNamespace(replies=read_replies(log))) == 2
