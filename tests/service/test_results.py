"""Results from the worker and the client, through the server, to their readers."""

import asyncio
import json
from datetime import timedelta

import pytest

from ddq.client import Access, Client, NewTask, ResultStatus, RetryPolicy, TaskState
from ddq.config import LIMITS, Settings
from ddq.errors import PayloadTooLarge, PermissionDenied, ResultDropped, ResultMissing
from ddq.server.services import decode, queue
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.worker import Retry, Snooze, Verdict, Worker
from tests.service.test_metrics import scrape
from tests.service.test_task_options import streamed
from tests.support.access import AccessFile
from tests.support.server import serving

MS = timedelta(milliseconds=1)
LARGEST = b"r" * LIMITS.result_max_bytes
CASES = {
    "plain": ({}, ResultStatus.NONE, None),
    "empty": ({"result": b""}, ResultStatus.KEPT, b""),
    "largest": ({"result": LARGEST}, ResultStatus.KEPT, LARGEST),
    "larger": ({"result": LARGEST + b"r"}, ResultStatus.DROPPED, None),
    "dropped": ({"result_dropped": True}, ResultStatus.DROPPED, None),
    "both": ({"result": b"r", "result_dropped": True}, ResultStatus.DROPPED, None),
}
"""By task id: the fields of its ack, and the status and result that a reader gets."""


@pytest.fixture
async def client(server):
    async with Client(server.address) as client:
        yield client


async def leased(client, task_id):
    await client.enqueue("jobs", task_id=task_id)
    (lease,) = await client.retrieve("jobs", wait=timedelta(seconds=30))
    return lease


async def work(client, handler, count, **options):
    worker = Worker(client, "jobs", handler, max_jobs=count, handle_signals=False, **options)
    await worker.run()
    return worker.stats.verdicts


@pytest.mark.parametrize("route", ["client", "merged", "batch", "stream", "stream of batches"])
async def test_results_arrive_by_every_route(server, client, route):
    acks = [(await leased(client, name), case[0]) for name, case in CASES.items()]
    items = [{"id": lease.id, "lease_token": lease.token, **fields} for lease, fields in acks]
    if route == "client":
        await asyncio.gather(*[client.ack(lease, **fields) for lease, fields in acks])
    elif route == "merged":
        await asyncio.gather(*[server.queue.Ack(pb.AckRequest(topic="jobs", **i)) for i in items])
    elif route == "batch":
        reply = await server.queue.BatchAck(pb.BatchAckRequest(topic="jobs", items=items))
        assert [each.result.result_status for each in reply.results] == [0, 2, 2, 3, 3, 3]
    elif route == "stream":
        for item in items:
            await streamed(server, "Ack", pb.AckRequest(topic="jobs", **item))
    else:
        for item in items:
            await streamed(server, "BatchAck", pb.BatchAckRequest(topic="jobs", items=[item]))
    for lease, _ in acks:
        _, status, result = CASES[lease.id]
        assert (await client.ack(lease, result=b"a retry")).result_status is status
        full = await client.get_task("jobs", lease.id)
        basic = await client.get_task("jobs", lease.id, with_payload=False)
        assert (full.state, full.result_status, full.result) == (
            TaskState.SUCCEEDED,
            status,
            result,
        )
        assert (basic.result_status, basic.result) == (status, None)
    request = pb.ListTasksRequest(topic="jobs", state=TaskState.SUCCEEDED, view="TASK_VIEW_FULL")
    listed = (await server.queue.ListTasks(request)).tasks
    assert [task.ByteSize() < 200 for task in listed] == [True] * len(CASES)


async def test_a_result_beyond_the_size_of_a_request_is_dropped(client):
    acked = await client.ack(await leased(client, "a"), result=LARGEST * 100)
    assert acked.result_status is ResultStatus.DROPPED


async def test_each_dropped_result_is_counted_once(store_server):
    async with (
        serving(store_server, metrics="127.0.0.1:0") as server,
        Client(server.address) as client,
    ):
        a, b, c = [await leased(client, name) for name in "abc"]
        for _ in range(2):
            await client.ack(a, result_dropped=True)
            await asyncio.gather(client.ack(b, result=b"r"), client.ack(c, result_dropped=True))
        assert (await scrape(server.metrics))['ddq_results_dropped_total{topic="jobs"}'] == 2


