"""Servers and data nodes of the last release without terms, on a store that gets terms."""

import contextlib
import itertools
import sys
from datetime import timedelta

import pytest

from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from ddq.client import Client
from ddq.errors import DdqError
from tests.compat.test_data_nodes import source
from tests.compat.version import CLI
from tests.node.terms.site import PATIENCE_S, Site, running
from tests.topology.test_real_tls import free_port

__all__ = ["source"]
pytestmark = [pytest.mark.parametrize("commit", ["0d9d3b04"]), pytest.mark.timeout(400)]


def old_ddq(source):
    return [sys.executable, "-c", f"import sys; sys.path.insert(0, {str(source)!r}); {CLI}"]


class Mixed(Site):
    """A store whose nodes run the old release unless they are in ``upgraded``."""

    def __init__(self, folder, source):
        super().__init__(folder)
        self.source, self.upgraded = source, set()

    def entrypoint(self, node):
        command = super().entrypoint(node)
        return command if node in self.upgraded else [*old_ddq(self.source), *command[1:]]

    async def switch_release(self, node):
        self.upgraded ^= {node}
        await self.kill(node)
        await self.restart(node)


async def test_terms_need_every_node_upgraded_and_exclude_an_old_node(source, tmp_path):
    async with running(tmp_path, has_terms=False, kind=Mixed, source=source) as site:
        for node in reversed(site.data):
            if node == site.data[0]:
                status, said = await site.ddq("terms", "enable")
                assert status
                assert f"no guard with these --peers runs on {node.address}, or" in said
                assert not await site.stamp(node)
            await site.switch_release(node)
            await site.assert_whole()
        assert await site.ddq("terms", "enable") == (0, "the store now uses terms")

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

        assert await site.ddq("terms", "disable") == (0, "the store now uses the timing rule")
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
