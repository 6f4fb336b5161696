"""The faults of level 3, as a driver chooses them. The choice 0 is always the most harmless."""

from __future__ import annotations

import asyncio
from functools import partial

from chaos.history.notes import LossNote
from chaos.simulation.store.sentinel import Hello
from tests.stateful.deployment import BALANCER, TOPIC, is_hint

FAULT_EVERY = 5
"""One request or hint in so many has a fault."""
_OF_REQUESTS = ("reply lost", "never arrives", "late", "reply late", "scripts flushed")
_OF_HINTS = ("late", "dropped", "doubled")


class Driver:
    """Makes all choices of a run.

    Args:
        choose: given the number of options, returns the index of one.
    """

    def __init__(self, choose):
        self._choose = choose

    def pick(self, *options):
        return options[self._choose(len(options))]

    def once_in(self, count):
        return self._choose(count) == count - 1

    async def pause(self, *options_s):
        await asyncio.sleep(self.pick(*options_s))


class MessageFaults:
    """An interceptor that loses and delays requests, replies and hints, and balances calls."""

    def __init__(self, it, driver):
        self._it, self._driver, self._tell = it, driver, it.world.tell
        self._replies = {}

    def __call__(self, end, message):
        it, driver = self._it, self._driver
        if end.peer is None:
            return False
        sender, receiver = end.process, end.peer.process
        if end.address[0] == BALANCER:
            if type(message) is bytearray:
                it.balance_to(driver.pick(*it.services))
            return False
        if (fault := self._replies.pop(end, None)) is not None:
            return self._delay(end, message) if fault == "reply late" else self._reset(end)
        if is_hint(message) and driver.once_in(FAULT_EVERY):
            self._tell(f"hint to {receiver.name}", fault := driver.pick(*_OF_HINTS))
            if fault != "dropped":
                sender.later(driver.pick(0.02, 0.08), end.send, message)
            return fault != "doubled"
        if not (scripts := it.scripts_in(end, message)):
            return False
        fault = driver.pick(*_OF_REQUESTS) if driver.once_in(FAULT_EVERY) else "sent"
        self._tell(f"{sender.name}: {' '.join(scripts)} on {receiver.name}:", fault)
        if fault == "scripts flushed":
            it.world.host(receiver.host).node.scripts.clear()
        elif fault.startswith("reply"):
            self._replies[end.peer] = fault
        elif fault != "sent":
            return self._delay(end, message) if fault == "late" else self._reset(end)
        return False

    def _delay(self, end, _message):
        """Slow a path down for this message. Later messages of its connection stay behind it."""
        slowed_s, path = self._it.network.slowed_s, (end.process.host, end.peer.process.host)
        slowed_s[path] = self._driver.pick(0.03, 0.08, 0.15)
        self._it.loop.system.soon(slowed_s.pop, path, None)
        return False

    def _reset(self, end):
        end.reset()
        return True


class Failover:
    """The steps of a failover to ``new``."""

    def __init__(self, it):
        self._world = world = it.world
        self.old = world.named
        self.new, self.other = (host for host in world.hosts if host is not self.old)
        self._epoch = 1 + max(host.sentinel.epoch for host in world.hosts)

    def cut(self, host, *others):
        """Cut a host off from these hosts, and return the function that ends the cut."""
        self._world.tell(host.ip, f"is CUT OFF from {', '.join(others)}")
        paths = [path for each in others for path in ((host.ip, each), (each, host.ip))]
        self._world.network.cut(paths)
        return partial(self._is_back, host, partial(self._world.network.heal, paths))

    def _is_back(self, host, heal):
        self._world.tell(host.ip, "is back")
        heal()

    def swap(self):
        self.new, self.other = self.other, self.new

    def promote(self):
        self._point(self.new, "is PROMOTED", "NO", "ONE")

    def announce(self):
        self._world.tell("the Sentinels name", self.new.ip)
        for host in self._world.hosts:
            host.sentinel.hear(Hello(self._epoch, self.new.address, self._epoch))

    def repoint(self):
        self._point(self.other, "is re-pointed", *self.new.address)

    def demote(self):
        self._point(self.old, "is demoted", *self.new.address)

    def _point(self, host, what, *master):
        self._world.tell(host.ip, what)
        host.command("REPLICAOF", *master)
        for kind in ("normal", "pubsub"):
            host.command("CLIENT", "KILL", "TYPE", kind)


async def _take(driver, steps):
    for step in steps:
        step()
        await driver.pause(0.0, 0.02, 0.05, 0.12)


def _insert(driver, steps, step, first=0):
    steps.insert(driver.pick(*range(first, len(steps) + 1)), step)


async def fail_over_at_will(it, driver):
    """Promote any replica at any time, even a replica that lags behind a healthy master."""
    failover = Failover(it)
    if driver.once_in(2):
        failover.swap()
    new, other = failover.new.ip, failover.other.ip
    steps = [failover.promote, failover.repoint]
    _insert(driver, steps, failover.announce, 1)
    if behind := driver.pick((), (new,), (new, other), (new, other)):
        heal = failover.cut(failover.old, *behind)
        await driver.pause(0.03, 0.1, 0.25)
        if it.world.setup.has_terms and other in behind and driver.pick(False, True, True):
            # Guards that reach the old leader keep its data, so only a longer cut forks the store.
            term = it.world.stamp.term
            await _take(driver, steps)
            assert await it.until(lambda: it.world.stamp.term > term), "no new term began"
            await driver.pause(0.0, 0.1)
            steps = [heal]
        else:
            _insert(driver, steps, heal, 1)
    await _take(driver, [*steps, failover.demote])


def lose_tail(it, driver, first_offset):
    """Restart all nodes with a prefix of the master's writes that ends after ``first_offset``.

    This happens if a master loses the end of its file, and is back before a Sentinel notices.
    """
    kept = driver.pick(*it.world.leader.node.data.since(first_offset - 1)[::-1])
    it.world.tell("ALL NODES", "LOSE THEIR TAIL")
    for host in it.world.hosts:
        host.node.process.kill()
        host.folder.data = kept
        host.start_node(is_first=True)
    revision = int(it.command("HGET", "control", "sequence") or 0)
    it.writer.note("driver", "loss", LossNote(TOPIC, revision))
