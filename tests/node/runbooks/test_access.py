"""The runbooks that change the password and all addresses, and DEPLOY.md's URL for systemd."""

import re
import shutil
import signal

import pytest

from tests.node.runbooks.site import CHECK, SERVE, Site, blocks
from tools.repo import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


async def change_the_password(site: Site) -> None:
    both, remove = blocks("Change the password")
    old, new = site.password, "4567ef"
    await site.until_settled()
    await site.run(both, NEW=new)
    await site.assert_writable()
    site.password = new
    await site.serve()
    await site.run(remove, OLD=old)
    # The Sentinel's file must keep the change.
    restarted = next(host for host in site.hosts if host != site.hosts[0])
    await site.switch_off(restarted)
    await site.boot(restarted)
    await site.run(remove.splitlines()[-1])
    await site.until_settled()
    for host in site.hosts:
        for port in (7000, 26379):
            said = await site.run(f"valkey-cli -h {host} -p {port} auth {old}")
            assert "WRONGPASS" in said
    await site.assert_writable()


async def move(site: Site, folders: dict[str, str | None]) -> None:
    """Start the store on the hosts that are the keys, with the data of the hosts that they name."""
    await site.until_settled()
    await site.switch_off(*site.running)
    site.hosts = list(folders)
    for new, old in folders.items():
        if old not in {new, None}:
            shutil.copytree(site.folder / old / "data", site.folder / new / "data")
    master = next(new for new, old in folders.items() if old)
    for host in site.hosts:
        await site.add(host, master)
    await site.serve()


async def serve_as_under_systemd(site: Site) -> None:
    page = (ROOT / "docs/DEPLOY.md").read_text()
    script = "\n".join(re.findall(r"^# (.*STORE=.*)", page, re.MULTILINE))
    hosts = (f"[{host}]" if ":" in host else host for host in site.hosts)
    script = re.sub(r"10\.0\.0\.\d+", lambda _: next(hosts), script)
    await site.run(script.replace("PASSWORD", site.password).replace("/etc/ddq/", ""))
    await site.run('env "$(cat scheduler.env)" ddq store check')
    await site.serve(f'env "$(cat server.env)" {SERVE}')


async def test_change_the_password_and_move_to_new_addresses(site: Site) -> None:
    old, new = site.hosts, site.spare
    await site.create()
    await site.run(CHECK)
    await site.until_settled()
    await serve_as_under_systemd(site)

    await change_the_password(site)
    # The new Sentinels monitor a former replica, which misses the last task.
    await site.switch_off(old[2])
    await site.assert_writable()
    await move(site, dict(zip(new[:3], reversed(old), strict=True)))
    await site.run(CHECK)
    await move(site, {new[3]: None, new[1]: new[1], new[4]: None})


async def test_move_a_single_server_with_only_a_snapshot_to_ddq_node(site: Site) -> None:
    (check,) = blocks("Move a store to `ddq node`")
    old = site.hosts[1]
    (site.folder / old / "data").mkdir(parents=True)
    flags = '--bind "$HOST" --port 7000 --requirepass "$PASSWORD" --dir "$DIR/data" --save ""'
    await site.start(f"valkey-server {flags} --appendonly yes --appendfsync always", old)
    await site.run('until valkey-cli -e -h "$HOST" -p 7000 ping; do sleep 1; done', old)
    await site.serve(f'env -u DDQ_DATA_NODES DDQ_STORE="redis://:$PASSWORD@{old}:7000" {SERVE}')
    await site.switch_off("server", how=signal.SIGTERM)
    await site.run('valkey-cli -e -h "$HOST" -p 7000 save', old)
    await site.switch_off(old, how=signal.SIGTERM)
    shutil.rmtree(site.folder / old / "data/appendonlydir")

    for host in site.hosts:
        await site.add(host, old)
    await site.run(check)
    await site.serve()
