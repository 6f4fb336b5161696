"""Plays one plan, and has the checker of the chaos runs judge its history."""

from __future__ import annotations

import asyncio
import time
import traceback
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Literal

from redis.asyncio import Redis

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.rounds import REPAIRED
from chaos.checker.judge import Judgement, judge, write_results
from chaos.history.final import collect_final
from chaos.history.notes import FaultNote, PhaseNote, RunNote, StopNote
from chaos.history.run_folder import Run
from chaos.history.writer import HistoryWriter
from chaos.simulation.faults import Injection
from chaos.simulation.host import Host
from chaos.simulation.machine.loop import SpinError
from chaos.simulation.outcome import Finding, Outcome
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.store.engine import Engine
from chaos.simulation.traffic import SCHEDULERS, SERVERS, TOPIC, Traffic
from chaos.simulation.waits import STORM_S, Waits
from chaos.simulation.world import EPOCH_S, World, simulated
from chaos.systems.ddq.journal import write_journal

BOUNDS = Bounds(recovery_ms=250, takeover_ms=0, store_timeout_ms=0)
"""With the checker's own 250 ms, ddq has half a second after each wait of waits.py."""
CALM_S = 2.0
"""How long a round continues after its last wait."""
TAKEOVER_S = 2.0
"""G6 gives a standby this long beyond the leadership timeout."""
REJOIN_S = 20.0
"""The time for all nodes to be in the term and in sync, besides one full copy for each node."""
REST_S = 70.0
"""Longer than the Sentinels take to leave TILT and to give up a failover."""
WAIT_MAX_S = 120.0
DRAIN_S = 30.0
SPIN_RATE = 100
SPIN_S = 2
"""A process spins if it sends one peer over SPIN_RATE messages a second for longer than this."""


class _StopError(Exception):
    """A finding after which the run cannot go on."""


