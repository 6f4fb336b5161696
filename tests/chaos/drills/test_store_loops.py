"""The loops that talk to the store resume in cases that the catalogue of drills does not have."""

import asyncio

import pytest

from chaos.drills.catalogue import OF_CONNECTIONS, OF_READS, StoreError
from chaos.drills.network import Network
from chaos.drills.servers import DATA
from chaos.drills.stage import script
from chaos.drills.wire import command
from ddq.store.runtime.lifecycle import store_call

COUNTS = [1, pytest.param(12, marks=pytest.mark.slow)]


def assert_resumes(drill, errors, count, *options):
    for error in errors:
        outcome = Network().play(drill, error, count, *options)
        assert outcome.resumed, (error, outcome)
        assert outcome.errors_count, error


@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize("topology", ["sentinel", "endpoint", "cluster"])
def test_a_failed_subscription_to_hints_is_retried(topology, count):
    async def drill(stage):
        stage.wire.fail(command("SUBSCRIBE"))
        stage.start(stage.open().hints.run())
        await stage.wire.retried()

    assert_resumes(drill, OF_READS, count, topology)


@pytest.mark.parametrize("error", OF_CONNECTIONS)
def test_a_failover_during_the_errors_is_noticed_without_an_event(error):
    network = Network()

    async def drill(stage):
        topology, changed = stage.open().router.topology, asyncio.Event()
        topology.on_change(lambda *_: changed.set())
        stage.start(topology.run())
        await stage.wire.sent(command("SUBSCRIBE"))
        stage.wire.fail(command("SENTINEL", "MASTER"))
        for sentinel in network.sentinels.values():
            sentinel.master, sentinel.epoch = DATA[1], 1
        await changed.wait()
        assert topology.known_node("") == DATA[1]

    assert network.play(drill, error, 2).resumed


@pytest.mark.parametrize("error", [StoreError.NOREPLICAS, StoreError.OOM, StoreError.BUSY])
def test_a_held_reply_is_released_after_rejected_heartbeats(error):
    network = Network()
    master = network.data[DATA[0].port]

    async def drill(stage):
        store, master.acked_count = stage.open(durability="all", store_timeout_ms=5_000), 1
        stage.wire.fail(script("heartbeat"))
        request = stage.start(store.topics.version(store_call(store)))
        await stage.wire.failed()
        master.acked_count = 2
        await request

    assert network.play(drill, error, 3)[:2] == (3, True)
