"""A starting node recovers when its own server rejects an order."""

import asyncio

import pytest

from chaos.drills.catalogue import OF_OWN_SERVER
from chaos.drills.node import started_node
from chaos.drills.stage import play
from chaos.drills.wire import command
from ddq.node.position import Position


@pytest.mark.parametrize("error", OF_OWN_SERVER)
def test_a_node_that_could_not_leave_its_master_still_joins_a_cold_start(error, engine):
    """A server rejects REPLICAOF while it loads a master's data."""

    async def drill(stage):
        node, server = started_node(stage)
        server.fields["master_link_status"] = "down"
        await stage.wire.sent(command("REPLICAOF"))
        stage.wire.fail(command("REPLICAOF", "NO", "ONE"))
        # The Sentinels name a node that does not run.
        stage.nodes[1].scripted["DDQ-POSITION",] = "not a report"
        for sentinel in stage.sentinels:
            sentinel.switch(stage.nodes[1].address)
        await stage.wire.failed()
        del server.fields["master_link_status"]
        await asyncio.sleep(1)
        report = await node.report()
        assert isinstance(report, Position), report
        assert report.followed == "10.0.0.1:6379"
        assert not server.source

    outcome = play(engine, drill, (error, 1), "sentinel")
    assert outcome.resumed, outcome
