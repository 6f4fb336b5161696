"""The storm's actors keep writing during an outage, aim at every change, and stop promptly."""

import asyncio
import random
from collections import defaultdict
from dataclasses import replace
from itertools import pairwise, product
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from chaos.history.reader import read_history
from chaos.history.recorder import Recorder
from chaos.history.writer import HistoryWriter
from chaos.simulation.machine.loop import Loop
from chaos.workloads import STORM, aimed_actions, aiming, client_pool, steady, ticks
from chaos.workloads.actor import Actor, Load, refused
from ddq.client import Client
from ddq.errors import OutcomeUnknown


@pytest.fixture
def run_virtually(monkeypatch):
    loop = Loop()
    for module in (aiming, steady, ticks):
        monkeypatch.setattr(module, "time", SimpleNamespace(time=loop.time))
    yield loop.finish
    loop.close()


def new_actor(recorder=None):
    recorder = recorder or AsyncMock(process="aim0")
    return Actor(Load([], 100, crew_topic="t"), recorder, None, None, random.Random(0), 0, 1.0)


def test_each_server_gets_new_tasks_while_every_request_hangs(run_virtually, monkeypatch, tmp_path):
    sent_s = defaultdict(list)

    def hanging_client(address, **_):
        async def enqueue(*_, timeout_s, **__):
            sent_s[address].append(asyncio.get_running_loop().time())
            await asyncio.sleep(timeout_s)
            raise OutcomeUnknown("timed out")

        return AsyncMock(address=address, enqueue=enqueue)

    async def play(writer):
        workload = replace(
            STORM, produce=lambda a: a.rest(1), workers=0, operate=None, crews=[steady.STEADY]
        )
        clients = [hanging_client("ipv4:a,b"), hanging_client("ipv4:b,a")]
        async with client_pool.ClientPool(workload, writer, clients, seed="1", rate=1).at_work():
            await asyncio.sleep(5)

    monkeypatch.setattr(client_pool, "Client", hanging_client)
    with HistoryWriter(tmp_path / "history.jsonl") as writer:
        run_virtually(play(writer))
    assert sent_s.keys() == {"ipv4:a", "ipv4:b"}
    for times_s in sent_s.values():
        assert len(times_s) > 12
        assert max(later - earlier for earlier, later in pairwise(times_s)) < 0.4


def test_an_actor_aims_every_action_at_every_change(run_virtually, monkeypatch):
    changes = [AsyncMock(return_value=0.0) for _ in aiming.CHANGES]
    monkeypatch.setattr(aiming, "CHANGES", changes)
    monkeypatch.setattr(aiming, "_act", act := AsyncMock())
    actor, pairs = new_actor(), list(product(changes, aimed_actions.ACTIONS))
    for _ in pairs:
        run_virtually(aiming.produce(actor))
    action_of = {call.args[0].id: call.args[1] for call in act.await_args_list}
    aimed = {(c, action_of[call.args[0].id]) for c in changes for call in c.await_args_list}
    assert aimed == set(pairs)
    assert not actor.load.awaited


def test_a_tick_passes_on_an_awaited_lease_and_acks_the_others(run_virtually):
    actor, leases = new_actor(), [SimpleNamespace(id="awaited"), SimpleNamespace(id="other")]
    actor.recorder.retrieve.return_value = leases

    async def play():
        awaited = actor.load.awaited["awaited"] = asyncio.Future()
        assert await ticks.lease_of(awaited) is None
        await ticks.work(actor)
        assert await ticks.lease_of(awaited) is leases[0]

    run_virtually(play())
    assert actor.recorder.ack_batch.await_args.args == (leases[1:],)


def test_a_producer_with_a_long_wait_does_not_delay_the_drain(run_virtually):
    async def play():
        actor, loop = new_actor(), asyncio.get_running_loop()
        began_s = loop.time()
        loop.call_later(3, setattr, actor.load, "producing", False)
        await actor.pace(10_000)
        return loop.time() - began_s

    assert 3 <= run_virtually(play()) < 4


async def test_the_server_accepts_the_arguments_of_every_action(server, tmp_path):
    path = tmp_path / "history.jsonl"
    with HistoryWriter(path) as writer:
        async with Client(server.address) as client:
            target = aimed_actions.Target(new_actor(Recorder(writer, client, "aim0")), "a", "k")
            for action in (*[aimed_actions.enqueue_again] * 12, *aimed_actions.ACTIONS):
                with refused():
                    await action(target)
    assert "INVALID_ARGUMENT" not in {op.error for op in read_history(path).ops}
