"""Judges each time in which the store confirms no writes, by the table of waits.py.

A *disturbance* is the start or the end of a fault, or an order of a Sentinel. Each allows a wait,
and the copies that the store then needs. So a recovery that keeps undoing itself is found.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from chaos.simulation.health import Health
from chaos.simulation.host import Host
from chaos.simulation.outcome import Finding
from chaos.simulation.store.valkey import REWRITE_SHARE
from chaos.simulation.waits import (
    BLOCKING_S,
    CHOICE_S,
    COORDINATED_S,
    ELECTION_S,
    MARGIN_S,
    OVERLAP_S,
    RETURN_S,
    SICK_S,
    SILENCE_S,
    TERM_S,
    Wait,
)
from chaos.simulation.world import World

COPY_START_S = 1.0
"""A copy that has to wait for another copy begins at the master's next periodic check."""


class Outages:
    """The outages of one simulation.

    Attributes:
        overlaps: whether the faults of this round have overlapped, so that Wait.OVERLAP applies.
        began_s: when the present outage began; None while the store works.
        worked_s: since when the store has worked under its present leader.
    """

    def __init__(self, world: World, findings: list[Finding]) -> None:
        self._world, self._health, self._findings = world, Health(world), findings
        self.overlaps = False
        self.began_s: float | None = None
        self.worked_s = 0.0
        self._until_s, self._wait, self._sick_s = -math.inf, Wait.TERM, 0.0
        self._lost_s: float | None = None
        self._copies_s = self._checked_s = 0.0
        self._missed: tuple[float, Wait] | None = None

    def allow(self, wait: Wait, for_s: float) -> None:
        """Allow the store not to work for this long."""
        now_s = self._world.loop.now_s
        if now_s + for_s > self._until_s:
            if self.began_s is not None and wait is not self._wait:
                self._world.tell("the store may wait:", wait.value.case.partition(". ")[0])
            self._until_s, self._wait = now_s + for_s, wait

    def disturb(self, wait: Wait = Wait.TERM, for_s: float = TERM_S) -> None:
        """Let the recovery begin again."""
        self.allow(*((Wait.OVERLAP, max(for_s, OVERLAP_S)) if self.overlaps else (wait, for_s)))
        self._lost_s = None
        # A copy that is in flight may be for a node that does not count, or be lost to the fault.
        count = self._health.needed_count - 1 + any(map(_is_copying, self._world.hosts))
        setup = self._world.setup
        rewrite_s = REWRITE_SHARE * setup.copy_s * setup.rewrites_copy
        self._copies_s = count * (setup.copy_s + rewrite_s + COPY_START_S)

    def check(self, *, works: bool) -> None:
        """Take in the present state of the store."""
        now_s = self._world.loop.now_s
        passed_s, self._checked_s = now_s - self._checked_s, now_s
        if works:
            self.end()
            return
        if self.began_s is None:
            self.began_s, self._sick_s = now_s, 0.0
            self._world.tell("the store", "confirms no writes")
            self.allow(Wait.TERM, TERM_S)
        if any(host.is_sick for host in self._world.hosts):
            self._sick_s = SICK_S
        if not self._health.has_core():
            self.disturb(Wait.MISSING, RETURN_S + TERM_S)
        for wait, for_s in self._causes(passed_s):
            self.allow(wait, for_s)
        if self._missed is None and now_s > self._until_s + self._sick_s + MARGIN_S:
            self._missed = self._until_s + self._sick_s, self._wait
            self._world.tell("the store", "must have recovered")

    def end(self) -> None:
        """End the present outage, and report it if it was too long."""
        if self.began_s is None:
            return
        now_s = self.worked_s = self._world.loop.now_s
        if self._missed:
            limit_s, wait = self._missed
            summary = (
                f"the store confirmed no write for {now_s - self.began_s:.1f} s from "
                f"{self.began_s:.2f} s on, although enough healthy hosts reached each other. "
                f'GUARANTEES.md allows {limit_s - self.began_s:.1f} s: "{wait.value.case}"'
            )
            self._findings.append(Finding(now_s, "long outage", summary, is_late=True))
        self._world.tell("the store", "confirms writes")
        self.began_s = self._missed = self._lost_s = None

    @property
    def is_overdue(self) -> bool:
        """Return whether the present outage has exceeded its limit."""
        return self._missed is not None

    def _causes(self, passed_s: float) -> Iterator[tuple[Wait, float]]:
        """Yield each case of the table that holds, and the time that the store gets after it."""
        world, health, now_s = self._world, self._health, self._world.loop.now_s
        leader, named = world.leader, world.named
        if health.leads(leader) and health.is_slowed(leader) and leader.disk.sync_s <= BLOCKING_S:
            # Such a leader keeps its role, and each write waits for its disk.
            yield Wait.SICK, TERM_S
        if health.leads(leader) and health.is_usable(leader):
            self._lost_s = None
        elif not health.is_usable(named):
            self._lost_s = now_s if self._lost_s is None else self._lost_s
            is_silent = named.node.process.is_alive or any(world.network.cuts.values())
            limit_s = world.setup.down_after_s + ELECTION_S + SILENCE_S * is_silent
            yield Wait.LOST, min(TERM_S, self._lost_s + limit_s - now_s)
        if health.being_promoted(COORDINATED_S):
            yield Wait.COORDINATED, TERM_S
        if self._copies_s > 0 and any(map(_is_copying, world.hosts)):
            self._copies_s -= passed_s
            if self.overlaps:
                # The time of a copy is added to the time that is left.
                yield self._wait, self._until_s + passed_s - now_s
            yield Wait.COPY, CHOICE_S


def _is_copying(host: Host) -> bool:
    node = host.node
    is_copying = node.upstream.state in {"transfer", "loading"} or node.rewrite is not None
    return node.process.is_alive and is_copying
