"""Sets up the end-to-end application on ddq: its topics, its drivers and its gates.

The application runs beside the recorded workload. Its *drivers* are its processes, a producer and
two workers, and are unrelated to the driver of lifecycle.py. Its *gates* are the minimum counts of
events that a VALID run needs.

Every scripted scenario runs the same simple application, to which a storm adds attempts that end in
every way. A generated run draws a ``Design``, the application's topics and features, from the seed.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import msgspec

from chaos.application.driver import DRIVER_MODULE
from chaos.application.driver_process import DriverCommand
from chaos.application.generator import (
    Design,
    TopicDesign,
    sigterms,
    streams,
)
from chaos.application.generator.design import MAIN_TOPIC
from chaos.application.generator.endings import ending_design, ending_streams
from chaos.application.run import Application
from chaos.application.traffic import bursts
from chaos.checker.end_to_end import Calm, check
from chaos.checker.end_to_end.calm import LONG_HANDLERS, STARTS_JUDGED
from chaos.checker.end_to_end.endings import ENDINGS
from chaos.checker.end_to_end.log import SERIES_RUNS
from chaos.history import notes
from chaos.history.application import Declaration, Series, Topic, read_events
from chaos.history.run_folder import Run
from chaos.mutants import LAUNCH_MODULE
from chaos.plan.features import RETENTION_MS
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.catalogue import STORM, scenario
from chaos.systems.ddq.processes import ProcessSystem
from chaos.workloads.actor import ms
from ddq.client import Client, TopicSettings

RATE = 25.0
"""Tasks per second of a scripted scenario's application, in addition to the recorded workload."""
GENERATED_RATE = 10.0
"""Tasks per second on a generated application's main topic. Its other topics add more."""
_GATES = {
    "tasks handled": 30,
    "tasks cancelled": 3,
    "handlers failed": 3,
    "requests merged": 5,
    "acks of the sync-worker": 5,
    "acks of the async-worker": 5,
    STARTS_JUDGED: 30,
}
_FEATURE_GATES = {
    "long-handlers": LONG_HANDLERS,
    "sigterm": "handlers stopped",
    "ordered-calls": "calls judged for their order",
    "keys": "cancels by key",
    "recurring": "occurrences handled",
}


def generated_design(plan: RunPlan) -> Design | None:
    """Draw the application's topics and features from the seed; None in a scripted scenario."""
    return scenario(plan.scenario).application(plan)


def application_gates(plan: RunPlan) -> dict[str, int]:
    """Return the minimum count of each event that the application must produce."""
    design = generated_design(plan)
    drawn = [gate for name, gate in _FEATURE_GATES.items() if design and name in design.features]
    large = ["large payloads"] if "large-payloads" in plan.variant else []
    endings = (*ENDINGS, SERIES_RUNS) if _storm_design(plan) else ()
    return _GATES | dict.fromkeys([*drawn, *large, *endings], 1)


def meets_gates(plan: RunPlan, run: Run, calm_since_ms: float) -> bool:
    """Return whether the application has already produced each event often enough for VALID."""
    calm = Calm(calm_since_ms, time.time() * 1_000, plan.bounds().lateness_ms)
    counts = check(read_events(run.application), calm=calm).counts
    return all(counts[name] >= least for name, least in application_gates(plan).items())


def application_topics(plan: RunPlan) -> dict[str, TopicSettings | None]:
    """Return the settings of the application's topics by name. None means the defaults."""
    return {topic.name: topic.settings for topic in _topics(plan)}


def _topics(plan: RunPlan) -> list[TopicDesign]:
    design = generated_design(plan) or _storm_design(plan)
    return design.topics if design else _main_topics(plan)


def _storm_design(plan: RunPlan) -> Design | None:
    return ending_design(plan.seed, _main_topics(plan)) if plan.scenario == STORM.name else None


def _main_topics(plan: RunPlan) -> list[TopicDesign]:
    tuned = TopicSettings()
    if "short-retention" in plan.variant:
        tuned = replace(tuned, tombstone_retention=timedelta(milliseconds=RETENTION_MS))
    if "limits" in plan.variant:
        tuned = replace(tuned, max_leased=6, max_leases_per_second=40, journal=True)
    more = [] if tuned == TopicSettings() else [TopicDesign("tuned", "main", settings=tuned)]
    return [TopicDesign(MAIN_TOPIC, "main"), *more]


