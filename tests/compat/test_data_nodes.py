"""Data folders that earlier releases of `ddq node` wrote, in a rolling upgrade and a cold start."""

import subprocess
import sys

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from ddq.store.schema.keys import ShardId
from tests.compat.previous import by_age
from tests.compat.version import CLI
from tools.repo import ROOT

CONTROL = ShardId("orders", 0).key("control")


class Mixed(SentinelCluster):
    """A store whose nodes run an old release until they are in ``upgraded``."""

    def __init__(self, source, **options):
        super().__init__(**options)
        self.source, self.upgraded = source, set()

    def entrypoint(self, node):
        command = super().entrypoint(node)
        if command is None:
            return None
        if node in self.upgraded:
            return [*command, "--peers", self.data_nodes]
        old = f"import sys; sys.path.insert(0, {str(self.source)!r}); {CLI}"
        return [sys.executable, "-c", old, *command[1:]]


@pytest.fixture
def source(commit, tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    archive = subprocess.check_output(["git", "archive", commit, "ddq"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    return folder


@pytest.mark.parametrize(
    ("commit", "cold"),
    [
        by_age("f39a168", False),
        by_age("522d390d", True),
        by_age("6a04e9e2", True),
        by_age("0d9d3b04", True),
        by_age("ed49891f", True),
        by_age("844f9fa6", True),
        by_age("81ad0c33", True),
    ],
)
async def test_nodes_are_upgraded_one_at_a_time(source, cold, tmp_path):
    store = Mixed(
        source,
        folder=tmp_path,
        bootstrap=True,
        sentinel_periods_ms=FAST_PERIODS_MS,
        failover_timeout_ms=2_000,
        appendfsync="no",
    )
    calls_count = 0

    async def restart(*nodes):
        nonlocal calls_count
        master = await store.wait_for_master(timeout_s=60)
        calls_count = await store.command(master, "HINCRBY", CONTROL, "sequence", "1")
        await store.wait_until_in_sync(60)
        for node in nodes:
            await store.kill(node)
        for node in nodes:
            await store.restart(node)
        await store.wait_until_in_sync(60)
        for node in store.data:
            assert await store.command(node, "HGET", CONTROL, "sequence") == str(calls_count)

    try:
        await store.start()
        for node in store.data:
            store.upgraded.add(node)
            await restart(node)
            if cold:
                await restart(*store.data)
    finally:
        await store.stop()
