"""The commands of docs/RUNBOOKS.md, run by a shell as they are written, on one store."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
import socket
import sys
import textwrap
from datetime import timedelta
from pathlib import Path

import pytest

from chaos.clusters.process.launch import Child, launch
from chaos.clusters.process.loopback import LoopbackNet
from chaos.eventually import NotYetError, eventually
from ddq.client import Client
from ddq.errors import DdqError
from ddq.store.runtime.binary import wheel_server
from tools.repo import ROOT

PATIENCE_S = 180


def blocks(heading: str) -> list[str]:
    page = (ROOT / "docs/RUNBOOKS.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [textwrap.dedent(each) for each in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


class Site:
    """Hosts on loopback addresses, and a server that has acknowledged ``tasks_count`` tasks."""

    def __init__(self, folder: Path, hosts: list[str]) -> None:
        self.folder, self.hosts = folder, hosts
        self.running: dict[str, list[Child]] = {}
        self.tasks_count = 0
        self.password = "0123abcd"
        cli = shutil.which("valkey-cli") or shutil.which("redis-cli")
        assert cli, "the runbooks need valkey-cli or redis-cli; install redis-tools"
        (folder / "bin").mkdir()
        (folder / "bin/valkey-cli").symlink_to(cli)
        (folder / "bin/valkey-server").symlink_to(wheel_server())
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"

    async def shell(self, script: str, host: str, log: str, **variables: str) -> Child:
        example, derived = blocks("Before you begin")
        site = {
            "HOSTS": " ".join(self.hosts),
            "HOST": host,
            "DIR": str(self.folder / host),
            "PASSWORD": self.password,
        }
        assert re.findall(r"(\w+)=", example) == list(site)
        path = [str(self.folder / "bin"), str(Path(sys.executable).parent), os.environ["PATH"]]
        return await launch(
            ["/bin/sh", "-euc", derived + script],
            log=self.folder / f"{log}.log",
            cwd=self.folder,
            env={**site, **variables, "PATH": os.pathsep.join(path), "DDQ_LISTEN": self.address},
        )

    async def run(self, script: str, host: str = "operator", **variables: str) -> str:
        (self.folder / "step.log").unlink(missing_ok=True)
        child = await self.shell(script, host, "step", **variables)
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(child.wait(), PATIENCE_S)
        finally:
            await child.kill()
        assert await child.wait() == 0, script + child.log.read_text()
        return child.log.read_text()

    async def start(self, command: str, host: str, **variables: str) -> None:
        child = await self.shell(f"exec {command}", host, host, **variables)
        self.running.setdefault(host, []).append(child)

    async def boot(self, host: str, **variables: str) -> None:
        for command in blocks("Add a host")[1:]:
            await self.start(command, host, **variables)

    async def add(self, host: str, master: str, **variables: str) -> None:
        await self.run(blocks("Add a host")[0], host, MASTER=master)
        await self.boot(host, **variables)

    async def switch_off(self, *hosts: str) -> None:
        children = [child for host in hosts for child in self.running.pop(host, [])]
        for child in children:
            child.signal(signal.SIGKILL)
        for child in children:
            await child.wait()

    async def write_through(self) -> None:
        """Make SIGKILL of all hosts lose nothing: everysec postpones writes during a slow sync."""
        await self.until_settled()
        for host in self.running.keys() & self.hosts:
            login = f"-h {host} -p 7000 -a {self.password}"
            assert "OK" in await self.run(f"valkey-cli {login} config set appendfsync no")

    async def master(self) -> str:
        """Wait until the running Sentinels agree on a running master, and return its host.

        After a split vote, the guards restore the writes while the Sentinels name a lost host.
        """

        async def agreed() -> str | None:
            hosts, named = self.running.keys() & self.hosts, set()
            for host in hosts:
                said = await self.run(f"sentinel {host} sentinel master mymaster || :")
                view = dict(re.findall(r"(.*)\n(.*)\n", said))
                named.add(view["ip"] if view.get("flags") == "master" else None)
            return named.pop() if len(named) == 1 and named <= hosts else None

        return await eventually(agreed, PATIENCE_S, "the Sentinels do not agree", poll_s=0.5)

    async def until_settled(self) -> None:
        """Wait for the last term change, which would close the connection of valkey-cli."""

        async def is_settled() -> bool:
            states = dict.fromkeys(self.running.keys() & self.hosts, "replica")
            states[await self.master()] = "leader"
            said = await self.run("ddq terms status || :")
            if dict(re.findall(r"(\S+):7000 +(leader|replica) +\d", said)) != states:
                raise NotYetError(said)
            return True

        await eventually(is_settled, PATIENCE_S, "the term is not complete", poll_s=1)

    async def serve(self, command: str) -> None:
        await self.switch_off("server")
        await self.start(command, "server")
        await self.assert_writable()

    async def assert_writable(self) -> None:
        """Enqueue one more task at QUORUM, and find all earlier ones."""
        self.tasks_count += 1

        async def enqueued() -> bool:
            async with Client(self.address) as client:
                await client.enqueue("orders", task_id=str(self.tasks_count), delay=timedelta(1))
                assert (await client.stats("orders")).counts.scheduled == self.tasks_count
            return True

        await eventually(enqueued, PATIENCE_S, "no write", ignoring=(DdqError,), poll_s=1)


async def replace_the_masters_host(site: Site, new: str) -> None:
    serve, forget, check = blocks("Replace a host")
    await site.until_settled()
    old = await site.master()
    await site.switch_off(old)
    await site.assert_writable()
    site.hosts = [*(host for host in site.hosts if host != old), new]
    await site.serve(serve)
    await site.add(new, await site.master())
    await site.run(forget)
    assert old not in await site.run(check)
    await site.assert_writable()


async def grow(site: Site, new_hosts: list[str]) -> None:
    serve, raise_quorum, raise_replicas, check = blocks("Grow from three to five nodes")
    old_hosts, site.hosts = site.hosts, [*site.hosts, *new_hosts]
    await site.serve(serve)
    await site.run(raise_quorum, OLD_HOSTS=" ".join(old_hosts))
    for host in new_hosts:
        await site.add(host, await site.master())
        await site.assert_writable()
    await site.until_settled()
    for host in old_hosts:
        await site.run(raise_replicas, host)
    await site.run(check)
    await site.serve(serve.replace(" --no-store-checks", ""))


async def cold_start_without_the_master(site: Site) -> None:
    status, elect, check = blocks("Cold start")
    late = await site.master()
    await site.write_through()
    await site.switch_off(*site.hosts)
    for host in site.hosts:
        if host != late:
            await site.boot(host)

    async def advised() -> str | None:
        said = await site.run(f"{status.strip()} || true")
        found = re.search(rf"Start {late}:7000\. .*`ddq cold-start elect (\S+)`", said)
        return found[1] if found else None

    await site.run(elect, NEWEST=await eventually(advised, PATIENCE_S, "no advice", poll_s=1))
    await site.assert_writable()
    await site.boot(late)
    await site.run(check)


async def change_the_password(site: Site, serve: str) -> None:
    both, remove = blocks("Change the password")
    old, new = site.password, "4567ef"
    await site.until_settled()
    await site.run(both, NEW=new)
    await site.assert_writable()
    site.password = new
    await site.serve(serve)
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


async def move(site: Site, folders: dict[str, str | None], serve: str) -> None:
    """Start the store on the hosts that are the keys, with the data of the hosts that they name."""
    await site.write_through()
    await site.switch_off(*site.running)
    site.hosts = list(folders)
    for new, old in folders.items():
        if old not in {new, None}:
            shutil.copytree(site.folder / old / "data", site.folder / new / "data")
    master = next(new for new, old in folders.items() if old)
    for host in site.hosts:
        await site.add(host, master)
    await site.serve(serve)


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_change_the_password_and_move_to_new_addresses(tmp_path: Path) -> None:
    net = LoopbackNet.take(tmp_path)
    hosts = [net.ip(n) for n in range(11, 19)]
    site = Site(tmp_path, hosts[:3])
    try:
        await site.add(hosts[0], hosts[0], DDQ_NODE_BOOTSTRAP="true")
        for host in hosts[1:3]:
            await site.add(host, hosts[0])
        serve, _, check = blocks("Replace a host")
        await site.run(check)
        await site.serve(serve)

        await change_the_password(site, serve)
        # The new Sentinels monitor a former replica, which misses the last task.
        await site.switch_off(hosts[2])
        await site.assert_writable()
        await move(site, dict(zip(hosts[3:6], reversed(hosts[:3]), strict=True)), serve)
        await site.run(check)
        await move(site, {hosts[6]: None, hosts[4]: hosts[4], hosts[7]: None}, serve)
    finally:
        await site.switch_off(*site.running)
        net.release()


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_replace_a_host_grow_to_five_and_start_cold(tmp_path: Path) -> None:
    net = LoopbackNet.take(tmp_path)
    hosts = [net.ip(n) for n in range(11, 17)]
    site = Site(tmp_path, hosts[:3])
    try:
        await site.add(hosts[0], hosts[0], DDQ_NODE_BOOTSTRAP="true")
        for host in hosts[1:3]:
            await site.add(host, hosts[0])
        serve, _, check = blocks("Replace a host")
        await site.run(check)
        await site.serve(serve)

        await replace_the_masters_host(site, hosts[3])
        await grow(site, hosts[4:])
        await cold_start_without_the_master(site)
    finally:
        await site.switch_off(*site.running)
        net.release()
