"""Plays one plan, and has the checker of the chaos runs judge its history."""

from __future__ import annotations

import asyncio
import logging
import re
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.rounds import REPAIRED
from chaos.checker.judge import Judgement, judge, write_results
from chaos.history.notes import PhaseNote, RunNote
from chaos.history.run_folder import Run
from chaos.history.writer import HistoryWriter
from chaos.simulation.drain import DRAIN_S, drain, save_final_state
from chaos.simulation.machine.loop import SpinError
from chaos.simulation.outcome import NOT_JUDGED, Finding, Outcome
from chaos.simulation.plan import Plan
from chaos.simulation.rounds import NoRecoveryError, Rounds
from chaos.simulation.store.engine import Engine
from chaos.simulation.traffic import SCHEDULERS, SERVERS, Traffic
from chaos.simulation.world import EPOCH_S, World, simulated
from ddq.errors import DdqError

BOUNDS = Bounds(recovery_ms=250, takeover_ms=0, store_timeout_ms=0)
"""With the checker's own 250 ms, ddq has half a second after each wait of waits.py."""
SPIN_RATE = 200
SPIN_S = 2
"""A process spins if it sends one peer over SPIN_RATE messages a second for longer than this."""
_OF_LATENESS = {"G6", "G14"}
_DEADLINE_S = re.compile(r"the deadline was at ([\d.]+) s")
_STORE_MS = re.compile(r"\b(\d{13}) ms")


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
            findings.append(Finding(world.loop.now_s, *_describe(error)))
            rounds.waits.stop()
        digest, ended_s, timeline = (
            world.network.digest,
            world.loop.now_s,
            sorted(world.timeline, key=lambda line: line.at_s),
        )
    judgement = judge(run, BOUNDS)
    write_results(run, judgement.results)
    findings += _broken_promises(judgement)
    findings.sort(key=lambda each: (each.rule in _OF_LATENESS, each))
    return Outcome(
        plan.seed,
        digest,
        findings or list(_gaps(judgement, ended_s)),
        timeline,
        rounds.waits.failovers_count,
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
    rounds.waits.stop()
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
        if pair := min((pair for pair, count in seconds.items() if count > SPIN_S), default=None):
            raise SpinError(f"{pair[0]} and {pair[1]} exchange {counts[pair]} messages a second")


@contextmanager
def _guards_in_timeline(world: World) -> Iterator[None]:
    """Add the guards' log to the timeline, and discard the logs of the other processes."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.name.startswith("ddq.node.terms.guard"):
                world.tell(f"{world.loop.current.name}:", record.getMessage().replace(":6379", ""))

    ddq, guards, handler = logging.getLogger("ddq"), logging.getLogger("ddq.node.terms"), Handler()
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


def _describe(error: BaseException) -> tuple[str, str]:
    """Return the rule that an exception has broken, and a summary."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, SpinError | NoRecoveryError | DdqError):
        return "spin" if isinstance(error, SpinError) else "no recovery", str(error)
    return "crash", "".join(traceback.format_exception(error, limit=-6)).strip()


def _broken_promises(judgement: Judgement) -> Iterator[Finding]:
    """Yield each anomaly, with the time of its last evidence."""
    view = judgement.view
    ends_ns = {
        at: min(op.closed_ns, view.history.end_ns)
        for op in view.history.ops
        for at in (op.index, op.end)
    }
    entries = view.journal.entries if view.journal else []
    for promise in judgement.results.promises:
        for anomaly in promise.anomalies:
            times_s = [ends_ns[index] / 1e9 for index in anomaly["events"] if index in ends_ns]
            times_s += [entries[at].at_ms / 1e3 - EPOCH_S for at in anomaly["entries"]]
            # The store's clock is the virtual time, after the first digits.
            summary = _STORE_MS.sub(
                lambda ms: f"{int(ms[1]) / 1e3 - EPOCH_S:.3f} s", anomaly["summary"]
            )
            times_s += map(float, _DEADLINE_S.findall(summary))
            at_s = max(times_s, default=anomaly.get("at_ns", view.history.end_ns) / 1e9)
            yield Finding(at_s, promise.id, summary)


def _gaps(judgement: Judgement, at_s: float) -> Iterator[Finding]:
    results = judgement.results
    unknown = (f"{each.id}: {why}" for each in results.promises for why in each.unknown)
    return (Finding(at_s, NOT_JUDGED, why) for why in (*results.problems, *unknown))
