"""Decides when writes may pause, by the table "When QUORUM waits" of docs/GUARANTEES.md.

The simulation knows the true state of every process, so each wait ends exactly when its cause does.
Between two waits, the checker excuses nothing. The numbers are the manual's: an import from ddq
would let a wrong value excuse itself.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator

from chaos.history.notes import RoleNote, RoundNote
from chaos.history.writer import HistoryWriter
from chaos.simulation.host import Host
from chaos.simulation.machine.loop import Step
from chaos.simulation.outcome import Line
from chaos.simulation.world import World

TICK_S = 0.05
ELECTION_S = 5.0
"""The guards choose a leader this long after down-after, if the Sentinels have not."""
CRASH_S = 2.0
"""The Sentinels replace a crashed leader this long after down-after."""
SICK_S = 2.0
"""A sick node costs this much more than its crash."""
BLOCKING_S = 1.0
"""A leader is replaced if its disk keeps blocking it for longer at a time."""
TERM_S = 0.5
"""The pause when a node returns, or a leader hands over."""
COORDINATED_S = 2.5
"""In a coordinated failover, Valkey and then the Sentinel each wait for a periodic report."""
RETURN_S = 2.0
"""The time in which the guards notice that a cut-off host is back."""
COPY_S = 2.0
"""The time for the Sentinels to choose again, or for a waiting copy to begin."""
STORM_S = 8.0
"""The time from the end of overlapping faults to the recovery, as in the real storm."""
_STORM = "overlapping faults"


class Waits:
    """Watches the store, and writes each wait into the history as a round.

    Attributes:
        are_judged: False at FAST and without terms, for which the table does not hold.
        until_s: the end of the newest wait.
        dead: the servers that stay down, whose steady producers are not judged.
        failovers_count: how often another node has become the leader.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer = world, writer
        self.are_judged = world.setup.has_terms and world.setup.durability != "fast"
        self.until_s, self.failovers_count = -math.inf, 0
        self.dead: list[str] = []
        self._began_s, self._reason = 0.0, ""
        self._reasons: defaultdict[str, float] = defaultdict(float)
        self._leader, self._named, self._term = world.leader, world.named, 1
        self._lost_s: float | None = None
        self._excused_change: object = None
        self._timer: Step | None = None

    @property
    def is_after_storm(self) -> bool:
        """Return whether the wait after overlapping faults still runs."""
        return _STORM in self._reasons and self._world.loop.now_s < self.until_s

    def start(self) -> None:
        """Begin to watch."""
        self._writer.note(self._leader.ip, "role", RoleNote("master"))
        self.begin("the start", 0.0)
        self._tick()

    def stop(self) -> None:
        """Stop watching, and record the last wait."""
        if self._timer:
            self._timer.cancel()
        self.end_round()

    def begin(self, reason: str, for_s: float) -> None:
        """Allow a wait for a new fault, or for its end. The Sentinels get their time again."""
        self._lost_s = self._excused_change = None
        self._allow(reason, for_s)

    def _allow(self, reason: str, for_s: float) -> None:
        now_s = self._world.loop.now_s
        if not self.are_judged or now_s + for_s <= self.until_s:
            return
        if now_s > self.until_s + 2 * TICK_S:
            self.end_round()
        if not self._reasons:
            self._began_s = self.until_s = now_s
        if for_s and reason not in self._reasons:
            self._world.tell("ddq may wait:", reason)
        self._reason = reason
        self._reasons[reason] += now_s + for_s - self.until_s
        self.until_s = now_s + for_s

    def end_round(self) -> None:
        """Record the last wait, and the calm time since."""
        now_s = self._world.loop.now_s
        if not self.are_judged:
            self._reasons["lateness is not judged"] = now_s
        if self._reasons:
            began_ns = round(1e9 * self._began_s)
            postponed_ms = {why: round(1_000 * each_s) for why, each_s in self._reasons.items()}
            # A request that is in flight when its server dies belongs to the round.
            note = RoundNote(
                max(0, began_ns - 10**8), began_ns, self._reason, list(self.dead), postponed_ms
            )
            self._writer.note("simulation", "round", note)
            if self._began_s < self.until_s < now_s:
                self._world.timeline.append(Line(self.until_s, "ddq must have recovered"))
        self._reasons.clear()

    def _tick(self) -> None:
        world = self._world
        self._timer = world.loop.system.later(TICK_S, self._tick)
        stamp, leader = world.stamp, world.leader
        if leader is not self._leader and (stamp.leader == leader.node.run_id or not stamp.term):
            self._leader, self.failovers_count = leader, self.failovers_count + 1
            self._writer.note(leader.ip, "role", RoleNote("master"))
        extra_s = SICK_S if any(host.is_sick for host in world.hosts) else 0.0
        for reason, for_s in (
            self._causes(leader, stamp.term, stamp.leader) if self.are_judged else ()
        ):
            self._allow(reason, for_s + TICK_S + (extra_s if for_s else 0.0))
        self._term = stamp.term

    def _causes(self, leader: Host, term: int, run_id: str) -> Iterator[tuple[str, float]]:
        """Yield each cause of a wait that holds now, and the time that ddq gets after it."""
        world, now_s, named = self._world, self._world.loop.now_s, self._world.named
        hosts, majority_count = world.hosts, len(world.hosts) // 2 + 1
        needed_count = len(hosts) if world.setup.durability == "all" else majority_count
        usable = [host for host in hosts if self._is_usable(host)]
        leads = leader in usable and leader.node.run_id == run_id
        if named is not self._named:
            self._named, self._lost_s = named, None
            yield f"the Sentinels have chosen {named.ip}", TERM_S
        if leads:
            self._lost_s = None
        elif named not in usable:
            self._lost_s = now_s if self._lost_s is None else self._lost_s
            beyond_s = CRASH_S + SICK_S if named.is_sick and named.is_open else ELECTION_S
            if now_s < self._lost_s + world.setup.down_after_s + beyond_s:
                yield f"{named.ip} is lost or blocked, and no master has been chosen", 0.0
        if len(usable) < needed_count:
            yield "too few nodes are up", TERM_S
        elif (
            not leads
            and len(usable) < len(hosts)
            and sum(h.is_intact for h in usable) < majority_count
        ):
            yield "no term can start without a missing host", TERM_S
        states = [host.node.upstream.state for host in usable]
        is_in_sync = 1 + states.count("up") >= needed_count
        for failover in (host.sentinel.failover for host in hosts if host.sentinel.process.runs):
            if not failover or not failover.chosen or failover.has_promoted:
                continue
            is_ordered = failover.is_coordinated and now_s < failover.since_s + COORDINATED_S
            if is_ordered or (not (leads and is_in_sync) and failover.kind != "forced"):
                yield "a Sentinel is promoting a replica", 0.0
        is_copying = "transfer" in states or "loading" in states
        if is_copying and not (is_in_sync and run_id):
            yield "too few nodes are in sync, and a full copy runs", COPY_S
        # Such a leader can be in a sync at every tick, although it responds between two syncs.
        is_slowed = world.setup.syncs_always and 0 < leader.disk.sync_s <= BLOCKING_S
        if is_slowed and leader.is_open and leader.node.run_id == run_id:
            yield "each write waits for the leader's slow disk", 0.0
        # One term change is due for each set of running nodes, and each choice of the Sentinels.
        promises = {host.node.config["masteruser"] for host in usable if host.is_intact}
        is_fenced = leader.node.source or promises - {f"ddq-term-{term}"}
        cause = run_id, named, [host.node.run_id for host in usable]
        if (
            leader.node.is_paused or is_fenced or term != self._term
        ) and cause != self._excused_change:
            self._excused_change = cause
            yield "a node returns, or the leader hands over", TERM_S

    def _is_usable(self, host: Host) -> bool:
        """Return whether a node responds, can write, and reaches a majority of the hosts."""
        world = self._world
        keeps_blocking = world.setup.syncs_always and host.disk.sync_s > BLOCKING_S
        if not (host.is_open and host.node.process.runs) or host.disk.is_full or keeps_blocking:
            return False
        return 2 * sum(world.network.reaches(ip, host.ip) for ip in world.ips) > len(world.ips)
