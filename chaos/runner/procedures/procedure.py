"""Runs an operator's maintenance procedure, such as a rolling restart, under checked traffic."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from chaos.checker.facts.availability import served
from chaos.history.reader import Op, read_history
from chaos.history.run_folder import Run
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.runner.lifecycle import Driver, Timing
from chaos.runner.session import Experiment, RecordedSession
from chaos.workloads import LONG_TIMEOUTS, WORKLOADS

TIMING = Timing(before_s=3.0, after_s=3.0)
GATES = {"operations": 100.0, "operations during faults": 10.0}
_HEALTH_TIMEOUT_S = 90.0
_FIRST_FAILED = 5


@dataclass(frozen=True, slots=True)
class ProcedurePlan(RunPlan):
    """The plan of a run that performs maintenance, such as an upgrade, instead of a scenario.

    Attributes:
        arguments: the arguments of ``python -m chaos`` that repeat the run.
    """

    arguments: str = ""

    @property
    def command(self) -> str:
        """Return the command that repeats the run."""
        return f"python -m chaos {self.arguments}"


@dataclass(frozen=True, slots=True)
class Procedure:
    """An operator's procedure, and the workload that runs during it.

    Attributes:
        sharded: run on a Cluster instead of Sentinel.
        other_topics: the procedure's own single-shard topics, whose traffic is not recorded.
        previous: start the last release of ddq instead of this version.
        fails_none: whether every request must be served. False if the procedure kills a master:
            the reply to a nack can be lost with the master, and if another worker has the task
            before the retry, the nack's outcome is unknown.
    """

    title: str
    driver: Driver[RecordedSession]
    workload: str = LONG_TIMEOUTS.name
    sharded: bool = False
    other_topics: tuple[str, ...] = ()
    previous: bool = False
    fails_none: bool = True

    @property
    def experiment(self) -> Experiment:
        """Return this procedure with the workload, gates and deployment needed to run it."""
        return Experiment(
            title=self.title,
            driver=self.driver,
            workload=WORKLOADS[self.workload],
            gates=GATES,
            timing=TIMING,
            needs=Needs(sharded=self.sharded, previous=self.previous),
            other_topics=self.other_topics,
            health_timeout_s=_HEALTH_TIMEOUT_S,
        )


def failed(ops: Iterable[Op]) -> list[Op]:
    """Return the requests that were not served although their callers waited for the result."""
    return [op for op in ops if served(op) is False]


def failed_lines(folder: Path) -> list[str]:
    """Return a line for each of the first failed requests, and one with the total."""
    history = read_history(Run(folder).history)
    ops = failed(history.ops)
    lines = [
        f"{op.op} of {op.process}, sent at {op.begin_ns / 1e9:.1f} s, failed after "
        f"{(op.closed_ns - op.begin_ns) / 1e9:.1f} s: {op.error}"
        for op in ops[:_FIRST_FAILED]
    ]
    return [*lines, f"{len(ops)} of {len(history.ops):,} requests failed"] if ops else []


__all__ = ["Procedure", "ProcedurePlan", "failed", "failed_lines"]
