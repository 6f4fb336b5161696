"""A store of in-memory nodes with real guards, in which nothing happens until a test says so.

A host is a letter, and a string of letters is a set of hosts.
"""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import replace

from ddq.node.guard.choice import Choice
from ddq.node.guard.guard import TURN_S, Guard
from ddq.node.guard.observer import Observer, guard_name
from ddq.node.guard.state import term_of, user_at_start, user_of
from ddq.store.sickness import REPORT_SETTING, SLOW_S, Sickness
from ddq.store.term import Stamp
from tests.node.terms.fake_access import FakeAccess, address
from tests.node.terms.fake_nodes import HEALTHY, Data, FakeNode
from tests.stateful.virtual import VirtualLoop

LONG_S = 30.0
"""Exceeds the sum of a guard's patience, turn and backoff."""


class LostWriteError(AssertionError):
    """A confirmed write is missing."""


class GuardProcess:
    """A real guard that takes one step at a time."""

    def __init__(self, store, host):
        own, peers = address(host), [*map(address, store.peers[host])]
        self.access = FakeAccess(store, host, guard_name(own, peers))
        self._observer = Observer(self.access, peers, own)
        self.guard = Guard(self._observer, is_disk_slow=lambda: store.nodes[host].disk.sync_s > 0)
        self._loop, self._task = store.loop, None

    def step(self):
        if not self._is_busy():
            self._task = self._loop.create_task(self.guard.step())

    def kill(self):
        if self._is_busy():
            self._task.cancel()
            self._task = None
        self._observer.close()
        self._loop.settle()

    def _is_busy(self):
        if self._task and self._task.done():
            task, self._task = self._task, None
            task.result()
        return self._task is not None


