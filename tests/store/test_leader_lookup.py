"""With terms, one Sentinel's response is enough to look for the leader."""

import asyncio

import pytest

from ddq.store.term import Stamp
from ddq.store.topology import leader, open_topology, parse_store_url, refresh, sentinel_report
from tests.support.fake_redis import FakeNode, FakeSentinel, hosts, running

NEVER_S = 600
PATIENCE_S = 20


@pytest.mark.parametrize("is_named", [True, False], ids=["named", "chosen by the guards"])
async def test_the_lookup_waits_for_no_majority_of_the_sentinels(is_named, monkeypatch):
    for module in (leader, refresh, sentinel_report):
        monkeypatch.setattr(module, "ANSWER_TIMEOUT_S", NEVER_S)
    sentinels = working, silent, dead = [FakeSentinel() for _ in range(3)]
    nodes = master, replica, lost = FakeNode("master"), FakeNode("slave"), FakeNode("master")
    async with running(*sentinels, *nodes):
        members = {str(each.node): str(each.node.port) for each in nodes}
        stamp = Stamp(2, 0, str(master.node.port), members, "store", enabled=True)
        for each in (master, replica):
            each.replies["HGETALL"] = [str(word) for word in stamp.words()]
            each.replies["INFO"] = f"run_id:{each.node.port}\r\nrole:{each.role}\r\n"
        working.master = (master if is_named else lost).node
        silent.hangs = lost.hangs = True
        await dead.stop()
        topology = open_topology(parse_store_url(f"sentinel://{hosts(sentinels)}/main"))
        topology.terms.stamp = stamp
        try:
            deadline_s = asyncio.get_running_loop().time() + PATIENCE_S
            assert await topology.node_of("any", deadline_s) == master.node
        finally:
            await topology.close()
