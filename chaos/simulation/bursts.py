"""Sends bursts of requests at the moments of a simulation, and few requests in between.

A burst consists of *races*. In a race, a client sends a request about a task. Clients of either
server then repeat that request or send others, at the same time or right after the reply.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from chaos.checker.search.search import STATUS
from chaos.history.recorder import Recorder
from chaos.history.writer import HistoryWriter
from chaos.simulation.moves import TOPIC, Moves, Request, Subject
from chaos.simulation.plan import LEAD_S, Moment
from chaos.simulation.world import World
from ddq.client import Client, Lease, OnConflict
from ddq.errors import DdqError

PROCESS = "p0"
RACES = {Moment.FAULT: 6, Moment.HEALING: 2, Moment.PROMOTION: 2, Moment.TERM: 3}
"""The races of a burst. Any other moment gets one race."""
AIMS = ("waiting", "waiting", "leased", "leased", "used", "new")
"""The races take these kinds of id in turn, so that a large burst has every kind of write."""
RACES_PER_S, SAVED_RACES_COUNT = 1.5, 14
"""The budget of the bursts: how fast it grows, and its limit."""
REPEAT_S = 0.2
"""A moment is ignored if one of its kind was this recent."""
IDLE_S = 1.5
"""The mean time between the races that are aimed at no moment."""
REQUESTS_MAX_COUNT, DOUBTS_MAX_COUNT = 12, 4
"""An id gets no request beyond these limits, since the checker tries all orders of its requests."""
GAPS_S = (0.0, 0.0, 0.002, 0.03, 0.5, None)
"""The next request of a race follows the last one's reply, or this much later at most. So it may
share that request's barrier, or arrive before its retry."""
RUNGS_S = (0.004, 0.007, 0.010, 0.013)
"""Tasks with these delays fall due while a fault begins or ends, LEAD_S after their enqueue."""

Kind = Callable[[Subject], Request]


