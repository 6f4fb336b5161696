"""Real nodes, Sentinels and guards beside a node whose disk is sick."""

import resource

import pytest

from chaos.eventually import eventually
from ddq.node.guard.link import LinkError
from ddq.node.guard.settings import stored_promise
from tests.node.terms.bare import PROGRAMS, servers
from tests.node.terms.site import PATIENCE_S, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
FILE_MAX_BYTES = 65_536


def limit_files(site, node, size_bytes):
    """Make a server's writes beyond this size fail, as on a full disk."""
    limits = (size_bytes, resource.RLIM_INFINITY)
    resource.prlimit(site.child(node).pid, resource.RLIMIT_FSIZE, limits)


async def test_a_leader_with_a_full_disk_is_replaced_and_rejoins_once_it_has_space(tmp_path):
    async with running(tmp_path) as site:
        full, *_ = await site.roles()
        with site.writing():
            limit_files(site, full, 0)
            await site.wait_for_master(full, PATIENCE_S)
            await site.until_written()
            # A server that syncs each write exits if it cannot append one.
            await site.child(full).wait()
            await site.restart(full)
            await site.assert_whole()
        term, data = int((await site.stamp(full))["term"]), site.config(full).parent
        await eventually(lambda: stored_promise(data) >= term, PATIENCE_S)


@pytest.mark.parametrize("program", PROGRAMS, ids=PROGRAMS.values())
async def test_a_master_that_syncs_each_write_exits_instead_of_confirming_a_partial_one(program):
    async with servers(program) as start:
        node = await start("appendonly yes", "appendfsync always")
        await node("SET", "kept", 1)
        (log,) = node.folder.glob("appendonlydir/*.incr.aof")
        kept = log.read_bytes()
        resource.prlimit(node.child.pid, resource.RLIMIT_FSIZE, (FILE_MAX_BYTES, FILE_MAX_BYTES))
        with pytest.raises(LinkError):
            await node("SET", "lost", "x" * FILE_MAX_BYTES)
        assert await node.child.wait() == 1
        assert log.read_bytes() == kept
