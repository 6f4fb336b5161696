"""The loops that talk to the store resume in cases that the catalogue of drills does not have."""

import asyncio

import pytest

from chaos.drills.catalogue import OF_CONNECTIONS, OF_READS
from chaos.drills.stage import play
from chaos.drills.topologies import watching
from chaos.drills.wire import command
from ddq.store.topology import Node

COUNTS = [1, pytest.param(12, marks=pytest.mark.slow)]


def assert_resumes(engine, drill, errors, count, topology):
    for error in errors:
        outcome = play(engine, drill, (error, count), topology)
        assert outcome.resumed, (error, outcome)
        assert outcome.errors_count, error


@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize("topology", ["terms", "sentinel", "endpoint", "cluster"])
def test_a_failed_subscription_to_hints_is_retried(topology, count, engine):
    async def drill(stage):
        stage.wire.fail(command("SUBSCRIBE"))
        stage.start(stage.open().hints.run())
        await stage.wire.retried()

    assert_resumes(engine, drill, OF_READS, count, topology)


@pytest.mark.parametrize("count", COUNTS)
def test_a_failed_search_for_the_leader_of_a_term_is_retried(count, engine):
    assert_resumes(engine, watching(command("INFO", "server")), OF_READS, count, "terms")


@pytest.mark.parametrize("error", OF_CONNECTIONS)
def test_a_failover_during_the_errors_is_noticed_without_an_event(error, engine):
    async def drill(stage):
        topology, changed = stage.open().pool.topology, asyncio.Event()
        topology.on_change(lambda *_: changed.set())
        stage.start(topology.run())
        await stage.wire.sent(command("SUBSCRIBE"))
        stage.wire.fail(command("SENTINEL", "MASTER"))
        stage.nodes[1].follow(None)
        for sentinel in stage.sentinels:
            sentinel.master.address, sentinel.config_epoch = stage.nodes[1].address, 1
        await changed.wait()
        assert topology.known_node("") == Node(*stage.nodes[1].address)

    assert play(engine, drill, (error, 2), "sentinel").resumed
