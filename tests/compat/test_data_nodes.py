"""`ddq node` starts a store with terms from recorded folders, under new Sentinels."""

import asyncio
from types import SimpleNamespace

import pytest

from ddq.client import Client
from ddq.config import Settings
from tests.compat.nodes import Nodes, running
from tests.compat.recordings import TODAY, assert_same, each_recording, extract, report_of
from tests.compat.sample_store import DAY, read
from tests.support.server import serving

pytestmark = pytest.mark.timeout(300)


@each_recording("nodes*.tar.xz")
async def test_a_store_starts_from_its_folders(recording, tmp_path):
    report = report_of(recording)
    extract(recording, tmp_path)
    nodes = Nodes(TODAY, tmp_path)
    settings = Settings(drain_ms=1, data_nodes=nodes.data_nodes)
    async with (
        running(nodes),
        # A scheduler would make the tasks ready, since their due times have passed.
        serving(SimpleNamespace(url=nodes.store_url), settings, scheduler=False) as server,
        Client(server.address) as client,
    ):
        assert_same(await asyncio.to_thread(read, server.address), report["content"])
        enqueued = await client.enqueue("plain", key="new", key_limit=1, expire_after=DAY)
        assert enqueued.receipt.replicas_acked >= 1
