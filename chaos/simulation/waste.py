"""Finds the terms, copies and failovers that no fault has made necessary."""

from __future__ import annotations

import math
import re
from collections import Counter

from chaos.simulation.health import Health
from chaos.simulation.host import Host
from chaos.simulation.outcome import Finding
from chaos.simulation.world import World

STEERING_S = 4.0
"""The time for the guards to change the priorities, and for the Sentinels to read them."""
LONG_COPY_S = 4.0
"""The guards may repeat a copy that is younger."""
_EVENT = re.compile(
    r"(?:node|sentinel) (?P<ip>\S+) "
    r"(?P<verb>promotes|names|points|promises|leads|begins a full|has loaded)"
)
_COUNTED = {"promotes": "promotions", "leads": "terms", "begins a full": "full copies"}
_ORDERS = frozenset({"promotes", "names", "points"})


class Waste:
    """Reads the timeline as it grows.

    Attributes:
        changed_s: when the last term, copy or order of a Sentinel began.
    """

    def __init__(self, world: World, findings: list[Finding]) -> None:
        self._world, self._findings, self._health = world, findings, Health(world)
        self._read_count = len(world.timeline)
        self._leader = world.leader
        self._counts: Counter[str] = Counter()
        self._copies: dict[Host, float] = {}
        self._harmed_s = self.changed_s = -math.inf

    def harm(self) -> None:
        """Note that a fault has begun or ended, which can make any change necessary."""
        self._harmed_s = self._world.loop.now_s
        self._counts.clear()
        self._copies.clear()

    def read(self, worked_s: float) -> bool:
        """Judge the new events, and return whether a Sentinel has given an order.

        Args:
            worked_s: since when the store has confirmed writes; infinite if it does not.
        """
        world, has_order = self._world, False
        lines, self._read_count = world.timeline[self._read_count :], len(world.timeline)
        for event in filter(None, (_EVENT.match(line.text) for line in lines)):
            host, verb, self.changed_s = world.host(event["ip"]), event["verb"], world.loop.now_s
            if verb in _COUNTED:
                self._count(_COUNTED[verb])
            if verb == "promotes":
                self._judge_election(host, worked_s)
            if verb == "leads" and host is not self._leader:
                self._leader = host
                self._copies.clear()
            if verb in _ORDERS:
                has_order = True
                self._copies.clear()
            elif verb == "begins a full":
                self._judge_copy(host)
            elif verb == "has loaded" or (verb == "promises" and not self._is_long(host)):
                self._copies.pop(host, None)
        for host in [each for each in self._copies if each.node.upstream.state != "transfer"]:
            if not self._is_long(host):
                del self._copies[host]
        return has_order

    def _report(self, rule: str, summary: str) -> None:
        self._findings.append(Finding(self._world.loop.now_s, rule, summary, is_late=True))

    def _count(self, kind: str) -> None:
        self._counts[kind] += 1
        # Each node may have to join, and the Sentinels may then choose again.
        if self._counts[kind] == 2 * len(self._world.hosts) + 1:
            summary = f"{self._counts[kind]} {kind} have followed the last fault"
            self._report("no recovery", summary)

    def _is_long(self, host: Host) -> bool:
        return host in self._copies and self._world.loop.now_s > self._copies[host] + LONG_COPY_S

    def _judge_copy(self, host: Host) -> None:
        if self._is_long(host):
            summary = f"{host.ip} loses the copy that it began at {self._copies[host]:.2f} s"
            self._report("needless copy", f"{summary}, although no fault has hit that copy")
        self._copies[host] = self._world.loop.now_s

    def _judge_election(self, voter: Host, worked_s: float) -> None:
        """Report an election against a leader that the guards have long since chosen."""
        world, sentinel = self._world, voter.sentinel
        leader, failover = world.leader, sentinel.failover
        if not failover or not failover.chosen or failover.kind != "elected":
            return
        chosen, lost = (
            world.host(failover.chosen.address[0]),
            world.host(sentinel.master.address[0]),
        )
        since_s = max(worked_s, self._harmed_s, sentinel.master.valid_s)
        is_steady = world.loop.now_s > since_s + STEERING_S
        is_eligible = world.network.reaches(voter.ip, leader.ip) and any(
            each.address == leader.address and each.is_connected and not each.is_down
            for each in sentinel.replicas
        )
        is_guarded = leader.guard.runs and not self._health.is_usable(lost)
        reaches = world.network.reaches(leader.ip, chosen.ip)
        if is_steady and is_eligible and is_guarded and reaches and chosen is not leader:
            summary = f"a late election promotes {chosen.ip}, although {leader.ip} confirms writes"
            self._report("needless failover", summary)
