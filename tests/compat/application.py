"""Runs shop.py as a producer and as a worker, with the library in a folder or a zip."""

import shutil
import sys
from pathlib import Path

from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from tests.node.terms.site import PATIENCE_S

CLI = "import sys; from ddq.cli import main; sys.exit(main())"


class Application:
    def __init__(self, folder, source):
        self.folder, self.source, self.processes = folder, source, []

    async def start(self, **settings):
        async def spawn(name, *command):
            log, env = self.folder / f"{name}.log", {"PYTHONPATH": str(self.source), **settings}
            self.processes.append(await launch(command, log=log, cwd=self.folder, env=env))

        shutil.copy(Path(__file__).with_name("shop.py"), self.folder)
        await spawn("producer", sys.executable, "shop.py")
        await eventually(lambda: self.noted("due"), PATIENCE_S, "the producer does not start")
        await spawn("worker", sys.executable, "-c", CLI, "work", "shop:app")
        await self.until_working()
        assert self.noted("libraries") == {str(self.source / "ddq" / "__init__.py")}

    async def stop(self):
        for process in self.processes:
            await process.kill()

    def noted(self, event):
        file = self.folder / f"{event}.txt"
        return set(file.read_text().split("\n")[:-1]) if file.exists() else set()

    async def until_working(self):
        """Wait until a new task was cancelled, and another new task has run."""
        before = self.noted("due") | self.noted("cancelled")

        def works():
            for process in self.processes:
                assert process.alive, process.last_words()
            return self.noted("cancelled") - before and self.noted("ran") - before

        await eventually(works, PATIENCE_S, "the application makes no progress")

    async def assert_only_due_tasks_ran(self):
        due = self.noted("due")
        await eventually(lambda: due <= self.noted("ran"), PATIENCE_S, "a due task does not run")
        assert not self.noted("ran") & (self.noted("cancelled") | self.noted("kept"))
