"""ddq: `ddq serve` with a scheduler, in front of the same store as the peers; and its variants."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from chaos.clusters.process import SentinelCluster
from ddq.client import Client, TopicSettings
from tests.bench import processes
from tests.bench.peers.ddq import TOPIC, topic_names
from tests.bench.systems import HANDLERS, Driver, MissingError, Running
from tests.bench.systems.tools import go_program, python_driver
from tools.repo import ROOT

_WITH_CHECKOUT = (
    "import ddq, runpy, sys; sys.path.insert(0, {!r}); runpy.run_module({!r}, run_name='__main__')"
)
"""Imports the checkout's ddq first, then runs a driver of this repository with it."""


@dataclass(frozen=True)
class Backend:
    """The store of a ddq.

    Attributes:
        url: for ``--store``.
        flags: of ``ddq serve``, that go with it.
        pids: its processes, by layer.
        memory: reads the bytes that its master occupies.
    """

    url: str
    pids: dict[str, int]
    memory: Callable[[], Awaitable[int]]
    flags: Sequence[str] = ()


@dataclass
class Ddq:
    """ddq, driven by its own client and worker.

    Attributes:
        shards: of each topic.
        topics: how many topics a drain uses.
        flags: further flags of ``ddq serve``.
        prefetch: of its worker.
        checkout: a built checkout of another version, whose server and client are measured.
    """

    name: str = "ddq"
    bulk: int = 100
    works: bool = True
    enqueues: bool = True
    concurrency: int = HANDLERS
    lead_s: float = 2.0
    tasks_max: int = 1_000_000
    shards: int = 1
    topics: int = 1
    flags: Sequence[str] = field(default_factory=tuple)
    driver: str = "ddq"
    prefetch: int = 0
    checkout: Path | None = None

    def prepare(self) -> Driver:
        if self.checkout is None:
            options = {"prefetch": self.prefetch, "topics": self.topics}
            return replace(python_driver(self.driver), options=options)
        if not (self.checkout / "ddq").is_dir():
            raise MissingError(f"{self.checkout} is not a checkout of ddq", "check the path")
        # The checkout's own driver would ignore the fields of a job that it does not know.
        program = _WITH_CHECKOUT.format(str(ROOT), f"tests.bench.peers.{self.driver}")
        # -P: without it, the working folder's ddq would come first.
        return Driver([sys.executable, "-P", "-c", program], self._env)

    def topic_names(self) -> list[str]:
        return topic_names(self.topics)

    @property
    def _env(self) -> dict[str, str]:
        return {} if self.checkout is None else {"PYTHONPATH": str(self.checkout.absolute())}

    @asynccontextmanager
    async def start(self, folder: Path) -> AsyncIterator[Running]:
        async with (
            self._backend(folder) as backend,
            self._serving(folder, backend) as (address, server),
            Client(address) as client,
        ):
            names = self.topic_names()
            for name in names:
                await client.create_topic(name, shards=self.shards)
            pids = {**backend.pids, "server": server}
            yield Running(
                address,
                pids,
                backend.memory,
                partial(_left, client, names),
                partial(_bound, client),
            )

    @asynccontextmanager
    async def _backend(self, folder: Path) -> AsyncIterator[Backend]:
        async with processes.store(folder) as (port, pid):
            memory = partial(processes.used_memory_bytes, port)
            yield Backend(f"redis://127.0.0.1:{port}/0", {"store": pid}, memory)

    @asynccontextmanager
    async def _serving(self, folder: Path, backend: Backend) -> AsyncIterator[tuple[str, int]]:
        port = processes.free_port()
        address = f"127.0.0.1:{port}"
        command = [
            str(Path(sys.executable).with_name("ddq")), "serve", "--scheduler",
            "--store", backend.url, "--listen", address, "--log-level", "error",
            *backend.flags, *self.flags,
        ]  # fmt: skip
        log = folder / f"ddq-{port}.log"
        # Of several processes the first one listens before the others.
        says = f" on {address}"
        async with processes.running(command, log, port=port, env=self._env, says=says) as pid:
            yield address, pid


@dataclass
class ThreeNodes(Ddq):
    """ddq on a master with two replicas that three Sentinels watch, with terms.

    Attributes:
        durability: what a reply waits for: fast, quorum or all.
    """

    durability: str = "fast"

    @asynccontextmanager
    async def _backend(self, folder: Path) -> AsyncIterator[Backend]:
        cluster = SentinelCluster(folder=folder / "nodes", as_shipped=True, terms=True)
        await cluster.start()
        try:
            master = cluster.data[0]
            pids = {
                "store" if node is master else f"replica_{node.name}": cluster._children[node].pid
                for node in cluster.data
            }
            memory = partial(processes.used_memory_bytes, master.port, master.ip)
            flags = ("--data-nodes", cluster.data_nodes, "--durability", self.durability)
            yield Backend(cluster.store_url, pids, memory, flags)
        finally:
            await cluster.stop()


@dataclass
class PlainFunction(Ddq):
    """ddq as in the README's example: a plain ``def`` under ``@app.task``.

    Attributes:
        keyed: whether each task has a key, a deadline and a retry policy.
    """

    driver: str = "ddq_app"
    keyed: bool = False

    def prepare(self) -> Driver:
        return replace(super().prepare(), options={"plain_def": True, "keyed": self.keyed})


@dataclass
class Unary(Ddq):
    """ddq, called from Go by one unary call per task."""

    name: str = "ddq-unary-go"
    bulk: int = 0
    works: bool = False

    def prepare(self) -> Driver:
        return Driver([str(go_program("unary"))])


@dataclass
class LibraryWorker(Ddq):
    """ddq with the worker of its Go or TypeScript library; the Python client enqueues the tasks.

    Attributes:
        build: takes the system's name and a checkout, and returns the worker's command.
        library: the checkout that supplies the library. The server is always this checkout's.
    """

    enqueues: bool = False
    build: Callable[[str, Path], Sequence[str]] = field(kw_only=True)
    library: Path = ROOT

    def prepare(self) -> Driver:
        return replace(super().prepare(), worker=self.build(self.name, self.library))


async def _bound(client: Client, max_tasks: int) -> None:
    await client.update_topic(TOPIC, TopicSettings(max_tasks=max_tasks))


async def _left(client: Client, topics: Sequence[str]) -> int:
    counts = [(await client.stats(topic)).counts for topic in topics]
    return sum(each.scheduled + each.ready + each.leased + each.dead for each in counts)
