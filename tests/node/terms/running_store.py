"""A simulated store with a writer, for tests that set its faults by hand. A host is a letter."""

import asyncio
from contextlib import contextmanager, nullcontext, suppress
from unittest import mock

from chaos.simulation.machine.disk import Disk
from chaos.simulation.setup import Setup
from chaos.simulation.store.engine import Entry
from chaos.simulation.store.valkey import Folder
from chaos.simulation.world import World, simulated
from ddq.errors import DdqError
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.runner import Call
from ddq.task import Durability
from tests.support.store import WRITE

TICK_S = 0.125
SICK_DISKS = {
    "full": {"is_full": True},
    "no inodes": {"has_inodes": False},
    "slow": {"sync_s": 1.5},
    "very slow": {"sync_s": 4.0},
    "blocking": {"sync_s": 1.75},
}


@contextmanager
def running_store(engine, order, copy_s=0.5, *, checks_disks=True, deadline_s=5):
    """Yield a store that A leads, and check afterwards that it has kept the confirmed writes.

    Args:
        order: the hosts by their run ids, which break a Sentinel's tie between replicas.
        checks_disks: whether guards report their own disks; if not, only its peers and
            INFO can show that a node is sick.
        deadline_s: the time that each write may take.
    """
    run_id = World.run_id

    def ordered_id(world, name):
        ranks = [order.index(h) for h, ip in zip("ABCDE", world.ips, strict=False) if ip in name]
        return f"{3 * ranks[0]:x}{run_id(world, name)[1:]}"

    async def no_check(_):
        pass

    with (
        mock.patch.object(World, "run_id", ordered_id),
        nullcontext()
        if checks_disks
        else mock.patch("ddq.node.guard.self_check.SelfCheck.run", no_check),
    ):
        setup = Setup(len(order), copy_s=copy_s, shares_disk=False)
        with simulated(engine, setup, seed=0) as world:
            store = RunningStore(world, deadline_s)
            yield store
            store.check()


class RunningStore:
    """Measures how long writes through the real barrier pause.

    Attributes:
        pause_s: the time since the last confirmed write.
    """

    def __init__(self, world, deadline_s):
        self.world, self.hosts = world, dict(zip("ABCDE", world.hosts, strict=False))
        self._confirmed, self._confirmed_s = [], 0.0
        self._deadline_s = deadline_s
        self.add_writer("api")
        assert self.resumes(5)
        self.run_for(2)

    def add_writer(self, name):
        self.world.start(name, lambda: self._write(name))

    async def _write(self, name):
        store, loop = self.world.open_store(), self.world.loop
        loop.current.start(store.pool.topology.run())
        script, barrier = WRITE, DurabilityLevel(Durability.QUORUM)
        while True:
            with suppress(DdqError):
                key, end_s = f"{name} {loop.now_s}", loop.now_s + self._deadline_s
                await store.scripts.route(script, [key], [], Call(end_s), barrier)
                self._confirmed.append(key)
                self._confirmed_s = loop.now_s
            await asyncio.sleep(TICK_S)

    @property
    def pause_s(self):
        return max(0.0, self.world.loop.now_s - self._confirmed_s - 2 * TICK_S)

    @property
    def down(self):
        return {name for name, host in self.hosts.items() if not host.node.process.is_alive}

    def run_for(self, duration_s):
        """Let time pass, and return the longest pause of writes."""
        longest_s = 0.0
        for _ in range(round(duration_s / TICK_S)):
            self.world.loop.run(self.world.loop.now_s + TICK_S)
            longest_s = max(longest_s, self.pause_s)
        return longest_s

    def resumes(self, limit_s):
        """Run until a write is confirmed, and return whether that happened in time."""
        loop, count = self.world.loop, len(self._confirmed)
        loop.run(loop.now_s + limit_s, lambda: len(self._confirmed) > count)
        return len(self._confirmed) > count

    def set_disk(self, name, disk=None):
        """Give a host one of SICK_DISKS, or a healthy disk."""
        host, faults = self.hosts[name], Disk(**SICK_DISKS.get(disk, {}))
        for field in ("is_full", "has_inodes", "sync_s"):
            setattr(host.disk, field, getattr(faults, field))

    def stop(self, name):
        self.hosts[name].node.process.kill()

    def restart(self, name, lost_count=0, *, empty=False):
        host = self.hosts[name]
        self.stop(name)
        for _ in range(lost_count):
            host.folder.data = host.folder.data.content.parent or Entry()
        host.folder = Folder() if empty else host.folder
        host.start_node()

    def lose_history(self, name):
        """Make a running replica need a full copy."""
        node = self.hosts[name].node
        node.lineage, node.previous = object(), (None, -1)
        node.upstream.lose()

    def fail_over(self, *words):
        """Order a failover from the Sentinel of the last host."""
        self.world.hosts[-1].order_failover(*words)

    def is_led_by(self, name):
        return self.world.is_whole and self.world.leader is self.hosts[name]

    def check(self):
        """Check that the leader has every confirmed write, if the store works."""
        if not self.pause_s and self.world.leader.node.process.runs:
            assert self.world.leader.command("EXISTS", *self._confirmed) == len(self._confirmed)
