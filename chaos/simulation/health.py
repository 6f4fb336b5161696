"""Reads from the true state of the simulated store whether it confirms writes, or could."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence

from chaos.simulation.host import Host
from chaos.simulation.waits import BLOCKING_S
from chaos.simulation.world import World


class Health:
    """Questions about the present state of a store with terms."""

    def __init__(self, world: World) -> None:
        self._world, self._hosts = world, world.hosts
        self.majority_count = len(world.ips) // 2 + 1
        is_all = world.setup.durability == "all"
        self.needed_count = len(world.ips) if is_all else self.majority_count

    def working_leader(self) -> Host | None:
        """Return the leader, if it would promptly confirm a write."""
        leader = self._world.leader
        node = leader.node
        if not self.leads(leader) or node.source or node.is_paused or not self._is_prompt(leader):
            return None
        if node.downstream.good_count < int(node.config["min-replicas-to-write"]):
            return None
        links = {each.address[0]: each.session.end for each in node.downstream.online()}
        replicas = [
            host
            for host in self._hosts
            if (end := links.get(host.ip)) and not end.is_dropped and not end.is_closed
            if end.peer and not end.peer.is_closed and host.node.upstream.state == "up"
            if self._is_prompt(host) and self._world.network.reaches(leader.ip, host.ip)
        ]
        return leader if 1 + len(replicas) >= self.needed_count else None

    def leads(self, host: Host) -> bool:
        """Return whether a node's process leads the newest term, and has not been fenced."""
        return self._world.stamp.leader == host.node.run_id and self.is_in_term(host)

    def is_in_term(self, host: Host) -> bool:
        """Return whether a node has promised the newest term."""
        return host.node.config["masteruser"] == f"ddq-term-{self._world.stamp.term}"

    def is_usable(self, host: Host) -> bool:
        """Return whether a node responds, can write, and reaches a majority of the hosts."""
        keeps_blocking = self.is_slowed(host) and host.disk.sync_s > BLOCKING_S
        if not self._responds(host) or host.disk.is_full or keeps_blocking:
            return False
        reached = [ip for ip in self._world.ips if self._world.network.reaches(ip, host.ip)]
        return len(reached) >= self.majority_count

    def is_slowed(self, host: Host) -> bool:
        """Return whether each write of a node waits for a slow disk."""
        return host.disk.sync_s > 0

    def being_promoted(self, within_s: float = math.inf) -> list[Host]:
        """Return the nodes whose promotion a Sentinel has ordered lately, and has yet to see."""
        failovers = (host.sentinel.failover for host in self._hosts if host.sentinel.process.runs)
        return [
            self._world.host(each.chosen.address[0])
            for each in failovers
            if each and each.chosen and not each.has_promoted
            if self._world.loop.now_s < each.since_s + within_s
        ]

    def has_core(self) -> bool:
        """Return whether enough healthy hosts reach each other, and may go on without the rest."""
        healthy = [host for host in self._hosts if self._responds(host) and not host.is_sick]
        sizes = {self.needed_count, len(self._hosts)}
        cores = (core for size in sizes for core in itertools.combinations(healthy, size))
        return any(self._is_connected(core) and self._is_enough(core) for core in cores)

    def awaited(self) -> list[Host]:
        """Return the missing hosts, if the other hosts are a majority that needs them."""
        present = [host for host in self._hosts if self.is_usable(host)]
        is_waiting = len(present) >= self.majority_count and not self._is_enough(present)
        has_guards = all(host.guard.runs and not host.is_sick for host in present)
        if not (is_waiting and has_guards and self._is_connected(present)):
            return []
        return [host for host in self._hosts if not host.is_open]

    def _is_connected(self, hosts: Sequence[Host]) -> bool:
        pairs = itertools.combinations(hosts, 2)
        return all(self._world.network.reaches(one.ip, other.ip) for one, other in pairs)

    def _is_enough(self, core: Sequence[Host]) -> bool:
        """Return whether these hosts can start a term, or continue the newest term."""
        if not any(host.guard.runs for host in core):
            return False
        return (
            len(core) == len(self._hosts)
            or sum(host.is_intact for host in core) >= self.majority_count
            or (any(map(self.leads, core)) and all(map(self.is_in_term, core)))
        )

    def _responds(self, host: Host) -> bool:
        return host.is_open and host.node.process.runs

    def _is_prompt(self, host: Host) -> bool:
        can_write = not host.disk.is_full and host.node.is_on_disk
        return self._responds(host) and can_write and not self.is_slowed(host)
