"""The runbook for hosts that return from disk images."""

import asyncio
import re
import shutil
import signal

import pytest

from chaos.eventually import eventually
from tests.node.runbooks.site import CHECK, PATIENCE_S, Site, blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def take_image(site: Site, host: str) -> None:
    for child in site.running[host]:
        child.signal(signal.SIGSTOP)
    sockets = shutil.ignore_patterns("*.sock", "temp-*")
    shutil.copytree(site.folder / host, site.folder / "images" / host, ignore=sockets)
    for child in site.running[host]:
        child.signal(signal.SIGCONT)


def restore_image(site: Site, host: str) -> None:
    shutil.rmtree(site.folder / host)
    shutil.copytree(site.folder / "images" / host, site.folder / host)


async def restore_beside_a_deposed_leader(site: Site) -> None:
    """Restore a host while its only peer is a leader that has not heard of the next term."""
    (check,) = blocks("Restore a host from a disk image")
    deposed = await site.master()
    sentinel, _ = site.running[deposed]
    # Without its listener and links, the node receives no command of the next term.
    cli = f"valkey-cli -e -h {deposed}"
    await sentinel.kill()
    await site.run(f"{cli} -p 7000 config set port 7001")
    await site.run(f"for t in normal pubsub replica; do {cli} -p 7001 client kill type $t; done")
    site.running["cut off"] = site.running.pop(deposed)
    await site.until_settled()
    await site.assert_writable()
    await site.until_settled()
    leader = await site.master()
    (restored,) = set(site.hosts) - {deposed, leader}
    await site.switch_off("server", leader, restored)
    await site.run(f"{cli} -p 7001 config set port 7000")
    site.running[deposed] = site.running.pop("cut off")
    await site.start(blocks("Add a host")[1], deposed)

    restore_image(site, restored)
    await site.boot(restored)

    async def has_started() -> bool:
        return "PONG" in await site.run(f"valkey-cli -h {restored} -p 7000 ping || :")

    await eventually(has_started, PATIENCE_S, "the restored node does not start", poll_s=0.5)
    # A guard would attach the node within this time.
    await asyncio.sleep(3)
    said = await site.run("ddq terms status || :")
    assert re.search(rf"{deposed}:7000 +leader", said), said
    assert re.search(rf"{restored}:7000 +waiting +\d", said), said
    await site.boot(leader)
    await site.run(check)
    await site.serve()


async def test_restore_one_host_and_then_all(site: Site) -> None:
    await site.open()
    await site.until_settled()
    master = await site.master()
    # The last image must have the last task, which a replica may lack.
    for host in sorted(site.hosts, key=lambda host: host == master):
        await site.assert_writable()
        take_image(site, host)
    imaged_count = site.tasks_count
    await restore_beside_a_deposed_leader(site)

    await site.switch_off(*site.running)
    for host in site.hosts:
        restore_image(site, host)
        await site.boot(host)
    await site.run(CHECK)
    site.tasks_count = imaged_count
    await site.serve()
