"""A deployment whose processes change their release under a running application."""

import signal

import pytest

from chaos.clusters.process.launch import launch
from tests.compat.application import Application, old_ddq
from tests.node.terms.site import DDQ, PATIENCE_S, Site
from tests.topology.test_real_tls import free_port


@pytest.fixture
def format_4(monkeypatch):
    """A site's own writer creates the first topic, which would give the store the newest format."""
    monkeypatch.setattr("ddq.store.registry.topics.FORMAT", 4)


class Deployment(Site):
    """Data nodes, "serve" and "scheduler" run the old release unless they are in ``upgraded``."""

    def __init__(self, folder, source):
        super().__init__(folder, appendfsync="everysec")
        self.source, self.upgraded, self.processes = source, set(), {}
        self.api_address = f"127.0.0.1:{free_port()}"
        self.application = Application(folder, source)

    def program(self, part):
        return [DDQ] if part in self.upgraded else old_ddq(self.source)

    def entrypoint(self, node):
        return [*self.program(node), *super().entrypoint(node)[1:]]

    async def start_service(self, name):
        flags = ["--store", self.store_url, "--data-nodes", self.data_nodes]
        flags += ["--listen", self.api_address] if name == "serve" else []
        command = [*self.program(name), name, *flags, "--metrics-listen", "127.0.0.1:0"]
        log = self.folder / f"{name}.log"
        self.processes[name] = await launch(command, log=log, cwd=self.folder)

    async def start_application(self):
        await self.start_service("serve")
        await self.start_service("scheduler")
        await self.application.start(DDQ_ADDRESS=self.api_address)

    async def stop(self):
        await self.application.stop()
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
            await self.application.until_working()
            for process in self.processes.values():
                assert process.alive, process.last_words()

    async def assert_application_lost_nothing(self):
        kept = self.application.noted("kept")
        await self.application.assert_only_due_tasks_ran()
        await self.until_settled()
        for node in self.data:
            assert not kept - set(await self.read(node, "HKEYS", "ddq:payloads:{shop}"))
