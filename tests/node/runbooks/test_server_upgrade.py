"""The runbook that replaces the system's Redis by the bundled Valkey, and its ways back."""

import shutil
import signal
from pathlib import Path

import pytest

from ddq.store.runtime.binary import wheel_server
from tests.node.runbooks.site import Site, blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


SENTINEL, NODE = 0, 1
WAIT, HAND_OVER, BACK_UP, RESTORE = blocks("Upgrade the store's server")
EMPTY = blocks("Empty a data folder")[0]


def install(site: Site, program: Path | str) -> None:
    """Choose the program of the Sentinels and data nodes that start from now on."""
    (site.folder / "bin/valkey-server").unlink()
    (site.folder / "bin/valkey-server").symlink_to(program)


async def restart(site: Site, host: str, part: int, meanwhile: str = "", **variables: str) -> None:
    children = site.running[host]
    children[part].signal(signal.SIGTERM)
    await children[part].wait()
    await site.run(meanwhile, host)
    await site.start(blocks("Add a host")[1 + part], host, **variables)
    children[part] = children.pop()
    await site.run(WAIT)


async def count_valkeys(site: Site) -> int:
    await site.until_settled()
    script = "for h in $HOSTS; do valkey-cli -e -h $h -p 7000 info; sentinel $h info; done"
    return (await site.run(script)).count("valkey_version:")


async def test_upgrade_under_traffic_and_go_back(site: Site) -> None:
    old, new = shutil.which("redis-server"), str(wheel_server())
    assert old, "this runbook needs an older server; install redis-server"
    install(site, old)
    await site.open()
    assert await count_valkeys(site) == 0
    master = await site.master()
    first, second = (host for host in site.hosts if host != master)

    async with site.traffic():
        await restart(site, first, NODE, DDQ_NODE_SERVER=new)
        await restart(site, first, NODE, EMPTY, DDQ_NODE_SERVER=old)
        for host in (first, second):
            await restart(site, host, NODE, DDQ_NODE_SERVER=new)
        await site.run(HAND_OVER, master)
        await restart(site, master, NODE, DDQ_NODE_SERVER=new)
        install(site, new)
        for host in site.hosts:
            await restart(site, host, SENTINEL)
    assert await count_valkeys(site) == 2 * len(site.hosts)

    await site.switch_off("server", how=signal.SIGTERM)
    await site.run(BACK_UP)
    await site.switch_off(*site.hosts, how=signal.SIGTERM)
    for host in site.hosts:
        await site.run(EMPTY, host)
    install(site, old)
    await site.create()
    await site.run(RESTORE)
    await site.serve()
    assert await count_valkeys(site) == 0
