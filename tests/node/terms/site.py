"""A real store as ddq ships it, with a writer that remembers each confirmed task."""

import asyncio
import contextlib
import itertools
import sys
from pathlib import Path

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from chaos.clusters.process.launch import launch
from chaos.clusters.resp import ReplyError, as_info, as_pairs
from chaos.eventually import NotYetError, eventually
from chaos.runner.sentinel_rest import until_elections_end
from ddq.config import Settings
from ddq.errors import DdqError
from ddq.store.runtime.lifecycle import store_call
from ddq.store.runtime.open import open_store
from ddq.store.topology import open_topology, parse_store_url
from ddq.task import NO_OVERRIDES, NewTask, Schedule

DDQ = str(Path(sys.executable).parent / "ddq")
PATIENCE_S = 90
RESETS_MAX_COUNT = 3


class Site(SentinelCluster):
    failover_wait_s = PATIENCE_S

    def __init__(self, folder, **options):
        usual = {"down_after_ms": 2_000, "failover_timeout_ms": 4_000}
        super().__init__(
            folder=folder, as_shipped=True, sentinel_periods_ms=FAST_PERIODS_MS, **usual | options
        )
        self.confirmed, self.error, self.ids = set(), "", itertools.count()
        settings = Settings(data_nodes=self.data_nodes)
        self.store = open_store(open_topology(parse_store_url(self.store_url)), settings)

    async def send(self, node, *words, timeout_s=PATIENCE_S):
        """Send one command once."""
        return await super().command(node, *words, timeout_s=timeout_s)

    async def command(self, node, *words, timeout_s=PATIENCE_S / 3):
        """Send one command, and retry if a Sentinel or a guard closes the connection."""
        for _ in range(RESETS_MAX_COUNT if node in self.data else 0):
            with contextlib.suppress(ConnectionResetError, BrokenPipeError):
                return await self.send(node, *words, timeout_s=timeout_s)
        return await self.send(node, *words, timeout_s=timeout_s)

    async def read(self, node, *words):
        """Read a node's data, and wait while the node loads that data."""

        async def attempt():
            return [await self.command(node, *words)]

        problem = f"{node.name} cannot be read"
        return (await eventually(attempt, PATIENCE_S, problem, ignoring=(OSError, ReplyError)))[0]

    async def write(self):
        """Enqueue one task, and return whether it was confirmed."""
        task = NewTask(
            f"t{next(self.ids)}", b"x", {}, Schedule(86_400_000), NO_OVERRIDES, bytes(16)
        )
        try:
            (outcome,) = await self.store.jobs.enqueue("orders", [task], store_call(self.store))
        except DdqError as error:
            self.error = str(error)
            return False
        if outcome.error:
            self.error = str(outcome.error)
            return False
        self.confirmed.add(task.id)
        return True

    async def until_written(self, count=1):
        for _ in range(count):
            await eventually(self.write, PATIENCE_S, "no write is confirmed", poll_s=0.05)

    async def until_rejected(self, words):
        async def is_rejected():
            assert not await self.write()
            return words in self.error

        await eventually(is_rejected, PATIENCE_S, f"no error has {words!r}", poll_s=0.2)

    @contextlib.contextmanager
    def writing(self):
        async def write():
            while True:
                await self.write()
                await asyncio.sleep(0.01)

        task = asyncio.create_task(write())
        try:
            yield
        finally:
            task.cancel()

    async def stamp(self, node):
        return as_pairs(await self.read(node, "HGETALL", "ddq:term"))

    async def until_settled(self):
        """Wait until all nodes are in sync, and no Sentinel or guard has a change left to make."""

        async def is_settled():
            await self.wait_until_in_sync(PATIENCE_S)
            await until_elections_end(self)
            master = await self.wait_for_master(timeout_s=PATIENCE_S)
            for node in self.data:
                stamp = await self.stamp(node)
                run_id = as_info(await self.command(node, "INFO", "server"))["run_id"]
                field = "leader" if node == master else "members"
                if run_id not in stamp.get(field, ""):
                    raise NotYetError(f"{node.name} is not in the field {field} of {stamp}")
            return await self.in_sync(master, [node for node in self.data if node != master])

        await self.until(is_settled, PATIENCE_S, "the store does not settle", 0.1)

    async def until_saved(self):
        """Wait for the rewrite after a full synchronization, before which a kill loses the copy."""

        async def is_saved():
            infos = [as_info(await self.command(n, "INFO", "persistence")) for n in self.data]
            names = ("aof_rewrite_in_progress", "aof_rewrite_scheduled")
            return all(info[name] == "0" for info in infos for name in names)

        await self.until(is_saved, PATIENCE_S, "a rewrite does not end", 0.1)

    async def assert_whole(self):
        """Wait until all nodes are in sync, and find each confirmed task on each node."""
        await self.until_written()
        confirmed, stored = set(self.confirmed), []

        async def read():
            await self.until_settled()
            stored[:] = [await self.command(n, "HKEYS", "ddq:payloads:{orders}") for n in self.data]
            return True

        await self.until(read, PATIENCE_S, "the nodes cannot be read")
        assert [confirmed - set(ids) for ids in stored] == [set()] * len(self.data)

    async def roles(self):
        """Return the master, followed by the replicas, once any of them may be killed."""
        await self.until_settled()
        await self.until_saved()
        master = await self.wait_for_master(timeout_s=PATIENCE_S)
        return [master, *(node for node in self.data if node != master)]

    async def ddq(self, *words):
        """Return the exit status and the output of an operator's command."""
        log = self.folder / "command.log"
        log.unlink(missing_ok=True)
        env = {
            "DDQ_NODE_SENTINELS": ",".join(each.address for each in self.sentinels),
            "DDQ_NODE_PEERS": self.data_nodes,
            "DDQ_DATA_NODES": self.data_nodes,
            "DDQ_STORE": self.store_url,
        }
        child = await launch([DDQ, *words], log=log, cwd=self.folder, env=env)
        return await child.wait(), " ".join(log.read_text().split())

    def helpers(self, node):
        """Return the process ids of the node's keeper and guard."""

        def children(pid):
            for path in Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError):
                    if f"\nPPid:\t{pid}\n" in (path / "status").read_text():
                        yield int(path.name)

        pairs = [(pid, *children(pid)) for pid in children(self.child(node).pid)]
        return max(pairs, key=len, default=())


@contextlib.asynccontextmanager
async def running(folder, *, kind=Site, **options):
    site = kind(folder, **options)

    async def have_stamps():
        return all([(await site.stamp(node)).get("members") for node in site.data])

    await site.start()
    watch = asyncio.create_task(site.store.pool.topology.run())
    try:
        await site.until(have_stamps, PATIENCE_S, "the store has no terms", 0.1)
        await site.until_written(3)
        await site.until_settled()
        await site.until_saved()
        yield site
        assert not any("Traceback" in site.log(node).read_text() for node in site.data)
    finally:
        watch.cancel()
        await asyncio.gather(watch, return_exceptions=True)
        await site.store.close()
        await site.stop()
