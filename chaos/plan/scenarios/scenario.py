"""The interface of all scenarios, and scenarios whose faults are written as a script."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import ClassVar

from chaos.application.generator import Design
from chaos.clusters import Ability
from chaos.faults import Kind, Mode, kind
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS, Value
from chaos.faults.nemesis import Schedule, Step
from chaos.plan.features import FEATURES
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan

DEFAULT_MODE = Mode.QUORUM
SCHEDULES_FOR_FAILOVERS_MAX_COUNT = 3
"""How many schedules a run may play to reach its required failovers.

A fault does not always cause a failover, because the Sentinels' votes can split. Also, two
failovers count as one unless a write is confirmed between them, and ALL confirms no write while a
replica is missing."""
_SCHEDULES_MAX_COUNT = 1_000

Track = list[Step]
"""Faults that are injected one after another. The tracks of a schedule run in parallel."""
Script = Callable[[random.Random], list[Track]]
"""Draws a scenario's parallel sequences of faults. Their times are relative to Sentinel's
down-after; see ``step``."""
Possible = Callable[[Kind, str], bool]
"""Returns whether a kind of fault may be injected at a target."""


@dataclass(frozen=True, slots=True)
class Scenario(ABC):
    """Decides the faults, the deployment and the application of a run.

    Attributes:
        guards: the claim that the scenario tests. A failed run disproves it.
        duration_s: roughly how long load and faults last.
        failovers: how many failovers the run needs, each with writes before and after it.
        gates: minimum counts for a VALID verdict, which add to or override those of every run;
            see chaos/checker/gates.py.
        core: whether the scenario is part of `make chaos-full`.
        features: the names that ``--variant`` accepts.
        rate_share: the fraction of the plan's rate at which the recorded workload runs.
        allows_child_processes: whether the feature ``processes`` may be used, which gives the
            first API server and the first scheduler child processes.
        rests_sentinels: whether the Sentinels are returned to their normal state between two
            schedules; see chaos/runner/sentinel_rest.py.
        skips_unavailable_faults: whether planned faults that the deployment cannot inject are
            dropped. Otherwise such a fault makes the run UNKNOWN.
        plans_ahead: whether the schedules are put into the plan before the run starts.
        ends_by_counts: whether a schedule is played only until the run has its failovers and
            deposed schedulers; see chaos/runner/storm.py.
    """

    name: str
    guards: str
    _: KW_ONLY
    workload: str = "mixed"
    duration_s: float = 30.0
    failovers: int = 0
    gates: Mapping[str, float] = field(default_factory=dict)
    core: bool = False

    features: ClassVar[tuple[str, ...]]
    rate_share: ClassVar[float]
    allows_child_processes: ClassVar[bool]
    rests_sentinels: ClassVar[bool]
    skips_unavailable_faults: ClassVar[bool]
    plans_ahead: ClassVar[bool] = False
    ends_by_counts: ClassVar[bool] = False

    @abstractmethod
    def schedule(self, seed: int, down_after_ms: int, mode: Mode, possible: Possible) -> Schedule:
        """Draw one schedule of faults. Equal arguments give equal schedules."""

    @abstractmethod
    def needs(self, plan: RunPlan) -> Needs:
        """Return the run's requirements on its deployment."""

    @abstractmethod
    def application(self, plan: RunPlan) -> Design | None:
        """Return the application's topics and features; None for the fixed, simple application."""

    @abstractmethod
    def required_steps(self) -> list[Step]:
        """Return an example of each fault that the scenario injects whatever the seed is."""

    def planned(self, plan: RunPlan, possible: Possible) -> tuple[Schedule, ...]:  # noqa: ARG002
        """Return the schedules to put into the plan before the run starts."""
        return plan.schedules

    def schedules(self, plan: RunPlan) -> Iterable[Schedule]:
        """Return the plan's own schedules, or else draw as many as the run may need."""
        count = _SCHEDULES_MAX_COUNT if plan.duration_s else SCHEDULES_FOR_FAILOVERS_MAX_COUNT
        return plan.schedules or (
            self.schedule(
                plan.seed + 1_000 * again, plan.down_after_ms, plan.effective_mode, lambda *_: True
            )
            for again in range(count)
        )

    @property
    def modes(self) -> frozenset[Mode]:
        """Return the durability levels that promise to survive this scenario's faults."""
        claims = (kind(step.kind).targets[step.target] for step in self.required_steps())
        return frozenset(Mode).intersection(*claims)

    def mode(self, asked: Mode | None) -> Mode | None:
        """Return ``asked``, or else QUORUM if that is in ``modes``, or None."""
        return asked or (DEFAULT_MODE if DEFAULT_MODE in self.modes else None)

    @property
    def abilities(self) -> frozenset[Ability]:
        """Return what the deployment must support to inject these faults, such as partitions."""
        return frozenset(need for step in self.required_steps() for need in kind(step.kind).needs)

    @property
    def links(self) -> frozenset[str]:
        """Return the connections that must go through Toxiproxy, whatever the seed is."""
        return frozenset(step.target for step in self.required_steps()) & LINK_TARGETS


