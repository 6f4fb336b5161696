"""Plays one plan, and has the checker of the chaos runs judge its history."""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.rounds import REPAIRED
from chaos.checker.judge import judge, write_results
from chaos.history.notes import PhaseNote, RunNote
from chaos.history.run_folder import Run
from chaos.history.writer import HistoryWriter
from chaos.simulation.anomalies import broken_promises, gaps
from chaos.simulation.drain import DRAIN_S, drain, save_final_state
from chaos.simulation.machine.loop import SpinError
from chaos.simulation.outcome import Finding, Outcome
from chaos.simulation.plan import Plan
from chaos.simulation.rounds import NoRecoveryError, Rounds
from chaos.simulation.store.engine import Engine
from chaos.simulation.traffic import SCHEDULERS, SERVERS, Traffic
from chaos.simulation.waits import MARGIN_S
from chaos.simulation.world import EPOCH_S, World, simulated
from ddq.errors import DdqError

BOUNDS = Bounds(recovery_ms=round(1_000 * MARGIN_S), takeover_ms=0, store_timeout_ms=0)
SPIN_RATE = 200
SPIN_S = 2
"""A process spins if it sends one peer over SPIN_RATE messages a second for longer than this."""


def play(engine: Engine, plan: Plan, folder: Path) -> Outcome:
    """Play a plan, and leave its history, its journal and its verdict in a folder."""
    run = Run(folder)
    with (
        simulated(engine, plan.setup, plan.seed) as world,
        _guards_in_timeline(world),
        HistoryWriter(run.history, start_ns=0) as writer,
    ):
        rounds = Rounds(world, writer)
        findings = rounds.findings
        try:
            world.loop.finish(_play(world, plan, run, rounds, writer))
        except Exception as error:  # noqa: BLE001 - a crash of ddq's code is a finding
            findings.append(_describe(error, world.loop.now_s))
            rounds.watcher.stop()
        digest, ended_s, timeline = world.network.digest, world.loop.now_s, list(world.timeline)
    judgement = judge(run, BOUNDS)
    write_results(run, judgement.results)
    requests = dict(broken_promises(judgement))
    findings = sorted([*findings, *requests], key=lambda each: (each.is_late, each))
    timeline += requests.get(findings[0], []) if findings else []
    return Outcome(
        plan.seed,
        digest,
        findings or list(gaps(judgement, ended_s)),
        sorted(timeline, key=lambda line: line.at_s),
        rounds.watcher.failovers_count,
        ended_s,
        judgement.results.excused_share,
    )


async def _play(world: World, plan: Plan, run: Run, rounds: Rounds, writer: HistoryWriter) -> None:
    setup, traffic = plan.setup, Traffic(world, writer)
    note = RunNote(
        1_000 * EPOCH_S,
        traffic.topics,
        "simulation",
        plan.seed,
        durability=setup.durability,
        replicas=setup.hosts_count - 1,
        one_master=True,
        down_after_ms=round(1_000 * setup.down_after_s),
        terms=setup.has_terms,
    )
    writer.note("simulation", "run", note)
    world.loop.system.start(_watch_for_spins(world))
    await rounds.until_whole()
    for name in (*SERVERS, *SCHEDULERS):
        world.start(name, world.run_server if name in SERVERS else world.run_scheduler)
    await traffic.create_topics()
    traffic.start()
    await rounds.play(plan.rounds)
    is_drained = await drain(world, traffic, rounds.findings)
    rounds.watcher.stop()
    writer.note("simulation", "phase", PhaseNote(REPAIRED))
    await save_final_state(world, traffic, run, is_drained=is_drained)
    if not is_drained:
        raise NoRecoveryError(f"the workers had not finished the tasks after {DRAIN_S:g} s")


async def _watch_for_spins(world: World) -> None:
    counts, seconds = world.network.sent_counts, Counter[tuple[str, str]]()
    while True:
        counts.clear()
        await asyncio.sleep(1.0)
        seconds = Counter({pair: seconds[pair] + 1 for pair in counts if counts[pair] > SPIN_RATE})
        if pairs := sorted(pair for pair, count in seconds.items() if count > SPIN_S):
            rates = (f"{one} sends {other} {counts[one, other]}" for one, other in pairs)
            raise SpinError(f"{'; '.join(rates)} messages a second")


@contextmanager
def _guards_in_timeline(world: World) -> Iterator[None]:
    """Add the guards' log to the timeline, and discard the logs of the other processes."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.name.startswith("ddq.node.guard.guard"):
                world.tell(f"{world.loop.current.name}:", record.getMessage().replace(":6379", ""))

    ddq, guards, handler = logging.getLogger("ddq"), logging.getLogger("ddq.node.guard"), Handler()
    level, propagates = guards.level, ddq.propagate
    ddq.addHandler(handler)
    guards.setLevel(logging.INFO)
    ddq.propagate = False
    try:
        yield
    finally:
        ddq.removeHandler(handler)
        guards.setLevel(level)
        ddq.propagate = propagates


def _describe(error: BaseException, at_s: float) -> Finding:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, SpinError | NoRecoveryError | DdqError):
        rule = "spin" if isinstance(error, SpinError) else "no recovery"
        return Finding(at_s, rule, str(error), is_late=True)
    return Finding(at_s, "crash", "".join(traceback.format_exception(error, limit=-6)).strip())
