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
from chaos.simulation.outcome import Line
from chaos.simulation.world import World
from ddq.node.terms.state import user_of
from ddq.store.term import awaited, is_majority

TICK_S = 0.05
ELECTION_S = 5.0
"""The guards choose a leader this long after down-after, if the Sentinels have not."""
CRASH_S = 2.0
"""The Sentinels replace a crashed leader this long after down-after."""
SICK_S = 2.0
"""A sick node costs this much more than its crash."""
TERM_S = 0.5
"""The pause when a node returns, or a leader hands over."""
COPY_S = 2.0
"""The time for the Sentinels to choose again, or for a waiting copy to begin."""
STORM_S = 8.0
"""The time from the end of overlapping faults to the recovery, as in the real storm."""


class Waits:
    """Watches the store, and writes each wait into the history as a round.

    Attributes:
        until_s: the end of the newest wait.
        dead: the servers that stay down, whose steady producers are not judged.
        failovers_count: how often another node has become the leader.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer = world, writer
        self.until_s, self.failovers_count = -math.inf, 0
        self.dead: list[str] = []
        self._began_s: float | None = None
        self._reasons: defaultdict[str, float] = defaultdict(float)
        self._reason = ""
        self._leader, self._named, self._term = world.leader, world.named, world.stamp.term
        self._lost_s: float | None = None
        self._excused_change: object = None
        writer.note(self._leader.ip, "role", RoleNote("master"))
        self._timer = world.loop.system.later(TICK_S, self._tick)

    def allow(self, reason: str, for_s: float) -> None:
        """Let writes and tasks wait until this long from now."""
        now_s = self._world.loop.now_s
        if now_s + for_s <= self.until_s:
            return
        if now_s > self.until_s + 2 * TICK_S:
            self.end_round()
        if self._began_s is None:
            self._began_s = self.until_s = now_s
        if reason != self._reason:
            self._world.tell("ddq may wait:", reason)
        self._reason = reason
        self._reasons[reason] += now_s + for_s - self.until_s
        self.until_s = now_s + for_s

    def end_round(self) -> None:
        """Record the last wait, and the calm time since."""
        if self._began_s is not None:
            began_ns = self._writer.now_ns() - round(1e9 * (self._world.loop.now_s - self._began_s))
            postponed_ms = {why: round(1_000 * each_s) for why, each_s in self._reasons.items()}
            note = RoundNote(began_ns, began_ns, self._reason, list(self.dead), postponed_ms)
            self._writer.note("simulation", "round", note)
            if self.until_s < self._world.loop.now_s:
                self._world.timeline.append(Line(self.until_s, "ddq must have recovered"))
        self._began_s, self._reasons, self._reason = None, defaultdict(float), ""

    def begin(self, reason: str, for_s: float) -> None:
        """Like ``allow``, for a new fault or its end. The Sentinels get their time again."""
        self._lost_s = self._excused_change = None
        self.allow(reason, for_s)

    def stop(self) -> None:
        """Stop watching."""
        self._timer.cancel()
        self.end_round()

    def _tick(self) -> None:
        world = self._world
        self._timer = world.loop.system.later(TICK_S, self._tick)
        stamp, leader = world.stamp, world.leader
        if stamp.term != self._term:
            how = f"is led by {leader.ip}" if stamp.leader else "only passes the data on"
            world.tell(f"term {stamp.term}", how)
        if stamp.leader == leader.node.run_id and leader is not self._leader:
            self._leader, self.failovers_count = leader, self.failovers_count + 1
            self._writer.note(leader.ip, "role", RoleNote("master"))
        self._term = stamp.term
        extra_s = SICK_S if any(host.is_sick for host in world.hosts) else 0.0
        for reason, for_s in self._causes(leader):
            self.allow(reason, for_s + TICK_S + (extra_s if for_s else 0.0))

    def _causes(self, leader: Host) -> Iterator[tuple[str, float]]:
        """Yield each cause of a wait that holds now, and the time that ddq gets after it."""
        world, now_s = self._world, self._world.loop.now_s
        named, stamp = world.named, world.stamp
        if named is not self._named:
            self._named, self._lost_s = named, None
            yield f"the Sentinels have chosen {named.ip}", TERM_S
        usable = [host for host in world.hosts if self._is_usable(host)]
        leads = leader in usable and leader.node.run_id == stamp.leader
        if leads:
            self._lost_s = None
        elif named not in usable:
            self._lost_s = now_s if self._lost_s is None else self._lost_s
            is_sick = named.is_sick and named.is_open
            beyond_s = CRASH_S + SICK_S if is_sick else ELECTION_S
            if now_s < self._lost_s + world.setup.down_after_s + beyond_s:
                yield f"{named.ip} is lost or blocked, and no master has been chosen", 0.0
        present = [f"{host.ip}:{host.address[1]}" for host in usable]
        intact = [at for at, host in zip(present, usable, strict=True) if host.is_intact]
        if not leads and awaited(stamp.members, present, intact):
            yield "no term can start without a missing host", TERM_S
        in_sync = [
            h
            for h in usable
            if h is leader or (h.node.upstream.state == "up" and h.node.source == leader.address)
        ]
        is_copying = any(
            h.node.upstream.state in {"transfer", "loading"} for h in world.hosts if h.is_open
        )
        needs_all = world.setup.durability == "all"
        is_enough = (
            len(in_sync) == len(world.hosts)
            if needs_all
            else is_majority([h.ip for h in in_sync], world.ips)
        )
        if is_copying and (not is_enough or not stamp.leader):
            yield "too few nodes are in sync, and a full copy runs", COPY_S
        if (
            len(usable) < len(world.hosts)
            if needs_all
            else not is_majority([h.ip for h in usable], world.ips)
        ):
            yield "too few nodes are up", TERM_S
        if leads and leader.disk.sync_s and world.setup.syncs_always:
            yield "each write waits for the leader's slow disk", 0.0
        # One term change is due for each set of running nodes, and each choice of the Sentinels.
        promises = {host.node.config["masteruser"] for host in world.hosts if host.is_intact}
        is_changing = (
            leader.node.is_paused or leader.node.source or promises - {user_of(stamp.term)}
        )
        cause = stamp.leader, named, [host.node.run_id for host in usable]
        if (is_changing or stamp.term != self._changed_term) and cause != self._excused_change:
            self._excused_change = cause
            yield "a node returns, or the leader hands over", TERM_S
        self._changed_term = stamp.term

    _changed_term = 1

    def _is_usable(self, host: Host) -> bool:
        """Return whether a node responds, can write, and reaches a majority of the hosts."""
        world = self._world
        if not (host.is_open and host.node.process.runs) or host.disk.is_full:
            return False
        return is_majority(
            [ip for ip in world.ips if world.network.reaches(ip, host.ip)], world.ips
        )