class Bursts:
    """The ids that the clients share, and the races on them.

    Attributes:
        subjects: by id.
    """

    def __init__(self, world: World, writer: HistoryWriter) -> None:
        self._world, self._writer = world, writer
        self._rng = rng = random.Random(f"{world.seed} bursts")
        self.moves = Moves(rng)
        self.subjects: dict[str, Subject] = {}
        self._clients: Sequence[Sequence[Client]] = ()
        self._has_keys = rng.random() < 0.7
        self._replayed_share = rng.choice((0.0, 0.1, 0.2))
        self._key_limit = rng.choice((0, 0, 1, 2)) * (world.setup.shards_count == 1)
        self._numbers = itertools.count(1)
        self._aims = itertools.cycle(rng.sample(AIMS, len(AIMS)))
        self._waiting: list[Subject] = []
        self._recent: list[Subject] = []
        self._held: list[tuple[Subject, asyncio.Event]] = []
        self._budget, self._budget_at_s = float(SAVED_RACES_COUNT), 0.0
        self._moments_s: dict[Moment, float] = {}
        self._stopped = asyncio.Event()

    async def run(self, clients: Sequence[Sequence[Client]]) -> None:
        """Send requests through these clients of each server until ``stop``; runs in PROCESS."""
        self._clients = clients
        self._world.listeners.append(self._burst)
        while await self.rest(self._rng.uniform(0, 2 * IDLE_S)):
            self._start(self._race_on_any(0.0))

    async def rest(self, duration_s: float) -> bool:
        """Sleep and return True, unless ``stop`` comes first."""
        return not await _is_set_within(self._stopped, duration_s)

    def stop(self) -> None:
        """Begin no further race, and let the workers ack what they hold."""
        self._stopped.set()
        for _, is_wanted in self._held:
            is_wanted.set()

    def new_subject(self) -> Subject:
        """Return an unused id. Neighbouring ids share a key."""
        count, options = len(self.subjects), dict[str, Any]()
        if self._has_keys and count // 4 % 3:
            options["key"] = f"k{count // 4}"
            options |= {"key_limit": self._key_limit} if self._key_limit else {}
        subject = Subject(f"p{count}", options)
        self.subjects[subject.id] = subject
        return subject

    def offer(self, subject: Subject) -> None:
        """Offer the races a task that is known to wait."""
        self._waiting.append(subject)

    async def hold(self, lease: Lease, lease_s: float) -> bool:
        """Keep a lease for the next burst or for a while. Return whether the worker must ack it."""
        rng, subject = self._rng, self.subjects.get(lease.id)
        if subject is None or self._stopped.is_set() or not _has_room(subject):
            return True
        if subject.leases and rng.random() < 0.6:
            # The holder of a superseded lease reports while the new lease lasts.
            self._start(self._send(subject, rng.choice(self.moves.on_leases)(subject)))
        subject.leases.append(lease)
        if rng.random() < 0.15:
            self._start(self._cancel_during_run(subject))
            return False
        self._held.append(held := (subject, asyncio.Event()))
        # The lease lasts, ends at this instant, has ended, or has been superseded.
        is_late = rng.random() < 0.25
        late_s = rng.choice((-LEAD_S, 0.03, 0.3)) if is_late else -0.1
        try:
            await _is_set_within(held[1], lease_s + late_s)
        finally:
            if is_mine := held in self._held:
                self._held.remove(held)
        if is_mine and not self._stopped.is_set() and (is_late or rng.random() < 0.15):
            self._start(self._race(subject, rng.choice(self.moves.on_leases), 0.0))
            return False
        return is_mine

    # Bursts

    def _burst(self, moment: Moment) -> None:
        rng, now_s = self._rng, self._world.loop.now_s
        if self._stopped.is_set() or now_s < self._moments_s.get(moment, -math.inf) + REPEAT_S:
            return
        self._moments_s[moment] = now_s
        earned = (now_s - self._budget_at_s) * RACES_PER_S
        self._budget, self._budget_at_s = min(SAVED_RACES_COUNT, self._budget + earned), now_s
        # A burst takes at most half of the budget, so that the later moments get their share.
        count = min(RACES.get(moment, 1), math.ceil(self._budget / 2))
        self._budget -= count
        for _ in range(count):
            # A server sends nothing while a barrier hangs, so the first requests matter most.
            is_late = rng.random() < 0.15
            after_s = rng.uniform(0, 1.0) if is_late else rng.uniform(0.2, 1.1) * LEAD_S
            self._start(self._race_on_any(after_s))
        if moment is Moment.HEALING or (moment is Moment.FAULT and count > 2):
            self._start(self._make_work_due(moment))

    async def _make_work_due(self, moment: Moment) -> None:
        """Let tasks fall due so closely that even a deposed scheduler finds one."""
        delays_s = RUNGS_S if moment is Moment.HEALING else RUNGS_S[1::2]
        tasks = [
            self.moves.task(
                Subject(f"d{next(self._numbers)}", {}), OnConflict.FAIL, timedelta(seconds=delay_s)
            )
            for delay_s in delays_s
        ]
        with suppress(DdqError):
            await self._recorder().enqueue_batch(TOPIC, tasks, timeout_s=0.5)

    def _race_on_any(self, after_s: float) -> Coroutine[Any, Any, None]:
        """Return a race on a leased, a waiting, a used or a new id."""
        rng, moves, aim = self._rng, self.moves, next(self._aims)
        self._recent = [each for each in self._recent[-6:] if _has_room(each)]
        if aim == "leased" and self._held:
            subject, is_wanted = self._held.pop(rng.randrange(len(self._held)))
            is_wanted.set()
            kinds = moves.on_leases if rng.random() < 0.7 else [*moves.on_tasks, moves.reuse]
        elif aim in {"leased", "waiting"} and self._waiting:
            subject = self._waiting.pop()
            kinds = [moves.cancel] if rng.random() < 0.5 else moves.on_tasks
        elif aim != "new" and self._recent:
            subject, kinds = rng.choice(self._recent), [*moves.on_tasks, moves.reuse, moves.reuse]
        else:
            subject, kinds = self.new_subject(), [moves.create, moves.create, moves.enqueue]
        return self._race(subject, rng.choice(kinds), after_s)

    # Races

    async def _race(self, subject: Subject, kind: Kind, after_s: float) -> None:
        rng = self._rng
        self._recent.append(subject)
        await self.rest(after_s)
        # At FAST, a failover may lose the store's record of a request.
        if rng.random() < self._replayed_share and self._world.setup.durability != "fast":
            await self._replay(subject)
            return
        first = kind(subject)
        sent = self._start(self._send(subject, first))
        for _ in range(rng.choice((1, 1, 2, 3))):
            await asyncio.wait([sent], timeout=rng.choice(GAPS_S))
            is_repeat = rng.random() < 0.4
            request = first if is_repeat else rng.choice(self._rivals(subject, kind))(subject)
            sent = self._start(self._send(subject, request))

    async def _cancel_during_run(self, subject: Subject) -> None:
        """Cancel a leased task, perhaps give it a successor, and end its lease in any way."""
        rng, moves = self._rng, self.moves
        await self._send(subject, rng.choice((moves.cancel, moves.cancel_by_key))(subject))
        if rng.random() < 0.5:
            await self._send(subject, rng.choice((moves.reuse, moves.create_again))(subject))
        # After a read, the lease expires.
        ends = (moves.ack, moves.nack, moves.release, moves.snooze, moves.run_again, moves.read)
        await self._race(subject, rng.choice(ends), 0.0)

    def _rivals(self, subject: Subject, kind: Kind) -> list[Kind]:
        """Return the kinds of request that would show or undo the effect of this kind."""
        moves = self.moves
        if kind in {moves.cancel, moves.cancel_by_key}:
            return [*[moves.reuse] * 3, moves.read, moves.create, moves.create_again, moves.cancel]
        if kind == moves.nack:
            return [moves.redrive, moves.redrive, moves.reuse, moves.read, *moves.on_leases]
        with_token = moves.on_leases if subject.leases else []
        return [*moves.on_tasks, *with_token, moves.read, moves.read, moves.reuse]

    async def _replay(self, subject: Subject) -> None:
        """Repeat an answered request with its request id, after the task id has been reused."""
        request = self.moves.replayable(subject)
        if await self._send(subject, request):
            await self._send(subject, self.moves.reuse(subject))
            # The history lacks the duplicate, so any effect is one that no client has requested.
            with suppress(DdqError):
                await request(self._recorder().unrecorded)
            await self._send(subject, self.moves.read(subject))

    async def _send(self, subject: Subject, request: Request) -> bool:
        """Send a request unless the id has had enough. Return whether the store has answered it."""
        if not _has_room(subject):
            return False
        recorder = self._recorder()
        subject.requests_count += 1
        subject.doubts_count += 1
        try:
            await request(recorder)
        except DdqError as error:
            return error.reason in STATUS
        finally:
            subject.doubts_count -= not recorder.unknowns
        return True

    def _recorder(self) -> Recorder:
        server = self._rng.randrange(len(self._clients))
        client = self._rng.choice(self._clients[server])
        return Recorder(self._writer, client, f"p{server}h{next(self._numbers)}")

    def _start(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        return self._world.processes[PROCESS].start(work)


def _has_room(subject: Subject) -> bool:
    return subject.requests_count < REQUESTS_MAX_COUNT and subject.doubts_count < DOUBTS_MAX_COUNT


async def _is_set_within(event: asyncio.Event, timeout_s: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    return event.is_set()
