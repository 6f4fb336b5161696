"""The changelog's upgrade from the last release without terms, and stores with both releases."""

import contextlib
import itertools
from datetime import timedelta

import pytest

from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from ddq.client import Client
from ddq.errors import DdqError
from tests.compat.application import old_ddq
from tests.compat.deployment import Deployment, format_4
from tests.compat.test_data_nodes import source
from tests.compat.upgrade_steps import read_steps
from tests.node.terms.site import PATIENCE_S, running
from tests.topology.test_real_tls import free_port

__all__ = ["format_4", "source"]
pytestmark = [
    pytest.mark.parametrize("commit", ["0d9d3b04"]),
    pytest.mark.usefixtures("format_4"),
    pytest.mark.timeout(900),
]


async def test_the_changelogs_steps_lead_to_terms_and_back(source, tmp_path):
    replace, switch, back = read_steps("0.7.0")
    async with running(tmp_path, has_terms=False, kind=Deployment, source=source) as site:
        await site.start_application()
        await site.follow(replace[:-1], is_upgrade=True)
        await assert_an_old_node_prevents_terms(site)
        await site.follow([replace[-1], *switch], is_upgrade=True)
        assert site.upgraded == {"serve", "scheduler", *site.data}
        assert "The store is in term" in (await site.ddq("terms", "status"))[1]
        await assert_terms_exclude_an_old_node(site)

        await site.follow(back, is_upgrade=False)
        assert not site.upgraded
        assert "The store has no terms" in (await site.ddq("terms", "status"))[1]
        await site.assert_application_lost_nothing()


async def assert_an_old_node_prevents_terms(site):
    (old,) = set(site.data) - site.upgraded
    status, said = await site.ddq("terms", "enable")
    assert status
    assert f"no guard with these --peers runs on {old.address}, or" in said
    assert not await site.stamp(old)


async def assert_terms_exclude_an_old_node(site):
    leader, old, _ = await site.roles()
    await site.switch_release(old)

    async def is_denied():
        return any("psync" in entry for entry in await site.command(leader, "ACL", "LOG"))

    await site.until(is_denied, PATIENCE_S, "the old node is not denied replication", 0.2)
    await site.until_written()
    assert (await site.replication(leader))["connected_slaves"] == "1"
    status, said = await site.ddq("terms", "disable")
    assert status
    assert old.address in said
    assert "this release" in said
    await site.switch_release(old)
    await site.assert_whole()


async def test_tasks_of_an_old_server_survive_the_promotion_of_a_stale_replica(source, tmp_path):
    async with (
        running(tmp_path, appendfsync="always") as site,
        contextlib.AsyncExitStack() as stack,
    ):
        master, complete, stale = await site.roles()
        address, ids = f"127.0.0.1:{free_port()}", itertools.count()
        command = [*old_ddq(source), "serve", "--store", site.store_url, "--listen", address]
        command += ["--data-nodes", site.data_nodes, "--metrics-listen", "127.0.0.1:0"]
        server = await launch(command, log=tmp_path / "server.log", cwd=tmp_path)
        stack.push_async_callback(server.kill)
        client = await stack.enter_async_context(Client(address))

        async def enqueue():
            assert server.alive, server.last_words()
            task_id = f"old{next(ids)}"
            await client.enqueue("orders", task_id=task_id, delay=timedelta(days=1))
            site.confirmed.add(task_id)
            return True

        await eventually(enqueue, PATIENCE_S, ignoring=(DdqError,))
        await site.command(complete, "CONFIG", "SET", "replica-priority", "0")
        await site.wait_until_in_sync(PATIENCE_S)
        stamp = await site.stamp(stale)
        await site.pause(stale)
        await site.command(master, "CLIENT", "KILL", "TYPE", "replica")
        for _ in range(20):
            await eventually(enqueue, PATIENCE_S, ignoring=(DdqError,))
        # An old server does not tick, so the stamps cannot tell which replica is further.
        assert await site.stamp(complete) == stamp
        await site.kill(master)
        await site.resume(stale)
        assert await site.wait_for_master(master, PATIENCE_S) == stale
        await site.restart(master)
        await eventually(enqueue, PATIENCE_S, ignoring=(DdqError,))
        await site.assert_whole()
