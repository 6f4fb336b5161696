"""A deployment of 0.6.0 whose processes change their release under a running application."""

import shutil
import signal
import sys
from pathlib import Path

from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from tests.compat.version import CLI
from tests.node.terms.site import DDQ, PATIENCE_S, Site
from tests.topology.test_real_tls import free_port


def old_ddq(source):
    return [sys.executable, "-c", f"import sys; sys.path.insert(0, {str(source)!r}); {CLI}"]


class Deployment(Site):
    """Data nodes, "serve" and "scheduler" run the old release unless they are in ``upgraded``."""

    def __init__(self, folder, source):
        super().__init__(folder, appendfsync="everysec")
        self.source, self.upgraded, self.processes = source, set(), {}
        self.api_address = f"127.0.0.1:{free_port()}"

    def program(self, part):
        return [DDQ] if part in self.upgraded else old_ddq(self.source)

    def entrypoint(self, node):
        return [*self.program(node), *super().entrypoint(node)[1:]]

    async def spawn(self, name, *command, **env):
        log = self.folder / f"{name}.log"
        self.processes[name] = await launch(command, log=log, cwd=self.folder, env=env)

    async def start_service(self, name):
        flags = ["--store", self.store_url, "--data-nodes", self.data_nodes]
        flags += ["--listen", self.api_address] if name == "serve" else []
        await self.spawn(name, *self.program(name), name, *flags, "--metrics-listen", "127.0.0.1:0")

    async def start_application(self):
        await self.start_service("serve")
        await self.start_service("scheduler")
        shutil.copy(Path(__file__).with_name("shop.py"), self.folder)
        env = {"PYTHONPATH": str(self.source), "DDQ_ADDRESS": self.api_address}
        await self.spawn("producer", sys.executable, "shop.py", **env)
        await eventually(lambda: self.noted("due"), PATIENCE_S, "the producer does not start")
        await self.spawn("worker", *old_ddq(self.source), "work", "shop:app", **env)
        await self.until_application_works()
        assert self.noted("versions") == {"0.6.0"}

    async def stop(self):
        for process in self.processes.values():
            await process.kill()
        await super().stop()

    async def switch_release(self, part):
        self.upgraded ^= {part}
        if part in self.data:
            await self.terminate(part)
            await self.restart(part)
        else:
            self.processes[part].signal(signal.SIGTERM)
            await self.processes[part].wait()
            await self.start_service(part)

    async def follow(self, commands, *, is_upgrade):
        """Carry out an operator's commands. The command of a process stands for its restart."""
        for command in commands:
            master, *replicas = await self.roles()
            match command.split():
                case ["ddq", ("serve" | "scheduler" | "node") as name]:
                    for part in replicas if name == "node" else [name]:
                        if (part in self.upgraded) != is_upgrade:
                            await self.switch_release(part)
                            await self.until_settled()
                case ["ddq", *words]:
                    status, said = await self.ddq(*words)
                    assert status == 0, said
                case words:
                    await self.until_sentinels_agree(PATIENCE_S)
                    assert await self.command(self.sentinels[0], *words) == "OK"
                    await self.wait_for_master(master, PATIENCE_S)
            await self.assert_whole()
            await self.until_application_works()

    def noted(self, event):
        file = self.folder / f"{event}.txt"
        return set(file.read_text().split("\n")[:-1]) if file.exists() else set()

    async def until_application_works(self):
        """Wait until a new task was cancelled, and another new task has run."""
        before = self.noted("due") | self.noted("cancelled")

        def works():
            for process in self.processes.values():
                assert process.alive, process.last_words()
            return self.noted("cancelled") - before and self.noted("ran") - before

        await eventually(works, PATIENCE_S, "the application makes no progress")

    async def assert_application_lost_nothing(self):
        due, kept = self.noted("due"), self.noted("kept")
        await eventually(lambda: due <= self.noted("ran"), PATIENCE_S, "a due task does not run")
        assert not self.noted("ran") & (self.noted("cancelled") | kept)
        await self.until_settled()
        for node in self.data:
            assert not kept - set(await self.read(node, "HKEYS", "ddq:payloads:{shop}"))
