"""An address that moves to another master, while the old master keeps running."""

import asyncio
import itertools
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from ddq.config import Settings
from ddq.store.barrier import FAST, DurabilityLevel
from ddq.store.hints import Reset
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import open_store
from ddq.store.topology import Node, open_topology, parse_store_url, single
from ddq.task import Durability
from tests.support.fake_redis import FakeNode, ReplyError, running, until
from tests.support.forwarder import forwarding
from tests.support.store import WRITE

ALL = DurabilityLevel(Durability.ALL)


def master(run_id):
    node = FakeNode()
    node.replicas = [Node("replica", 1)]
    node.replies = {"INFO": f"run_id:{run_id}\r\n", "WAIT": 1, "EVALSHA": run_id}
    return node


def checks(node):
    return node.commands.count(("INFO", "server"))


@asynccontextmanager
async def behind_endpoint(old, new):
    async with running(old, new), forwarding(old.node) as forwarders:
        (forwarder,) = forwarders.values()
        topology = open_topology(parse_store_url(f"redis://{forwarder.node}"))
        store, hints = open_store(topology, Settings(data_nodes="2")), []
        store.hints.listen(hints.append)

        async def write(barrier):
            deadline_s = asyncio.get_running_loop().time() + 30
            script = WRITE
            return (
                await store.scripts.route(script, ["ddq:a"], [], Call(deadline_s), barrier)
            ).reply

        async def move():
            """Return once the address has been checked again."""
            forwarder.target = new.node
            await until(lambda: checks(new) > 1)

        tasks = [asyncio.create_task(each) for each in (topology.run(), store.hints.run())]
        try:
            await until(lambda: hints and checks(old) > 1)
            yield SimpleNamespace(write=write, move=move, hints=hints)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await store.close()


@pytest.fixture(autouse=True)
def _check_often(monkeypatch):
    monkeypatch.setattr(single, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(single, "CHECK_GAP_S", 0.01)


@pytest.mark.parametrize("barrier", [FAST, ALL], ids=["FAST", "ALL"])
async def test_writes_and_hints_follow_although_the_old_master_still_confirms(barrier):
    old, new = master("old"), master("new")
    async with behind_endpoint(old, new) as scene:
        assert await scene.write(barrier) == b"old"
        await scene.move()
        assert await scene.write(barrier) == b"new"
        await until(new.subscribed.is_set)
        await until(lambda: scene.hints.count(Reset()) > 1)


async def test_a_held_reply_of_the_old_master_is_not_confirmed_by_the_new_one():
    old, new = master("old"), master("new")
    old.replies["WAIT"] = 0
    async with behind_endpoint(old, new) as scene:
        held = asyncio.create_task(scene.write(ALL))
        await until(lambda: any(command[0] == "WAIT" for command in old.commands))
        await scene.move()
        with pytest.raises(Exception, match=r"not confirmed.*points to a different server"):
            await held
        assert await scene.write(ALL) == b"new"


@pytest.mark.parametrize("change", [{"role": "slave"}, {"replies": {"INFO": ReplyError("NOPERM")}}])
async def test_connections_stay_unless_another_master_identifies_itself(change):
    old, new = master("old"), master("new")
    vars(new).update(change)
    async with behind_endpoint(old, new) as scene:
        assert await scene.write(ALL) == b"old"
        await scene.move()
        assert await scene.write(ALL) == b"old"


async def test_a_proxy_that_reports_a_new_run_id_each_time_fails_no_write():
    class Proxy(FakeNode):
        numbers = itertools.count()

        def answer(self, command):
            if command[0] == "INFO":
                return f"run_id:{next(self.numbers)}\r\n"
            return super().answer(command)

    proxy = Proxy()
    async with behind_endpoint(proxy, FakeNode()) as scene:
        for _ in range(5):
            before = checks(proxy)
            await until(lambda before=before: checks(proxy) > before + 1)
            assert await scene.write(FAST) == b"OK"