class _Play:
    def __init__(self, world: World, plan: Plan, run: Run) -> None:
        self._world, self._plan, self._run, self._loop = world, plan, run, world.loop
        self._writer = HistoryWriter(run.history, start_ns=0)
        self._traffic = Traffic(world, self._writer)
        self._damaged: dict[Host, str] = {}
        self._takeover_s = 0.0
        self.findings: list[Finding] = []
        self.waits: Waits | None = None

    def _find(self, rule: str, summary: str) -> None:
        self.findings.append(Finding(rule, summary, self._loop.now_s))

    async def _until(self, holds: Callable[[], object], limit_s: float) -> bool:
        end_s = self._loop.now_s + limit_s
        while not holds() and self._loop.now_s < end_s:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.1)
        return bool(holds())

    async def play(self) -> None:
        world, writer, setup = self._world, self._writer, self._plan.setup
        note = RunNote(
            1_000 * EPOCH_S,
            {TOPIC: self._traffic.topic},
            "simulation",
            self._plan.seed,
            durability=setup.durability,
            replicas=setup.hosts_count - 1,
            one_master=True,
            down_after_ms=round(1_000 * setup.down_after_s),
            terms=True,
        )
        with writer:
            writer.note("simulation", "run", note)
            await self._until_whole()
            for name in SERVERS:
                world.start(name, world.run_server)
            for name in SCHEDULERS:
                world.start(name, world.run_scheduler)
            await self._traffic.create_topic()
            self._traffic.start()
            watching = self._loop.system.start(self._watch_for_spins())
            waits = self.waits = Waits(world, writer)
            waits.begin("the start", 0.0)
            await asyncio.sleep(1.0)
            for each in self._plan.rounds:
                await (self._storm if each.is_storm else self._single)(each, waits)
                await self._until_whole()
            self._traffic.is_producing = False
            is_drained = await self._drain()
            watching.cancel()
            waits.stop()
            writer.note("simulation", "phase", PhaseNote(REPAIRED))
            for name in world.processes.keys() - set(SERVERS):
                world.processes[name].kill()
            await asyncio.sleep(0.01)
        async with Redis(host=world.leader.ip, protocol=2) as store:
            trimmed = await write_journal(self._run.journal, store, {TOPIC: 1})
        client = self._traffic.client()
        self._run.write_final(
            await collect_final(client, [TOPIC], drained=is_drained, trimmed=trimmed)
        )
        self._run.write_problems([] if is_drained else [f"it was not drained within {DRAIN_S:g} s"])

    async def _drain(self) -> bool:
        client, end_s = self._traffic.client(), self._loop.now_s + DRAIN_S
        while self._loop.now_s < end_s:
            await asyncio.sleep(0.5)
            counts = (await client.stats(TOPIC)).shards[0].counts
            if not (counts.scheduled or counts.ready or counts.leased):
                return True
        return False

    async def _until_whole(self) -> None:
        world = self._world
        limit_s = REJOIN_S + len(world.hosts) * world.setup.copy_s
        if not await self._until(lambda: world.is_whole, limit_s + REST_S):
            raise _StopError(
                f"the store was not whole after {limit_s + REST_S:g} s without a fault"
            )

    async def _recover(self, waits: Waits, *, is_lasting: bool = False) -> None:
        """Wait until the calm seconds are over. A lasting fault may make ddq wait for its end."""

        def is_over() -> bool:
            return self._loop.now_s > max(waits.until_s, self._takeover_s) + CALM_S

        limit_s = 4 * self._world.setup.down_after_s + 4 if is_lasting else WAIT_MAX_S
        if (
            not await self._until(is_over, limit_s + self._world.setup.leader_lease_s)
            and not is_lasting
        ):
            raise _StopError(f"the store kept waiting for {limit_s:g} s without a fault")

    def _inject(self, fault: Fault) -> Injection:
        injection = Injection(self._world, fault, self._damaged)
        self._world.tell(f"FAULT {fault.number}:", str(injection))
        self._note(injection, "inject")
        return injection

    def _heal(self, injection: Injection) -> None:
        injection.heal()
        self._world.tell(f"fault {injection.fault.number}", "ends")

    def _note(self, injection: Injection, phase: Literal["inject", "heal"]) -> None:
        fault = injection.fault
        note = FaultNote(
            fault.kind, fault.target, phase, detail=str(injection), number=str(fault.number)
        )
        self._writer.note("simulation", "fault", note)

    def _allow_takeover(self) -> None:
        takeover_s = self._world.setup.leader_lease_s + TAKEOVER_S
        self._takeover_s = self._loop.now_s + takeover_s
        self._writer.note("scheduler", "stop", StopNote("SIGKILL", round(1_000 * takeover_s)))

    async def _single(self, single: Round, waits: Waits) -> None:
        world, (fault,) = self._world, single.faults
        await self._until(self._is_at_rest, REST_S)
        await self._recover(waits)
        await asyncio.sleep(fault.begin_s)
        first_line, failovers_count = len(world.timeline), waits.failovers_count
        waits.end_round()
        injection = self._inject(fault)
        self._note(injection, "heal")
        waits.begin("the fault itself", injection.wait_s)
        if fault.target == "scheduler":
            self._allow_takeover()
        waits.dead += [injection.name] * (fault.kind == "kill" and fault.target == "server")
        await self._recover(waits, is_lasting=True)
        self._heal(injection)
        waits.begin("the end of the fault", 0.0)
        await self._until_whole()
        if waits.dead:
            waits.end_round()
            waits.dead.clear()
        if injection.is_mild:
            await self._recover(waits)
            lines = [line for line in world.timeline[first_line:] if "begins a f" in line.text]
            if lines or waits.failovers_count > failovers_count:
                cause = lines[0].text if lines else "another node leads"
                self._find("needless failover", f"ddq should ride out {injection}, but {cause}")

    def _is_at_rest(self) -> bool:
        """Return whether the store is whole, and the Sentinels would act on a new fault at once."""
        world, now_s = self._world, self._loop.now_s
        return world.is_whole and all(
            not (
                each.is_tilted
                or each.failover
                or now_s < each.tried_s + 2 * each.failover_timeout_s
            )
            and each.named == world.named.address
            and all(
                w.is_connected and w.asked_s is None
                for w in (each.master, *each.replicas, *each.peers)
            )
            for each in (host.sentinel for host in world.hosts)
        )

    async def _storm(self, storm: Round, waits: Waits) -> None:
        async def play(fault: Fault) -> None:
            await asyncio.sleep(fault.begin_s)
            injection = self._inject(fault)
            await asyncio.sleep(fault.hold_s or 0.0)
            self._heal(injection)
            self._note(injection, "heal")

        await self._recover(waits)
        end_s = max(fault.begin_s + (fault.hold_s or 0.0) for fault in storm.faults)
        waits.begin("overlapping faults", end_s)
        await asyncio.gather(*map(play, storm.faults))
        waits.begin("overlapping faults", STORM_S)
        if any(
            fault.target == "scheduler" or fault.kind == "partition-host" for fault in storm.faults
        ):
            self._allow_takeover()

    async def _watch_for_spins(self) -> None:
        counts, seconds = self._world.network.sent_counts, Counter[tuple[str, str]]()
        while True:
            counts.clear()
            await asyncio.sleep(1.0)
            seconds = Counter(
                {pair: seconds[pair] + 1 for pair in counts if counts[pair] > SPIN_RATE}
            )
            for pair in sorted(pair for pair, count in seconds.items() if count > SPIN_S):
                raise SpinError(f"{pair[0]} sends {counts[pair]} messages a second to {pair[1]}")


