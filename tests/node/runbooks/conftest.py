import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from chaos.clusters.process.loopback import LoopbackNet
from tests.node.runbooks.site import HOSTS_VARIABLE, Site


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """Provide three hosts and five spare hosts, on which nothing runs yet."""
    net = LoopbackNet.take(tmp_path)
    hosts = os.environ.get(HOSTS_VARIABLE, "").split() or [net.ip(n) for n in range(11, 19)]
    site = Site(tmp_path, hosts)
    yield site
    await site.switch_off(*site.running)
    net.release()
