"""The plan of a run, which is saved in the run's folder before it starts and read for a replay."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from chaos.checker.bounds import Bounds
from chaos.faults import Mode
from chaos.faults.nemesis import Schedule
from chaos.history.reader import BadHistoryError
from chaos.plan.user_config import Setup

NO_TERMS = "no-terms"
"""The feature of a run whose data nodes are bare servers, without ``ddq node``."""
RECOVERY_MARGIN_S = 2.0
TAKEOVER_MARGIN_S = 1.0
"""How long a standby scheduler may take to become leader after the old leader's lease expires."""


@dataclass(frozen=True, slots=True)
class RunPlan:
    """The parameters that define one run.

    Attributes:
        rate: operations per second, over all producers.
        duration_s: the scenario repeats with other seeds for this long; 0 sets no minimum.
        cluster: process or docker.
        down_after_ms: Sentinel's down-after-milliseconds.
        mutation: the name of a deliberate bug that the run must detect; empty for none.
        schedules: the faults of a replay or a generated run. If empty, the scenario draws them.
        setup: the settings from an operator's own configuration files, if any were given.
        variant: features that are turned on; see chaos/plan/features.py.
    """

    scenario: str
    seed: int
    mode: Mode
    fsync: bool = False
    rate: float = 100.0
    duration_s: float = 0.0
    cluster: str = "process"
    down_after_ms: int = 2_000
    leader_lease_ms: int = 2_000
    workload: str = ""
    mutation: str = ""
    schedules: tuple[Schedule, ...] = ()
    setup: Setup | None = None
    variant: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """Return the run's name in folders and reports."""
        what = [self.scenario, self.mode.value, *(["fsync"] if self.fsync else []), str(self.seed)]
        return "-".join([*what, *([self.mutation] if self.mutation else [])])

    @property
    def command(self) -> str:
        """Return the command that repeats the run."""
        return (
            f"python -m chaos run {self.scenario} --seed {self.seed} "
            f"--durability {self.mode.value} {'--fsync ' if self.fsync else ''}"
            f"--rate {self.rate:g} --duration {self.duration_s:g} --cluster {self.cluster} "
            f"--down-after-ms {self.down_after_ms} --variant {','.join(self.variant) or 'plain'}"
            f"{f' --workload {self.workload}' if self.workload else ''}"
            f"{f' --mutation {self.mutation}' if self.mutation else ''}"
            f"{f' {self.setup.flags}' if self.setup else ''}"
        )

    @property
    def has_terms(self) -> bool:
        """Return whether the store starts with terms."""
        return NO_TERMS not in self.variant

    @property
    def effective_mode(self) -> Mode:
        """Return the mode whose waits the run has. Without terms, QUORUM needs every node."""
        return Mode.ALL if self.mode is Mode.QUORUM and not self.has_terms else self.mode

    def with_terms(self, terms: bool) -> RunPlan:
        """Return the same plan for a store with terms, or for a store without terms."""
        if terms == self.has_terms:
            return self
        others = tuple(name for name in self.variant if name != NO_TERMS)
        return replace(self, variant=others if terms else (*others, NO_TERMS))

    def bounds(self) -> Bounds:
        """Return the checker's limits. Recovery may take the leader lease + 2 s."""
        lease_s = self.leader_lease_ms / 1_000
        recovery_s = lease_s + RECOVERY_MARGIN_S
        takeover_s = lease_s + TAKEOVER_MARGIN_S
        own = (self.setup.ddq if self.setup else None) or {}
        return Bounds(
            clock_error_ms=own.get("max_clock_skew_ms", Bounds().clock_error_ms),
            store_timeout_ms=own.get("store_timeout_ms", Bounds().store_timeout_ms),
            recovery_ms=round(recovery_s * 1_000),
            takeover_ms=round(takeover_s * 1_000),
        )


class _Saved(msgspec.Struct):
    """The format of schedule.json."""

    command: str
    run: dict[str, object]
    gates: dict[str, float]
    bounds: Bounds
    faults: list[dict[str, object]]
    terms: bool


def save_plan(
    path: Path,
    plan: RunPlan,
    gates: Mapping[str, float],
    played: list[Schedule],
) -> None:
    """Write schedule.json. A run calls this again before each schedule."""
    run = {
        name: getattr(plan, name)
        for name in (
            "scenario",
            "seed",
            "fsync",
            "rate",
            "duration_s",
            "cluster",
            "down_after_ms",
            "leader_lease_ms",
            "workload",
            "setup",
            "variant",
        )
    }
    run["bug"] = plan.mutation  # The saved format calls a mutation "bug".
    saved = _Saved(
        plan.command,
        {**run, "mode": plan.mode.value},
        dict(gates),
        plan.bounds(),
        [json.loads(schedule.to_json()) for schedule in played],
        plan.has_terms,
    )
    path.write_bytes(msgspec.json.format(msgspec.json.encode(saved)) + b"\n")


def read_plan(path: Path) -> RunPlan:
    """Return the plan of a saved run, with the schedules that it played.

    Raises:
        BadHistoryError: the file is missing, or is not a plan that this version can read.
    """
    try:
        saved = msgspec.json.decode(path.read_bytes(), type=_Saved)
        schedules = tuple(Schedule.from_json(json.dumps(one)) for one in saved.faults)
        run = {**saved.run, "mode": Mode(str(saved.run["mode"]))}
        run["mutation"] = run.pop("bug")
        run["setup"] = msgspec.convert(run["setup"], Setup | None)
        run["variant"] = msgspec.convert(run["variant"], tuple[str, ...])
        return RunPlan(**run, schedules=schedules).with_terms(saved.terms)  # type: ignore[arg-type]
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise BadHistoryError(f"{path}: no plan that can be replayed: {error}") from None


def saved_bounds(path: Path) -> Bounds:
    """Return the limits saved with a run, or the defaults if they cannot be read."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Saved).bounds
    except (OSError, msgspec.DecodeError):
        return Bounds()


__all__ = ["NO_TERMS", "RunPlan", "read_plan", "save_plan", "saved_bounds"]
