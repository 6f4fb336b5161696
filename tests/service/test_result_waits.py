"""GetTask.wait: which calls wait on the server, and which hints end their wait."""

import asyncio
from datetime import timedelta

import pytest

from ddq import errors
from ddq.client import Client, DropCause, TaskState
from ddq.client import results as polling
from ddq.config import Settings
from ddq.server.services import result_waits
from ddq.server.services.result_waits import ResultWaits
from ddq.server.workers.tracker import current_peer
from ddq.store.hints import DoneHint, id_hash
from ddq.store.schema.keys import ShardId
from ddq.task import Outcome, Task
from tests.service.test_metrics import scrape
from tests.service.test_results import LARGEST, client, leased, work
from tests.support.server import serving

__all__ = ["client"]

HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def holding(monkeypatch):
    """Let only a hint end a wait, and return a queue with an entry for each wait that begins."""
    monkeypatch.setattr(result_waits, "WAIT_MAX_S", 3_600)
    monkeypatch.setattr(polling, "PAUSE_MIN_S", 3_600)
    begun, is_set_by = asyncio.Queue(), result_waits._is_set_by

    def noted(*args):
        begun.put_nowait(None)
        return is_set_by(*args)

    monkeypatch.setattr(result_waits, "_is_set_by", noted)
    return begun


ENDS = {
    "result": (lambda client, lease: client.ack(lease, result=b"r"), bytes),
    "plain": (lambda client, lease: client.ack(lease), errors.ResultMissing),
    "dead": (lambda client, lease: client.nack(lease, dead_letter=True), errors.TaskDead),
    "cancel": (
        lambda c, lease: c.cancel("jobs", lease.id, revoke_lease=True),
        errors.TaskCancelled,
    ),
    "purge": (lambda client, _: client.purge_topic("jobs"), errors.TaskCancelled),
}


@pytest.mark.parametrize("task_id", ["a b,ü", "0190b2a0-0000-7000-8000-000000000000"])
@pytest.mark.parametrize("end", ENDS)
async def test_every_end_wakes_all_waiters_of_a_task(server, holding, end, task_id):
    async with Client(server.address, timeout_s=300) as client, asyncio.timeout(30):
        lease = await leased(client, task_id)
        waits = (client.wait("jobs", task_id, timeout_s=3_600) for _ in range(3))
        waiting = asyncio.gather(*waits, return_exceptions=True)
        for _ in range(3):
            await holding.get()
        await ENDS[end][0](client, lease)
        assert [type(each) for each in await waiting] == [ENDS[end][1]] * 3


async def test_the_latency_of_get_task_leaves_out_the_wait(store_server, holding, monkeypatch):
    waited_s, is_set_by = [], result_waits._is_set_by

    async def timed(event, until_s):
        waited_s.append(until_s - asyncio.get_running_loop().time())
        return await is_set_by(event, until_s)

    monkeypatch.setattr(result_waits, "_is_set_by", timed)
    async with (
        serving(store_server, metrics="127.0.0.1:0") as server,
        Client(server.address) as client,
    ):
        await leased(client, "a")
        began_s = asyncio.get_running_loop().time()
        task = await client.get_task("jobs", "a", wait=timedelta(seconds=0.3))
        took_s = asyncio.get_running_loop().time() - began_s
        counted_s = (await scrape(server.metrics))['ddq_rpc_seconds_sum{method="GetTask"}']
    assert (task.state, holding.qsize()) == (TaskState.LEASED, 1)
    assert took_s >= 0.3
    assert counted_s <= took_s - waited_s[0] + 0.001


async def test_a_negative_wait_is_rejected(client):
    with pytest.raises(errors.InvalidArgument, match="wait"):
        await client.get_task("jobs", "a", wait=-HOUR)


class Scene:
    """ResultWaits without a store. Its task stays in ``state``."""

    def __init__(self, **settings):
        self.state, self.reads = TaskState.READY, []
        self.waits = ResultWaits(Settings(**settings), self)

    def listen(self, listener):
        self.hint = lambda topic: listener(DoneHint(ShardId(topic, 0), (id_hash("a"),)))

    async def read(self, *, is_awaited):
        self.reads.append(is_awaited)
        return Outcome(Task("jobs", "a", self.state, 1, 1, 0, 0, 1, 0, 0), None, None)

    async def start(self, peer="", timeout_s=3_600):
        current_peer.set(peer)
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        waiting = asyncio.create_task(self.waits.read("jobs", "a", self.read, 3_600, deadline_s))
        await self.settle()
        return waiting

    async def settle(self):
        for _ in range(5):
            await asyncio.sleep(0)


async def test_a_hint_for_another_task_does_not_end_the_wait():
    scene = Scene()
    waiting = await scene.start()
    for topic, count in (("other", 1), ("jobs", 2)):
        scene.hint(topic)
        await scene.settle()
        assert (len(scene.reads), waiting.done()) == (count, False)
    scene.state = TaskState.DEAD
    scene.hint("jobs")
    assert (await waiting).unwrap().state is TaskState.DEAD


async def test_waits_take_a_quarter_of_each_limit_and_end_at_a_stop():
    scene = Scene(calls_running_max_count=12, connection_calls_max_count=8)
    waits = [await scene.start(peer) for peer in "aaabb"]
    assert [each.done() for each in waits] == [False, False, True, False, True]
    waits[0].cancel()
    await scene.settle()
    again = await scene.start("a")
    assert not again.done()
    scene.waits.end()
    await asyncio.gather(again, *waits[1:])
    assert (await scene.start("c")).done()


async def test_a_wait_leaves_half_of_the_timeout():
    waiting = await Scene().start(timeout_s=0.02)
    assert (await asyncio.wait_for(waiting, 30)).unwrap().state is TaskState.READY


@pytest.mark.parametrize(
    ("handler", "cause", "text"),
    [
        (lambda job: job.set_result(LARGEST + b"r"), DropCause.TOO_LARGE, "64 KiB"),
        (lambda job: job.set_result("text"), DropCause.NOT_ENCODED, "encode"),
        (lambda job: job.drop_result(), DropCause.NOT_ENCODED, "encode"),
        (lambda job: job.set_result(LARGEST), DropCause.OVER_BUDGET, "budget"),
    ],
)
async def test_a_reader_learns_why_a_result_was_dropped(store_server, handler, cause, text):
    settings = Settings(drain_ms=1, result_budget_bytes=1_000)
    async with serving(store_server, settings) as server, Client(server.address) as client:
        await client.enqueue("jobs", task_id="a")
        await work(client, handler, 1)
        assert (await client.get_task("jobs", "a", with_payload=False)).drop_cause is cause
        with pytest.raises(errors.ResultDropped) as raised:
            await client.wait("jobs", "a", timeout_s=0)
    assert [each for each in ("64 KiB", "encode", "budget") if each in str(raised.value)] == [text]


async def test_optional_parts_give_way_at_half_of_the_budget(store_server):
    settings = Settings(drain_ms=1, result_budget_bytes=1_000)
    async with serving(store_server, settings) as server, Client(server.address) as client:
        sizes = []
        for task_id, size in enumerate([200, len(LARGEST) + 1, 200, 200]):
            await client.enqueue("jobs", task_id=str(task_id))
            await work(client, lambda job, n=size: job.set_result(bytes(n), short=bytes(10)), 1)
            sizes.append(len(await client.wait("jobs", str(task_id), timeout_s=0)))
        assert sizes == [200, 10, 200, 10]
        await client.ack(await leased(client, "value"), result=bytes(500))
        assert await client.wait("jobs", "value", timeout_s=0) == bytes(500)
