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
from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from pathlib import Path

from chaos.clusters.process.launch import Child, launch
from chaos.eventually import NotYetError, eventually
from ddq.client import Client
from ddq.errors import DdqError
from ddq.store.runtime.binary import wheel_server
from tools.repo import ROOT

PATIENCE_S = 180
HOSTS_VARIABLE = "RUNBOOK_HOSTS"
"""Lists local addresses for the hosts, instead of IPv4 loopback addresses."""


def blocks(heading: str) -> list[str]:
    page = (ROOT / "docs/RUNBOOKS.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [textwrap.dedent(each) for each in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


SERVE, _, CHECK = blocks("Replace a host")


class Site:
    """Hosts on loopback addresses, and a server that has acknowledged ``tasks_count`` tasks."""

    def __init__(self, folder: Path, hosts: list[str]) -> None:
        self.folder, self.hosts, self.spare = folder, hosts[:3], hosts[3:]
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
            # The store reports IPv6 addresses in lower case.
            "HOSTS": " ".join(self.hosts).upper(),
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

    async def switch_off(self, *hosts: str, how: signal.Signals = signal.SIGKILL) -> None:
        children = [child for host in hosts for child in self.running.pop(host, [])]
        for child in children:
            child.signal(how)
        for child in children:
            await child.wait()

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

    async def until_settled(self, also: Sequence[str] = ()) -> None:
        """Wait for the last term change, which would close the connection of valkey-cli."""

        async def is_settled() -> bool:
            states = dict.fromkeys(self.running.keys() & {*self.hosts, *also}, "replica")
            states[await self.master()] = "leader"
            said = await self.run("ddq terms status || :")
            if dict(re.findall(r"(\S+):7000 +(leader|replica) +\d", said)) != states:
                raise NotYetError(said)
            return True

        await eventually(is_settled, PATIENCE_S, "the term is not complete", poll_s=1)

    async def serve(self, command: str = SERVE) -> None:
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

    @contextlib.asynccontextmanager
    async def traffic(self) -> AsyncIterator[None]:
        done = asyncio.Event()

        async def write() -> None:
            while not done.is_set():
                await self.assert_writable()
                await asyncio.sleep(0.05)

        async with asyncio.TaskGroup() as group:
            group.create_task(write())
            yield
            done.set()

    async def create(self) -> None:
        """Start a new store on all hosts."""
        first, *others = self.hosts
        await self.add(first, first, DDQ_NODE_BOOTSTRAP="true")
        for host in others:
            await self.add(host, first)

    async def open(self) -> None:
        """Start a new store and its server."""
        await self.create()
        await self.run(CHECK)
        await self.serve()

    async def newest(self, status: str) -> str:
        """Wait until all running nodes are waiting, and return the node that the advice names."""

        async def advised() -> str:
            said = await self.run(f"{status.strip()} || true")
            waiting = set(re.findall(r"([\w.:]+)]?:7000 +waiting", said))
            found = re.search(r"`ddq cold-start elect (\S+)`", said.splitlines()[-1])
            if not found or waiting != self.running.keys() & self.hosts:
                raise NotYetError(said)
            for host in set(self.hosts) - waiting:
                assert f"Start {host}:7000. " in said
            return found[1]

        return await eventually(advised, PATIENCE_S, "no advice", poll_s=1)