class FakeStore:
    """Starts in term 1, with A as the leader.

    Attributes:
        members: the hosts that the operator wants as data nodes.
        confirmed: the term of each confirmed write.
    """

    def __init__(self, members="ABC"):
        self.loop, self.ids = VirtualLoop(), itertools.count(1)
        self.members, self.peers = members, dict.fromkeys(members, members)
        self.nodes, self.guards, self.choices, self.confirmed = {}, {}, {}, {}
        self.down, self.cuts = set(), set()
        first = Stamp(0, 1, "", {address(host): "-" for host in members}, "store", enabled=True)
        for host in members:
            self._start(host, [Data(first, offset=1) if host == "A" else Data()], user_of(0))
        self.recover("A")

    def close(self):
        for task in asyncio.all_tasks(self.loop):
            task.cancel()
        self.loop.settle()
        self.loop.close()

    # Hosts and the network

    def reaches(self, one, other):
        return not {one, other} & self.down and frozenset((one, other)) not in self.cuts

    def isolate(self, hosts=""):
        """Replace all cuts by a cut between these hosts and the others."""
        self.cuts = {frozenset((a, b)) for a in hosts for b in self.nodes if b not in hosts}

    def stop(self, host):
        node = self.nodes[host]
        node.drop_upstream()
        node.clients, node.streams, node.waiting = [], [], []
        self.down.add(host)

    def restart(self, host, lost_count=0, *, empty=False, as_0_10=False):
        """Restart a node. One of 0.10.0 keeps its stored promise."""
        old = self.nodes[host]
        history = [Data()] if empty else old.history[: max(1, len(old.history) - lost_count)]
        self.restore(host, (history, user_of(0) if empty else old.saved_user), as_0_10=as_0_10)

    def image(self, host):
        return list(self.nodes[host].history), self.nodes[host].saved_user

    def restore(self, host, image, *, as_0_10=False):
        self.stop(host)
        (history, user), disk = image, self.nodes[host].disk
        self._start(host, list(history), user if as_0_10 else user_at_start(term_of(user) or 0))
        self.nodes[host].disk = disk

    def restart_with(self, host, data, user):
        """Restart a node with another disk."""
        self.stop(host)
        self._start(host, [data], user)

    def set_disk(self, host, disk=HEALTHY):
        node = self.nodes[host]
        node.disk = disk
        node.has_write_error &= disk.is_full

    def check_disk(self, host):
        """Report the node's disk, and store its promise, as its own guard's self-check does."""
        node, report = self.nodes[host], ""
        if not node.disk.creates_files:
            report = Sickness.NO_PROMISE.report
        elif 2 * node.disk.sync_s > SLOW_S:
            report = Sickness.SLOW_DISK.report
        elif host not in self.down and node.saved_user != node.config["masteruser"]:
            node.rewrite()
        node.config[REPORT_SETTING] = report

    def set_members(self, members):
        """Start the new hosts with these --peers. The other hosts keep their --peers."""
        self.members = members
        for host in members:
            if host not in self.nodes:
                self.peers[host] = members
                self._start(host, [Data()], user_of(0))

    def _start(self, host, history, user):
        run_id, min_replicas_count = f"{next(self.ids):x}", len(self.peers[host]) // 2
        self.nodes[host] = FakeNode(
            address(host), run_id, history, user, min_replicas_count, self.loop.time
        )
        self.down.discard(host)
        self.restart_guard(host)

    def is_intact(self, host):
        return self.nodes[host].data.stamp.lists(self.nodes[host].run_id)

    # Sentinels

    def name(self, host, sentinels="XYZ", *, is_promoting=False):
        choice = Choice(host and address(host), next(self.ids), is_promoting=is_promoting)
        self.choices.update(dict.fromkeys(sentinels, choice))

    def point(self, hosts, master):
        """Point these nodes at the master, which is promoted if it is among them."""
        for host in hosts:
            if not self.nodes[host].is_failing_over:
                self.nodes[host].point_at(None if host == master else address(master))

    def promote(self, host):
        self.point(host, host)
        self.name(host)

    def coordinate(self, host):
        """Run FAILOVER on this replica's master, up to the master's failing login."""
        stream = self.nodes[host].upstream
        if stream and stream.is_up and not stream.in_flight:
            stream.master.point_at(address(host))
            stream.master.is_failing_over = True

    # Servers and replication

    def write(self, host, *, ticks=True):
        node = self.nodes[host]
        if not node.is_writable or node.is_blocked:
            return
        node.append(writes=(*node.data.writes, next(self.ids)))
        if ticks:
            stamp = node.data.stamp
            if stamp.leader != node.run_id or not stamp.enabled:
                return
            node.append(stamp=replace(stamp, count=stamp.count + 1))
        node.waiting.append(node.data)
        if node.disk.blocks_writes:
            node.blocked_until_s = self.loop.time() + node.disk.sync_s

    def request_no_terms(self, host):
        """Write the request of `ddq terms disable` of 0.10.0."""
        stamp = self.nodes[host].data.stamp
        self.nodes[host].append(stamp=replace(stamp, enabled=False, count=stamp.count + 1))

    def release(self, hosts):
        """Do what a guard of 0.10.0 does after that request."""
        for node in map(self.nodes.get, hosts):
            node.users = {"default": node.users["default"] | {"+psync"}}
            node.config["masteruser"] = node.saved_user = "default"
            node.streams = []

    def replicate(self, hosts=None, limit=None):
        """Let these nodes connect, and receive at most ``limit`` versions of the data."""
        for host in self.nodes if hosts is None else hosts:
            node = self.nodes[host]
            is_detached = not node.source or node.source.endswith(":0")
            if is_detached or not self.reaches(host, node.source[0]):
                node.drop_upstream()
                continue
            stream, master = node.upstream, self.nodes[node.source[0]]
            if node.is_blocked or master.is_blocked:
                continue
            is_sent = stream and stream.in_flight
            if not is_sent and stream not in master.streams:
                node.drop_upstream()
                node.log_in(master)
            if stream := node.upstream:
                if node.has_write_error and stream.in_flight:
                    # A replica exits rather than skip a write.
                    self.stop(host)
                    continue
                for _ in range(len(stream.in_flight))[:limit]:
                    node.history.append(stream.in_flight.popleft())
                    stream.acknowledged = node.data.offset
                    node.lineage, node.has_write_error = stream.lineage, node.disk.is_full
                self._confirm(stream.master)

    def _confirm(self, master):
        for data in list(master.waiting):
            members = data.stamp.members or [*map(address, self.members)]
            count = sum(stream.acknowledged >= data.offset for stream in master.streams)
            if count >= len(members) // 2 and all(s.replica in members for s in master.streams):
                master.waiting.remove(data)
                self.confirmed[data.writes[-1]] = data.stamp.term

    # Guards

    def restart_guard(self, host):
        if host in self.guards:
            self.guards[host].kill()
        self.guards[host] = GuardProcess(self, host)

    def allow(self, host, budgets=(), *, times_out=False):
        """Let a guard's commands arrive; see FakeAccess."""
        self.guards[host].access.times_out = times_out
        self.guards[host].access.allow(budgets)
        self.loop.settle()

    def step(self, hosts, after_s=LONG_S):
        self.loop.move_to(self.loop.time() + after_s)
        for host in hosts:
            if host not in self.down:
                self.guards[host].step()
        self.loop.settle()

    def act(self, host, budgets=(), *, times_out=False):
        """Let a guard plan its actions, and take them when they are due."""
        self.allow(host, budgets, times_out=times_out)
        self.step(host)
        self.step(host)

    # Checks

    def check(self):
        """Check that each confirmed write is on some node, and in the data of each later term."""
        copies = [node.data for node in self.nodes.values()]
        for write, term in self.confirmed.items():
            lacking = [data.stamp.term for data in copies if write not in data.writes]
            if len(lacking) == len(copies) or max(lacking, default=0) > term:
                raise LostWriteError(f"write {write} of term {term} is lost")

    def run_until(self, is_done):
        for _ in range(int(2 * LONG_S / TURN_S)):
            self.replicate()
            self.check()
            if is_done():
                return
            self.step(self.guards, TURN_S)
        raise AssertionError("the store does not recover")

    def recover(self, named):
        """End all cuts and pauses, and check that the named node leads the running members.

        The Sentinels only name the node. They promote and re-point nothing.
        """
        self.isolate()
        self.name(named)
        for host in self.guards:
            self.allow(host)
        self.run_until(lambda: self.is_led_by(self.nodes[named]))
        if lost := self.confirmed.keys() - set(self.nodes[named].data.writes):
            raise LostWriteError(f"the leader lacks the writes {lost}")

    def is_led_by(self, leader):
        stamp, running = leader.data.stamp, set(self.members) - self.down
        copying = {leader.address, *(each.replica for each in leader.streams if each.is_up)}
        return (
            stamp.leader == leader.run_id
            and stamp.enabled
            and stamp.members.keys() == set(map(address, self.members))
            and copying >= set(map(address, running))
            and all(self.is_intact(host) for host in running)
            and {self.nodes[host].config["masteruser"] for host in running} == {user_of(stamp.term)}
        )

    def check_calm(self, named):
        """Check that the store recovers, then keeps its term and confirms a write."""
        self.recover(named)
        term = self.nodes[named].data.stamp.term
        self.step(self.guards)
        self.step(self.guards)
        assert self.nodes[named].config["masteruser"] == user_of(term), "the term changes again"
        # An attached node that is not a member blocks all writes, until the operator stops it.
        for host in self.nodes.keys() - set(self.members):
            self.stop(host)
        confirmed_count = len(self.confirmed)
        self.write(named)
        self.replicate()
        assert len(self.confirmed) > confirmed_count