@dataclass(frozen=True, slots=True)
class ScriptedScenario(Scenario):
    """A scenario with fixed faults. The seed varies only their timing and parameters.

    Attributes:
        endpoint: whether ddq is given a ``redis://`` primary endpoint instead of the Sentinels.
        sharded: whether the store is a Cluster.
    """

    script: Script
    endpoint: bool = False
    sharded: bool = False

    features = FEATURES
    rate_share = 1.0
    allows_child_processes = True
    rests_sentinels = False
    skips_unavailable_faults = False

    def schedule(self, seed: int, down_after_ms: int, mode: Mode, possible: Possible) -> Schedule:  # noqa: ARG002
        """Draw the faults from ``self.script``. A fault that the mode cannot bear does not stay."""
        tracks = [
            [replace(step, stays=step.stays and works_despite(mode, step.target)) for step in track]
            for track in self.script(random.Random(f"{self.name}/{seed}"))
        ]
        timed = tuple(tuple(scaled(step, down_after_ms) for step in track) for track in tracks)
        return Schedule(timed, down_after_ms, seed)

    def needs(self, plan: RunPlan) -> Needs:  # noqa: ARG002
        """Return the requirements of the script's faults."""
        return Needs(self.abilities, self.links, sharded=self.sharded, endpoint=self.endpoint)

    def application(self, plan: RunPlan) -> None:  # noqa: ARG002
        """Return None: every scripted scenario runs the same simple application."""
        return

    def required_steps(self) -> list[Step]:
        """Return the script's steps for an arbitrary seed."""
        return [step for track in self.script(random.Random(0)) for step in track]


def works_despite(mode: Mode, target: str) -> bool:
    """Return whether a mode confirms writes while this target is down. ALL needs every node."""
    return mode is not Mode.ALL or target in PROCESS_TARGETS | {"sentinel"}


def step(
    kind_name: str,
    target: str,
    hold: float,
    *,
    wait: float = 1.0,
    settle: bool = True,
    stays: bool = False,
    **strength: Value,
) -> Step:
    """Return a step that waits for ``wait``, injects a fault, and keeps it in place for ``hold``.

    Both times are multiples of Sentinel's down-after, which a script does not know. The step's
    ``wait_ms`` and ``hold_ms`` therefore hold thousandths of down-after until ``scaled`` converts
    them to milliseconds.
    """
    wait_ms, hold_ms = round(wait * 1_000), round(hold * 1_000)
    return Step(kind_name, target, strength, wait_ms, hold_ms, settle, stays)


def scaled(step: Step, down_after_ms: int) -> Step:
    """Convert the times of a ``step`` to milliseconds, and apply the fault's minimum duration."""
    hold_min_ms = 0 if step.stays else kind(step.kind).hold_min_ms
    return replace(
        step,
        wait_ms=step.wait_ms * down_after_ms // 1_000,
        hold_ms=max(hold_min_ms, step.hold_ms * down_after_ms // 1_000),
    )


def times(rng: random.Random, count: int, low: float, high: float) -> list[float]:
    """Split the range into ``count`` equal parts, and return a value from each, shuffled."""
    width = (high - low) / count
    values = [low + width * (n + rng.random()) for n in range(count)]
    rng.shuffle(values)
    return values


__all__ = [
    "DEFAULT_MODE",
    "Scenario",
    "ScriptedScenario",
    "scaled",
    "step",
    "times",
    "works_despite",
]