async def create_topics(plan: RunPlan, client: Client) -> dict[str, notes.TopicSettings]:
    """Create the application's topics, and return their settings as the history records them.

    A topic's delivery limits are recorded only if it has a journal, because the checker of G5 needs
    the journal to verify them.
    """
    noted = {}
    for topic in _topics(plan):
        own = topic.settings
        noted[topic.name] = notes.TopicSettings(topic.shards)
        if own is not None and own.journal:
            noted[topic.name].max_leased = own.max_leased or 0
            noted[topic.name].max_leases_per_second = own.max_leases_per_second or 0
        # A topic with default settings is left for the first enqueue to create, except in a run
        # with an operator's own configuration.
        if own is not None or plan.setup:
            await client.create_topic(topic.name, shards=topic.shards, settings=own)
    return noted


def ddq_application(plan: RunPlan, system: ProcessSystem, run: Run) -> Application:
    """Return the run's application: a producer, a sync worker and an async worker."""
    program = [sys.executable, "-m", DRIVER_MODULE]
    if plan.mutation:
        program[1:1] = ["-m", LAUNCH_MODULE, plan.mutation]
    of_storm = _storm_design(plan)
    design = generated_design(plan) or of_storm
    if design and plan.mutation:
        # The children of `ddq work` would run without the mutation, and could hide it.
        design.processes = 0
    arguments = save_design(design, run.design) if design else list(application_topics(plan))

    def command(role: str, first_api: int) -> DriverCommand:
        apis = list(system.reached_addresses)
        address = f"ipv4:{','.join(apis[first_api:] + apis[:first_api])}"
        return DriverCommand(role, [*program, role, address, *arguments], system.client_env)

    # Faults aimed at an API server hit the first running one. The two workers prefer different
    # servers, and the seed decides whether the sync or the async worker loses its server.
    workers = [command("sync-worker", plan.seed % 2), command("async-worker", 1 - plan.seed % 2)]
    producer, large = command("producer", 0), "large-payloads" in plan.variant
    if design is not None and of_storm is None:
        return generated_application(design, run.application, producer, workers, large=large)
    on_stop = of_storm.on_stop if of_storm else ()
    return Application(
        run.application,
        producer,
        workers,
        bursts(f"{plan.scenario}/{plan.seed}", large_payloads=large, on_stop=on_stop),
        RATE * scenario(plan.scenario).rate_share,
        declarations=list(_declared(_topics(plan))),
        streams=ending_streams(of_storm) if of_storm else (),
        sigterms=sigterms(of_storm) if of_storm else (),
        calms_down=True,
    )


def save_design(design: Design, path: Path) -> list[str]:
    """Save a generated application's topics and features (``design``) to ``path`` as JSON.

    Return the command-line arguments that make its producer and worker processes load the file.
    """
    path.write_bytes(msgspec.json.format(msgspec.json.encode(design)) + b"\n")
    return ["--design", str(path)]


def generated_application(
    design: Design,
    log: Path,
    producer: DriverCommand,
    workers: Sequence[DriverCommand],
    *,
    large: bool = False,
) -> Application:
    """Return an application with the topics and features that a seed drew (``design``).

    With ``large``, some payloads are large.
    """
    declarations: list[Declaration] = [*_declared(design.topics)]
    if design.every_ms:
        declarations.append(Series("tick", "functions", design.every_ms, design.skip_stale))
    return Application(
        log,
        producer,
        workers,
        bursts(f"generated/{design.seed}", large_payloads=large, on_stop=design.on_stop),
        GENERATED_RATE,
        declarations=declarations,
        streams=streams(design),
        sigterms=sigterms(design),
    )


def _declared(topics: Sequence[TopicDesign]) -> Iterator[Topic]:
    for topic in topics:
        own = topic.settings or TopicSettings()
        spans = (own.max_run or timedelta(), own.dead_retention or timedelta())
        limits = own.max_leased or 0, own.max_leases_per_second or 0
        yield Topic(topic.name, topic.shards, *limits, *(span // ms(1) for span in spans))
