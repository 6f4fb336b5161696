"""Plays one round of a storm: overlapping faults, one lasting fault, the recovery, the repair."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

from chaos.clusters import ClusterError
from chaos.clusters.process.terms import have_joined
from chaos.eventually import NotYetError
from chaos.faults.model import Evidence
from chaos.faults.nemesis import FaultEvent, FaultPhase, Schedule, Step, play
from chaos.faults.slow_copies import SlowCopies
from chaos.faults.stranding import STRAND
from chaos.history.notes import RoundNote
from chaos.history.run_folder import Run
from chaos.plan.scenarios.decks import LASTING, RESTART_BEFORE
from chaos.plan.scenarios.storm import faults_ms, takes_a_node
from chaos.runner.background import in_background
from chaos.runner.copies import Copies
from chaos.runner.recovery_clock import CALM_MS, RecoveryClock
from chaos.runner.session import RecordedSession
from chaos.runner.starvation import was_starved

SLOW_ROUNDS_COUNT = 3
"""Only these first rounds have slow copies, because each such round waits for one or two copies."""
_IN_SYNC_TIMEOUT_S = 0.5
_HAND_OVER_S = 3.0


class Rounds:
    """Plays rounds, and records them for chaos/checker/excuses/rounds.py.

    Args:
        slow_copies: given in a storm with slow copies.

    Attributes:
        judged_count: the rounds that had a lasting fault and enough CPU, up to their deadline.
        verified: the steps that have had their effect; a lasting fault must also be judged.
        unjudged: the names of the lasting faults that were injected, but never judged.
        starved: the lasting fault of the last round, if that round lacked CPU.
        needs_a_round: whether a round has lacked CPU, and no later round was judged.
    """

    def __init__(self, session: RecordedSession, slow_copies: SlowCopies | None = None) -> None:
        self._session, self._slow_copies = session, slow_copies
        self._copies = (
            Copies(session.sentinel, session.plan.effective_mode) if slow_copies else None
        )
        self._began_ns = self._injected_ns = session.writer.now_ns()
        self._hit: list[str] = []
        self._is_whole = True
        self.judged_count = 0
        self.verified: list[Step] = []
        self.unjudged: set[str] = set()
        self.starved: Step | None = None
        self.needs_a_round = False

    async def play(self, schedule: Schedule) -> Schedule:
        """Play one round with its first stranding and lasting fault; return the played steps."""
        session, context = self._session, self._session.deployment.context
        has_slow_copies = all(step.round <= SLOW_ROUNDS_COUNT for step in schedule.steps)
        self._slow_down_copies(has_slow_copies)
        lasting = next((step for step in schedule.steps if step.stays), None)
        # While a node lacks data, another damaged disk would exceed what ddq promises.
        brief = schedule.only(lambda step: not step.stays and self._is_whole)
        stranding = next((step for step in brief.steps if step.kind == STRAND), None)
        # A stranded leader's outage stops all handlers, so a card that needs one cannot wait.
        opening = [stranding, *filter(_needs_a_handler, brief.steps)] if stranding else []
        played = await play(brief.only(lambda step: step in opening), context, self._record)
        brief = brief.only(lambda step: step.kind != STRAND and step not in opening)
        length_ms = faults_ms(schedule.down_after_ms, session.plan.leader_lease_ms)
        played = played.then(await play(brief, context, self._record, length_ms=length_ms))
        self.starved = None
        if lasting and takes_a_node(lasting.target):
            await self._prepare_loss(schedule, lasting)
            self._slow_down_copies(has_slow_copies)
        if session.has_stalled:
            return played
        staying = schedule.only(lambda step: step is lasting)
        is_of_leader = lasting is not None and lasting.target.startswith("master")
        is_aimed = not is_of_leader or await self._is_leader_named()
        self._injected_ns = session.writer.now_ns()
        await play(staying, context, self._record, session.staying)
        is_judged = await self._recover(lasting if session.faults.staying else None)
        self._slow_down_copies(False)
        if lasting and session.faults.staying:
            self.judged_count += is_judged
            if is_judged and is_aimed:
                self.verified.append(lasting)
            self.unjudged.add(_described(lasting))
            self.unjudged -= {_described(step) for step in self.verified if step.stays}
            await session.repair(waits=False)
        if not session.has_stalled:
            await self._let_nodes_rejoin()
        return played.then(staying)

    def _slow_down_copies(self, is_on: bool) -> None:
        """Copies are fast for the lone restart and the repair, which the storm only waits for."""
        if self._slow_copies:
            self._slow_copies.is_on = is_on

    async def _prepare_loss(self, schedule: Schedule, lasting: Step) -> None:
        session = self._session
        await self._let_nodes_rejoin()
        # A leader that is about to hand over would not be missed.
        with contextlib.suppress(ClusterError):
            await session.sentinel.wait_until_in_sync(_HAND_OVER_S)
        if self._is_whole and (kind := RESTART_BEFORE.get(lasting.target)):
            self._slow_down_copies(False)
            restart = Step(kind, "replica", settle=False, limit_ms=lasting.limit_ms)
            alone = replace(schedule, tracks=((restart,),))
            await play(alone, session.deployment.context, self._record)
            await self._let_nodes_rejoin()

    async def _is_leader_named(self) -> bool:
        cluster = self._session.sentinel
        with contextlib.suppress(ClusterError):
            return await cluster.serving_master() == await cluster.master()
        return False

    def _record(self, event: FaultEvent) -> None:
        self._session.faults.record(event)
        if event.phase is FaultPhase.VERIFIED and not event.step.stays:
            self.verified.append(event.step)
        elif event.phase is FaultPhase.INJECTED:
            self._hit, self._injected_ns = _names(event.evidence), self._session.writer.now_ns()

    async def _recover(self, lasting: Step | None) -> bool:
        session, hit = self._session, self._hit if lasting else []
        nodes = frozenset(node for node in session.sentinel.nodes if node.name in hit)
        is_slow = lasting is not None and lasting.kind == "slow-disk"
        # A stopped guard is named by its node, which goes on running.
        is_lost = lasting is not None and takes_a_node(lasting.target) and not is_slow
        clock = RecoveryClock(
            session.sentinel,
            session.plan.bounds(),
            session.writer.now_ns,
            session.faults.probe,
            started_ns=self._injected_ns,
            lost=nodes if is_lost else frozenset(),
            slow=nodes if is_slow else frozenset(),
            copies=self._copies,
        )
        now_ns = session.writer.now_ns
        session.inspect_while(lambda: now_ns() >= clock.deadline_ns)
        try:
            await clock.run()
        finally:
            session.inspect_while(bool)
        return await self._end_round(clock, lasting, hit)

    async def _was_starved(self, clock: RecoveryClock) -> bool:
        waits = Run(self._session.deployment.folder).waits
        for begin_ns in clock.deadline_ns, clock.started_ns:
            length_ns = self._session.writer.now_ns() - begin_ns
            if length_ns > 0 and await in_background(was_starved, waits, length_ns):
                return True
        return False

    async def _let_nodes_rejoin(self) -> None:
        """Give restarted nodes the recovery limit to catch up; until then they count as lost.

        The store's state can only shorten this wait. A wait that reaches its limit is judged as a
        round of its own, and the storm then continues as if the nodes had rejoined.
        """
        session = self._session
        clock = RecoveryClock(
            session.sentinel,
            session.plan.bounds(),
            session.writer.now_ns,
            session.faults.probe,
            copies=self._copies,
        )
        self._is_whole = await clock.run(self._have_rejoined)
        if not self._is_whole:
            await self._end_round(clock, None, [])
            self._is_whole = await self._have_rejoined()

    async def _have_rejoined(self) -> bool:
        cluster = self._session.sentinel
        with contextlib.suppress(ClusterError, NotYetError):
            if cluster.has_terms:
                return await have_joined(cluster, cluster.data)
            await cluster.wait_until_in_sync(_IN_SYNC_TIMEOUT_S)
            return True
        return False

    async def _end_round(self, clock: RecoveryClock, lasting: Step | None, hit: list[str]) -> bool:
        """Record the round, and return whether it has reached its deadline with enough CPU."""
        writer = self._session.writer
        if is_judged := writer.now_ns() > clock.deadline_ns:
            try:
                await asyncio.wait_for(self._session.faults.probe(), CALM_MS / 1_000)
            except TimeoutError:
                self._session.has_stalled = True
        name = _described(lasting) if lasting else ""
        note = RoundNote(self._began_ns, clock.started_ns, name, hit, dict(clock.postponed_ms))
        writer.note("harness", "round", note)
        self._began_ns = writer.now_ns()
        if await self._was_starved(clock):
            self.starved, self.needs_a_round = lasting or self.starved, True
            return False
        if is_judged:
            self.needs_a_round = False
        return is_judged


def _needs_a_handler(step: Step) -> bool:
    return step.tries > 0 and bool(step.strength.get("busy"))


def _described(step: Step) -> str:
    names = (name for card, name in LASTING.items() if (step.kind, step.target) in card)
    return next(names, f"{step.kind} {step.target}")


def _names(evidence: Evidence) -> list[str]:
    """Return the nodes or processes that an injection has hit."""
    hit = evidence.get("killed") or evidence.get("paused") or evidence.get("node") or []
    return hit if isinstance(hit, list) else [str(hit)]