async def test_results_and_full_keys_need_the_read_scope(store_server, tmp_path):
    file = AccessFile(tmp_path)
    others, read = file.token("*:produce,consume,admin", "mail:read"), file.token("jobs:read")
    async with (
        serving(store_server, file.settings()) as server,
        Client(server.address, access=Access(token=others)) as writer,
        Client(server.address, access=Access(token=read)) as reader,
    ):
        await writer.ack(await leased(writer, "a"), result=b"r")
        assert await reader.wait("jobs", "a", timeout_s=30) == b"r"
        for request in (writer.wait("jobs", "a", timeout_s=30), writer.stats("jobs")):
            with pytest.raises(PermissionDenied):
                await request


def in_thread(job):
    job.set_result(job.id.encode().ljust(len(LARGEST)))


async def in_loop(job):
    in_thread(job)


@pytest.mark.parametrize(("handler", "prefetch"), [(in_thread, 100), (in_loop, None)])
async def test_many_large_results_at_once_are_all_kept(client, handler, prefetch):
    ids = [*map(str, range(150))]
    await client.enqueue_batch("jobs", [NewTask(id=each) for each in ids])
    verdicts = await work(client, handler, 150, concurrency=100, prefetch=prefetch)
    assert verdicts[Verdict.ACKED] == 150
    results = await asyncio.gather(*[client.wait("jobs", each, timeout_s=30) for each in ids])
    assert [each.decode().strip() for each in results] == ids


@pytest.mark.parametrize("error", [Retry(delay=MS), Snooze(MS), None])
async def test_the_result_of_an_attempt_that_does_not_finish_its_task_is_discarded(client, error):
    runs = []

    def handler(job):
        runs.append(job)
        if len(runs) == 1:
            job.set_result(b"stale")
            if error:
                raise error
            job.run_again()

    await client.enqueue("jobs", task_id="a")
    await work(client, handler, 2)
    with pytest.raises(ResultMissing, match="without a result"):
        await client.wait("jobs", "a", timeout_s=0)


@pytest.mark.parametrize("value", ["text", None, {"a": 1}, bytearray(b"a")])
async def test_a_result_of_another_type_is_dropped(client, caplog, value):
    def handler(job):
        job.set_result(b"earlier")
        job.set_result(value)
        if job.id == "advised":
            job.set_result(json.dumps("text").encode())

    for task_id in ("a", "b", "advised"):
        await client.enqueue("jobs", task_id=task_id, retry_policy=RetryPolicy(max_attempts=1))
    await work(client, handler, 3)
    with pytest.raises(ResultDropped):
        await client.wait("jobs", "a", timeout_s=0)
    assert caplog.text.count(f"of type {type(value).__name__}; give bytes, such as json.dumps") == 1
    assert await client.wait("jobs", "advised", timeout_s=0) == b'"text"'


async def test_an_ack_rejects_a_result_of_another_type(client):
    with pytest.raises(TypeError, match="result is of type str; give bytes"):
        await client.ack(await leased(client, "a"), result="text")


def rejecting(problems, item):
    if item.result:
        raise PayloadTooLarge("as from a proxy")
    return decode.ack_item(problems, item)


@pytest.mark.parametrize(
    ("handler", "decoder", "warning"),
    [
        (lambda job: job.set_result(LARGEST * 100), decode.ack_item, "64 KiB"),
        (lambda job: job.drop_result(), decode.ack_item, "could not be encoded"),
        (in_thread, decode.ack_item, "--result-budget-bytes"),
        (in_thread, rejecting, "proxy's limit"),
    ],
)
async def test_a_lost_result_costs_one_warning_and_no_attempt(
    store_server, monkeypatch, caplog, handler, decoder, warning
):
    monkeypatch.setattr(queue, "ack_item", decoder)
    settings = Settings(drain_ms=1, result_budget_bytes=1_000)
    async with serving(store_server, settings) as server, Client(server.address) as client:
        await client.enqueue_batch("jobs", [NewTask(id=each) for each in "abc"])
        assert (await work(client, handler, 3))[Verdict.ACKED] == 3
        with pytest.raises(ResultDropped):
            await client.wait("jobs", "a", timeout_s=0)
    assert sum(warning in each for each in caplog.messages) == 1
