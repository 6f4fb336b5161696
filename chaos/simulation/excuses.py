"""Tells the checker when requests and tasks may be late.

That is the case while the store confirms no writes, or a fault holds up a server or all schedulers,
and for MARGIN_S afterwards. outages.py judges how long the store may confirm no writes.
"""

from __future__ import annotations

import math
from collections import defaultdict

from chaos.history.notes import RoundNote, StopNote
from chaos.history.writer import HistoryWriter
from chaos.simulation.waits import MARGIN_S, TAKEOVER_S
from chaos.simulation.world import World

_IN_FLIGHT_S = 0.1
"""A request that is in flight when a fault begins belongs to the excused time."""


class Excuses:
    """Writes each excused time into the history as a round, whose rest the checker judges.

    Attributes:
        until_s: the end of the newest excuse for requests, with its margin.
        takeover_s: until when a standby scheduler may be waiting for the leadership.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer = world, writer
        self.until_s = self.takeover_s = -math.inf
        self._began_s = self._takeover_began_s = 0.0
        self._reasons: defaultdict[str, float] = defaultdict(float)
        self._dead: set[str] = set()

    def extend(self, reason: str, for_s: float = 0.0) -> None:
        """Excuse everything from this moment on."""
        now_s = self._world.loop.now_s
        if now_s > self.until_s:
            self._end_round()
        if not self._reasons:
            self._began_s, self.until_s = now_s, now_s + MARGIN_S
        added_s = max(0.0, now_s + for_s + MARGIN_S - self.until_s)
        self._reasons[reason] += added_s
        self.until_s += added_s

    def set_dead(self, servers: set[str], start_s: float) -> None:
        """Excuse the requests to these servers. A server that starts gets ``start_s`` for that."""
        if servers != self._dead:
            has_started = bool(self._dead - servers)
            if self._world.loop.now_s > self.until_s:
                self._end_round()
            elif has_started:
                # A round excuses its dead servers to its end.
                left_s = self.until_s - MARGIN_S - self._world.loop.now_s
                self._end_round()
                self.extend("an earlier fault", max(0.0, left_s))
            self._dead = servers
            self.extend("a server has died or started", start_s * has_started)

    def allow_takeover(self, after_s: float = 0.0) -> None:
        """Excuse late promotions until a standby scheduler must have taken over."""
        now_s = self._world.loop.now_s
        if now_s > self.takeover_s:
            self._end_takeover()
            self._takeover_began_s = now_s
        end_s = now_s + after_s + self._world.setup.leader_lease_s + TAKEOVER_S
        self.takeover_s = max(self.takeover_s, end_s)

    def close(self) -> None:
        """Record the last excuses."""
        self._end_takeover()
        self._end_round()

    def _end_round(self) -> None:
        if self._reasons:
            began_ns = round(1e9 * self._began_s)
            note = RoundNote(
                max(0, began_ns - round(1e9 * _IN_FLIGHT_S)),
                began_ns,
                max(self._reasons, key=self._reasons.__getitem__),
                sorted(self._dead),
                {why: round(1_000 * each_s) for why, each_s in self._reasons.items()},
            )
            self._writer.note("simulation", "round", note)
            self._reasons.clear()

    def _end_takeover(self) -> None:
        if self.takeover_s > -math.inf:
            now_s = self._world.loop.now_s
            # The note says how far the takeover reaches before and after the note's own time.
            after_ms = round(1_000 * (self.takeover_s - now_s)) or 1
            before_ms = round(1_000 * (now_s - self._takeover_began_s))
            self._writer.note("scheduler", "stop", StopNote("SIGKILL", after_ms, before_ms))
            self.takeover_s = -math.inf
