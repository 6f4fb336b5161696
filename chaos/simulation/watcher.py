"""Reads the true state of a simulation at short intervals, and passes it to the judges."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection

from chaos.history.notes import RoleNote
from chaos.history.writer import HistoryWriter
from chaos.simulation.excuses import Excuses
from chaos.simulation.faults import Injection
from chaos.simulation.health import Health
from chaos.simulation.machine.loop import Step
from chaos.simulation.machine.network import SYN_RETRY_S
from chaos.simulation.outages import Outages
from chaos.simulation.outcome import Finding
from chaos.simulation.traffic import SCHEDULERS, SERVERS
from chaos.simulation.waits import CHOICE_S, DROPPED_LINKS_S, MARGIN_S, RETURN_S, TERM_S, Wait
from chaos.simulation.waste import Waste
from chaos.simulation.world import World

TICK_S = 0.05


class Watcher:
    """Joins outages.py, waste.py and excuses.py with the faults that are in place.

    Attributes:
        judges_time: False at FAST and without terms, for which the table of waits does not hold.
        failovers_count: how often another node has become the leader.
    """

    def __init__(self, world: World, writer: HistoryWriter, findings: list[Finding]) -> None:
        self._world, self._writer, self.health = world, writer, Health(world)
        self.judges_time = world.setup.has_terms and world.setup.durability != "fast"
        self.outages, self.waste = Outages(world, findings), Waste(world, findings)
        self.excuses = Excuses(world, writer)
        self.failovers_count = 0
        self.active: list[Injection] = []
        self._leader, self._links = world.leader, (1, 0)
        self._led_counts = deque([world.led_counts] * 2)
        self._was_settled = True
        self._timer: Step | None = None

    def start(self) -> None:
        """Begin to watch."""
        self._writer.note(self._leader.ip, "role", RoleNote("master"))
        self.excuses.extend("the start")
        self._links = self._world.stamp.term, self._leader.node.downstream.resyncs_count
        self._tick()

    def stop(self) -> None:
        """Stop watching, and record the last outage and the last excuses."""
        if self._timer:
            self._timer.cancel()
        self.outages.end()
        self.excuses.close()

    def begins(self, injection: Injection) -> None:
        """Take in a new fault."""
        self.active.append(injection)
        self.outages.overlaps |= injection.is_of_store and not self._was_settled
        self.changes(injection, injection.wait_s)
        if injection.processes & {*SCHEDULERS}:
            # Beside other faults, the standby may be the scheduler whose links were dropped.
            self.excuses.allow_takeover(injection.wait_s if injection.fault.hold_s else 0.0)

    def ends(self, injection: Injection) -> None:
        """Take in the end of a fault."""
        self.changes(injection, injection.healing_s)
        if injection.healing_s and self._world.loop.now_s < self.excuses.until_s:
            self.excuses.extend("TCP repeats an attempt to connect", SYN_RETRY_S)
        self.active.remove(injection)

    def changes(self, injection: Injection, for_s: float) -> None:
        """Allow what the start or the end of a fault can cause, and a delay of this length."""
        outages = self.outages
        if injection.is_of_store:
            is_recovering = outages.began_s is not None and injection.fault.hold_s is not None
            others = [each for each in self.active if each.is_of_store and each is not injection]
            outages.overlaps |= is_recovering or bool(others) or injection.is_compound
            is_dropped = for_s == DROPPED_LINKS_S
            outages.disturb(Wait.DROPPED_LINKS if is_dropped else Wait.TERM, TERM_S + for_s)
            if not injection.spares_data:
                self.waste.harm()
        if injection.holds_up_requests:
            self.excuses.extend(str(injection), for_s)

    def _tick(self) -> None:
        world, outages = self._world, self.outages
        self._timer = world.loop.system.later(TICK_S, self._tick)
        stamp, leader = world.stamp, world.leader
        if leader is not self._leader and (stamp.leader == leader.node.run_id or not stamp.term):
            self._leader, self.failovers_count = leader, self.failovers_count + 1
            self._writer.note(leader.ip, "role", RoleNote("master"))
        if not self.judges_time:
            self.excuses.extend("lateness is not judged")
            return
        if self.waste.read(outages.worked_s if outages.began_s is None else math.inf):
            outages.disturb()
            self.excuses.extend("a Sentinel closes a node's connections")
        if any(each.is_of_store and each.slows_down for each in self.active):
            outages.overlaps = True
            outages.disturb()
        # A term can begin, and a replica can reconnect, between two ticks.
        links = stamp.term, leader.node.downstream.resyncs_count
        works = self.health.working_leader() is not None and links == self._links
        self._links = links
        outages.check(works=works)
        has_failover = any(host.sentinel.failover for host in world.hosts)
        self._was_settled = works and not has_failover and world.is_whole
        self._excuse(works=works)

    def _waits_on_dropped_link(self, names: Collection[str]) -> bool:
        """Return whether such a wait is young. A paused process begins it only when it resumes."""
        since_s = self._world.loop.now_s - DROPPED_LINKS_S + MARGIN_S
        return any(
            end.process.host in names and end.address == self._leader.address
            for end in self._world.network.ends
            if since_s < end.first_lost_s < math.inf
        )

    def _excuse(self, *, works: bool) -> None:
        excuses, processes = self.excuses, self._world.processes
        dead = {name for name in SERVERS if not processes[name].is_alive}
        # A new process asks the named master first, and then each replica. Both can time out.
        excuses.set_dead(dead, 0.0 if self._was_settled else RETURN_S)
        is_new = self._world.loop.now_s < self.outages.worked_s + CHOICE_S
        if not works:
            excuses.extend("the store confirms no writes")
        elif dead == {*SERVERS}:
            excuses.extend("no server runs")
        elif is_new and self._leader in self.health.being_promoted():
            # Servers wait for that, because the Sentinel then closes their connections.
            excuses.extend("a Sentinel has not seen its promotion")
        if self._waits_on_dropped_link(SERVERS):
            excuses.extend("a server waits for a reply on a dropped connection")
        for injection in self.active:
            if injection.holds_up_requests and injection.lasts:
                excuses.extend(str(injection))
        hit = [each for each in self.active if each.processes & {*SCHEDULERS}]
        is_hindered = any(each.slows_down for each in hit) or all(
            any(name in each.processes for each in hit) for name in SCHEDULERS
        )
        # A standby's time begins when the store works.
        is_pending = bool(hit) or self._world.loop.now_s < excuses.takeover_s
        # A leadership that a deposed master has granted is lost, and the old one must expire.
        led_counts, before = self._world.led_counts, self._led_counts.popleft()
        self._led_counts.append(led_counts)
        if is_hindered or (not works and (is_pending or led_counts - before)):
            excuses.allow_takeover()
