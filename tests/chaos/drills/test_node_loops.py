"""A starting node recovers when its own server rejects an order."""

import asyncio

import pytest

from chaos.drills.catalogue import OF_OWN_SERVER
from chaos.drills.network import Network
from chaos.drills.node import started_node
from chaos.drills.servers import DATA
from chaos.drills.wire import command
from ddq.node.position import Position


@pytest.mark.parametrize("error", OF_OWN_SERVER)
def test_a_node_that_could_not_leave_its_master_still_joins_a_cold_start(error):
    """A server rejects REPLICAOF while it loads a master's data."""
    network = Network()
    server = network.own_server
    server.link = "down"

    async def drill(stage):
        node = started_node(stage)
        await stage.wire.sent(command("REPLICAOF"))
        stage.wire.fail(command("REPLICAOF", "NO", "ONE"))
        # The Sentinels name a node that does not run.
        network.data[DATA[1].port].replies["DDQ-POSITION"] = "not a report"
        for sentinel in network.sentinels.values():
            sentinel.master = DATA[1]
        await stage.wire.failed()
        server.link = "up"
        await asyncio.sleep(1)
        report = await node.report()
        assert isinstance(report, Position), report
        assert report.followed == str(DATA[0])
        assert not server.follows

    outcome = network.play(drill, error, 1)
    assert outcome.resumed, outcome
