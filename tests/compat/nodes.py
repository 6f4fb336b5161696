"""Three data nodes and their Sentinels, at the addresses that the recorded folders name."""

import contextlib
import fcntl
import sys
import tempfile
from pathlib import Path

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from tests.compat.version import CLI


class FixedNet:
    """Loopback addresses that no chaos run takes. One process uses them at a time."""

    number = 0
    watcher_ip = "127.78.0.200"

    def __init__(self):
        self._lock = Path(tempfile.gettempdir(), "ddq-recorded-nodes.lock").open("a")  # noqa: SIM115
        fcntl.flock(self._lock, fcntl.LOCK_EX)

    def ip(self, last):
        return f"127.78.0.{last}"

    def release(self):
        self._lock.close()


class Nodes(SentinelCluster):
    """Runs `ddq node` of one version, with further flags."""

    def __init__(self, version, folder, *, terms=True, flags=()):
        super().__init__(
            folder=folder,
            bootstrap=True,
            sentinel_periods_ms=FAST_PERIODS_MS,
            failover_timeout_ms=2_000,
        )
        self.version, self.has_terms, self.flags = version, terms, flags

    def _take_net(self):
        return FixedNet()

    def _environment(self, node):
        return self.version.options()["env"]

    def entrypoint(self, node):
        if (command := super().entrypoint(node)) is None:
            return None
        return [sys.executable, "-P", "-c", CLI, *command[1:], *self.flags]

    def write_config(self, node, lines):
        """Keep the configuration that `ddq node` has left in a recorded folder."""
        path = self.config(node)
        recorded = path.read_bytes() if path.exists() else None
        super().write_config(node, lines)
        if recorded:
            path.write_bytes(recorded)


@contextlib.asynccontextmanager
async def running(nodes):
    await nodes.start()
    try:
        yield nodes
    finally:
        await nodes.stop()