def play(engine: Engine, plan: Plan, folder: Path) -> Outcome:
    """Play a plan, and leave its history, its journal and its verdict in a folder."""
    run, began_s = Run(folder), time.process_time()
    with simulated(engine, plan.setup, plan.seed) as world:
        playing = _Play(world, plan, run)
        findings = playing.findings
        try:
            world.loop.finish(playing.play())
        except (_StopError, SpinError) as error:
            rule = "spin" if isinstance(error, SpinError) else "no recovery"
            findings.append(Finding(rule, str(error), world.loop.now_s))
        except Exception as error:  # noqa: BLE001 - a crash of ddq's code is a finding
            findings.append(Finding("crash", _describe(error), world.loop.now_s))
        digest, ended_s = world.network.digest, world.loop.now_s
        is_judged = run.final.exists()
        timeline = sorted(world.timeline, key=lambda line: line.at_s)
    excused_share = 0.0
    if is_judged:
        judgement = judge(run, BOUNDS)
        write_results(run, judgement.results)
        findings += _broken_promises(judgement)
        excused_share = judgement.results.excused_share
    return Outcome(
        plan.seed,
        digest,
        sorted(findings, key=lambda each: each.at_s),
        timeline,
        failovers_count=playing.waits.failovers_count if playing.waits else 0,
        virtual_s=ended_s,
        excused_s=excused_share * ended_s,
        cpu_s=time.process_time() - began_s,
    )


def _describe(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return "".join(traceback.format_exception(error, limit=-6)).strip()


def _broken_promises(judgement: Judgement) -> list[Finding]:
    results, view = judgement.results, judgement.view
    assert view.journal is not None
    begins_ns = {op.index: op.begin_ns for op in view.history.ops} | {
        op.end: op.begin_ns for op in view.history.ops
    }
    findings = []
    for promise in results.promises:
        for anomaly in promise.anomalies:
            times_s = [begins_ns[index] / 1e9 for index in anomaly["events"] if index in begins_ns]
            times_s += [view.journal.entries[at].at_ms / 1e3 - EPOCH_S for at in anomaly["entries"]]
            findings.append(
                Finding(
                    promise.id,
                    anomaly["summary"],
                    max(times_s, default=anomaly.get("at_ns", 0) / 1e9),
                )
            )
    unknown = [
        *results.problems,
        *(f"{each.id}: {why}" for each in results.promises for why in each.unknown),
    ]
    return findings or [Finding("not judged", why, 0.0) for why in unknown]
