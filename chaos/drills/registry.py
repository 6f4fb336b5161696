"""Maps each loop of the catalogue to its drill, and plays the whole catalogue."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from chaos.drills import scheduler, topologies
from chaos.drills.catalogue import (
    LONG_SERIES_COUNT,
    LOOP_PAIRS,
    PAUSE_MIN_S,
    Loop,
    Result,
)
from chaos.drills.events import play_event
from chaos.drills.stage import Drill, play
from chaos.drills.wire import command
from chaos.simulation.store.engine import Engine, started_engine

DRILLS: Mapping[Loop, Drill] = {
    Loop.MASTER_LOOKUP: topologies.watching(command("SENTINEL", "MASTER")),
    Loop.MASTER_PROBE: topologies.watching(topologies.asks_role),
    Loop.SENTINEL_EVENTS: topologies.sentinel_events,
    Loop.HINTS: topologies.hints,
    Loop.STANDBY_HINTS: topologies.standby_hints,
    Loop.HEALTH: topologies.health,
    Loop.REPLICA_CHECK: topologies.replica_check,
    Loop.REPLICA_SETTINGS: topologies.replica_settings,
    Loop.SENTINEL_CHECK: topologies.sentinel_check,
    Loop.SETTINGS_CHECK: topologies.settings_check,
    Loop.WORKER_REPORTS: topologies.worker_reports,
    Loop.ENDPOINT: topologies.endpoint,
    Loop.SLOTS: topologies.watching(command("CLUSTER", "SLOTS")),
    Loop.LINKS: topologies.links,
    Loop.REGISTRY: scheduler.promoting("registry"),
    Loop.TOPIC_LOOKUP: scheduler.topic_lookup,
    Loop.SCAN: scheduler.promoting("survey"),
    Loop.LEADERSHIP: scheduler.promoting("acquire"),
    Loop.TAKEOVER: scheduler.takeover,
    Loop.PROMOTION: scheduler.promoting("promote"),
    Loop.MANY_TASKS: scheduler.backlog(600, 0),
    Loop.LARGE_TASKS: scheduler.backlog(24, 250_000),
    Loop.REAPING: scheduler.reaping,
    Loop.RESCAN: scheduler.rescan,
    Loop.EXPIRY: scheduler.expiry,
    Loop.CLEANUP: scheduler.cleanup,
    Loop.WORKER_COUNT: scheduler.worker_count,
}


def play_all(pairs: Iterable[str], folder: Path) -> Iterator[Result]:
    """Yield the result of each of these pairs. A real store keeps its files in ``folder``."""
    folder.mkdir(exist_ok=True)
    with started_engine(folder) as engine:
        for pair in pairs:
            if pair in LOOP_PAIRS:
                yield play_loop(pair, engine)
            else:
                yield play_event(pair, engine)


def play_loop(pair: str, engine: Engine) -> Result:
    """Give a loop each series of one error, until the loop fails to resume."""
    loop, error = LOOP_PAIRS[pair]
    if loop not in DRILLS:
        return Result(pair, is_reached=False, problem="it has no row in chaos/drills/registry.py")
    for count in loop.series:
        # In the long series, idle guards would take most of the CPU time.
        is_supervised = loop.topology == "terms" and count != LONG_SERIES_COUNT
        outcome = play(
            engine,
            DRILLS[loop],
            (error, count),
            loop.topology,
            silence_max_s=loop.silence_max_s,
            is_supervised=is_supervised,
        )
        if not outcome.errors_count:
            return Result(pair, is_reached=False, problem=outcome.crash)
        if not outcome.resumed:
            end = f"did not resume for {outcome.silence_s:g} s"
            if outcome.has_retried:
                end = f"retried, but had no effect for {outcome.silence_s:g} s"
            end = f"ended with {outcome.crash}" if outcome.crash else end
            return Result(pair, problem=f"the loop {end} after {outcome.errors_count} error(s)")
        if count == LONG_SERIES_COUNT and outcome.pause_s < PAUSE_MIN_S:
            return Result(pair, problem=f"the loop retried every {1_000 * outcome.pause_s:.1f} ms")
    return Result(pair)
