"""Run the jobs of the nightly workflow within a time budget: `make nightly-jobs MINUTES=60`.

The jobs share the budget by weight. Each runs its steps, in an order drawn from the seed, until its
share is spent. A step is never cut short for the budget, since that could hide a failure: an
overrun is taken from the later jobs, and every job runs at least one step.

Exit status: 0 passed, 1 a defect was found in ddq, 3 only the harness failed.
"""

from __future__ import annotations

import argparse
import itertools
import math
import os
import random
import re
import shlex
import signal
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from chaos.checker.verdict import HARNESS_FAILED
from chaos.clusters import Ability
from chaos.clusters.process import firewall
from chaos.measure.compare.run import FAULTS
from chaos.mutants.registry import MUTATIONS
from chaos.plan.preflight import DEFAULT_STORE, LEFT_OUT
from chaos.plan.scenarios.catalogue import REGRESSION
from chaos.runner.folders import RUNS
from chaos.systems.drivers import SYSTEMS
from tests.bugs.registry import BUGS
from tools.repo import ROOT

GRACE_S = 30 * 60
"""A step that runs this long past its job's budget is taken to hang."""
_PYTHON = (sys.executable, "-m")
_MAKE = ("make", "ARGS=")
"""Without the empty value, a step would inherit the job names of `make nightly-jobs ARGS=...`."""
_FULL_CI = (
    "env",
    *(
        f"--unset={name}"
        for name in ("MAKEFLAGS", "MAKELEVEL", "ARGS", "CLUSTER", "MINUTES", "SEED")
    ),
    ".ci/run",
    "full",
)
"""The Make targets of CI must not inherit the variables of `make nightly-jobs`."""
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Step:
    """One command of a job.

    Attributes:
        defect: a pattern in the output of a failed step that shows a defect of ddq. Any other
            failure is the harness's: a crash, an UNKNOWN verdict, a checker that misses a mutation.
        passes: a pattern that decides instead of the exit status.
    """

    command: tuple[str, ...]
    defect: str = ""
    passes: str = ""


@dataclass(frozen=True, slots=True)
class Budget:
    """The time and the settings that one job is given."""

    minutes: float
    seed: int
    cluster: str
    folder: Path

    def shuffled(self, items: Iterable[_T]) -> list[_T]:
        """Return the items in the seed's order."""
        listed = list(items)
        return random.Random(self.seed).sample(listed, len(listed))  # noqa: S311


def _tests(budget: Budget) -> Iterator[Step]:
    uses_hypothesis = re.compile(r"^(from|import) hypothesis", re.MULTILINE)
    files = [
        p for p in sorted(ROOT.glob("tests/*/test_*.py")) if uses_hypothesis.search(p.read_text())
    ]
    # With fewer, the tests do not reach the races that they require. More come from more seeds.
    examples = min(max(250, round(5 * budget.minutes)), 1_000)
    profile = ("env", "HYPOTHESIS_PROFILE=nightly", f"HYPOTHESIS_EXAMPLES={examples}")
    for seed in itertools.count(budget.seed):
        for file in budget.shuffled(files):
            flags = ("-q", f"--hypothesis-seed={seed}", str(file.relative_to(ROOT)))
            yield Step((*profile, *_PYTHON, "pytest", *flags), "^FAILED ")


def _barrier(budget: Budget) -> Iterator[Step]:
    search, lost = (*_PYTHON, "models.barrier"), "^a write is lost"
    states = min(max(1_000, round(100_000 * budget.minutes)), 8_000_000)
    for pair in budget.shuffled(itertools.product(("paused", "isolated"), repeat=2)):
        yield Step((*search, *pair, f"--states={states}"), lost, "^(holds|not finished): ")
    yield Step((*search, "paused", "isolated", "--without=votes", "--states=8000000"), passes=lost)


def _histories(budget: Budget) -> Iterator[Step]:
    size = (
        "--count=100000",
        f"--minutes={max(budget.minutes, 0.01):.2f}",
        f"--jobs={os.cpu_count()}",
    )
    yield Step((*_PYTHON, "tests.chaos.random_histories", f"--seed={budget.seed}", *size))


def _simulated_mutations(budget: Budget) -> Iterator[Step]:
    for bug in budget.shuffled(BUGS):
        yield Step((*_PYTHON, "tests.bugs", "--quick", "--only", bug.name))


def _chaos_command(budget: Budget, *words: str, cluster: str = "") -> tuple[str, ...]:
    where = [f"--cluster={chosen}"] if (chosen := cluster or budget.cluster) else []
    return (*_PYTHON, "chaos", *words, f"--seed={budget.seed}", *where)


def _cluster_mutations(budget: Budget) -> Iterator[Step]:
    for name in budget.shuffled(MUTATIONS):
        yield Step(_chaos_command(budget, "mutations", name))


def _campaign(budget: Budget, selection: str, cluster: str = "") -> Step:
    # No outcomes are kept: the same seed must run again on another store or commit.
    flags = (f"--minutes={budget.minutes:.2f}", f"--resume={os.devnull}", selection)
    return Step(_chaos_command(budget, "nightly", *flags, cluster=cluster), r"\bINVALID\b")


def _chaos(budget: Budget) -> Iterator[Step]:
    store = os.environ.get("STORE") or DEFAULT_STORE
    if store == DEFAULT_STORE:
        yield _campaign(budget, "--skip=")
    else:
        # The jobs of one night share a seed, and would all generate the same runs.
        own = replace(budget, seed=budget.seed + zlib.crc32(store.encode()))
        print(f"    {LEFT_OUT}planned-failover (a coordinated failover needs Valkey 9)")
        yield _campaign(own, "--skip=planned-failover")


def _full_set(budget: Budget) -> Iterator[Step]:
    yield Step(_chaos_command(budget, "full"), r"\bINVALID\b")


def _storms(*flags: str) -> Callable[[Budget], Iterable[Step]]:
    """Return a job of storms with consecutive seeds, at QUORUM and ALL in turn."""

    def steps(budget: Budget) -> Iterator[Step]:
        for seed, mode in enumerate(itertools.cycle(("quorum", "all")), budget.seed):
            words = ("run", "storm", f"--durability={mode}", *flags)
            yield Step(_chaos_command(replace(budget, seed=seed), *words), r"\bINVALID\b")

    return steps


def _procedure(name: str) -> Callable[[Budget], Iterable[Step]]:
    """Return a job of one step, so that the procedure runs whatever the budget is."""
    broken = r"\bINVALID\b|requests failed$"
    return lambda budget: [Step((*_MAKE, f"chaos-{name}", f"SEED={budget.seed}"), broken)]


def _outbox(budget: Budget) -> Iterator[Step]:
    for seed in itertools.count(budget.seed):
        for flags in ((), ("--sqlite",)):
            yield Step((*_PYTHON, "chaos", "outbox", f"--seed={seed}", *flags), "^INVALID ")


def _outbox_control(budget: Budget) -> Iterator[Step]:
    yield Step(_chaos_command(budget, "outbox", "--control"), passes=r"^ *[1-9]\d* lost$")


def _power(budget: Budget) -> Iterator[Step]:
    local_only = {Ability.POWER, Ability.GUARD}
    names = ",".join(each.name for each in REGRESSION if each.abilities & local_only)
    yield _campaign(budget, f"--scenario={names}", "process")


def _compare(budget: Budget) -> Iterator[Step]:
    skipped = ""
    if why := firewall.why_unavailable():
        skipped = "master-partitioned"
        print(f"    {LEFT_OUT}{skipped} ({why})")
    flags = (f"--seed={budget.seed}", *(f"--fault={name}" for name in FAULTS if name != skipped))
    for system in budget.shuffled(SYSTEMS):
        yield Step((*_PYTHON, "chaos", "compare", f"--system={system}", *flags), "^INVALID ddq-")


JOBS: dict[str, tuple[float, Callable[[Budget], Iterable[Step]]]] = {
    "audit": (0.5, lambda _: [Step((*_PYTHON, "tools.audit"), r"Found \d+ known vulnerabilit")]),
    "secrets": (0.5, lambda _: [Step((*_MAKE, "lint-secrets-history"), "leaks found")]),
    "lateness": (0.5, lambda _: [Step((*_PYTHON, "tests.bench.lateness"))]),
    "failover": (14, lambda _: [Step((*_MAKE, "failover"), r"\bINVALID\b")]),
    "rolling": (1.5, _procedure("rolling")),
    "migrate": (1, _procedure("migrate")),
    "outbox": (1.5, _outbox),
    "outbox-control": (1, _outbox_control),
    "wagtail": (2, lambda _: [Step((*_MAKE, "test-wagtail"), "^FAILED tests/")]),
    "kubernetes": (8, lambda _: [Step((*_MAKE, "test-kubernetes"), "^(FAILED|ERROR) tests/")]),
    "full": (
        60,
        lambda _: [Step(_FULL_CI, r"^((FAILED|ERROR) tests/|FAIL\s|not ok |✖ |INVALID )")],
    ),
    "tests": (8, _tests),
    "barrier": (3, _barrier),
    "histories": (3, _histories),
    "simulated-mutations": (4, _simulated_mutations),
    "cluster-mutations": (6, _cluster_mutations),
    "power": (3, _power),
    "compare": (3, _compare),
    "storm": (5, _storms()),
    "storm-five-hosts": (5, _storms("--variant=five-hosts")),
    "chaos-full": (20, _full_set),
    "chaos": (20, _chaos),
}
"""The weight and the steps of each job."""
_ON_REQUEST = ("audit", "wagtail", "kubernetes", "full", "chaos-full")
"""These jobs need the internet, a cluster or much time, and run only when they are named."""
_IN_CONTAINERS = {"chaos", "chaos-full", "cluster-mutations", "storm", "storm-five-hosts"}


def run_step(step: Step, log: Path, timeout_s: float) -> str:
    """Run a step and return "passed", "defect" or "harness"."""
    command = ["timeout", "--verbose", "--kill-after=60", f"{timeout_s:.1f}", *step.command]
    with (
        log.open("w") as file,
        subprocess.Popen(
            command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=file, stderr=file
        ) as child,
    ):
        try:
            child.wait()
        finally:
            child.terminate()  # Ctrl-C does not reach the process group that `timeout` creates.
            child.wait()
    output = log.read_text(errors="replace")
    for line in dict.fromkeys(line.strip() for line in output.splitlines() if LEFT_OUT in line):
        print(f"    {line}")

    def shows(pattern: str) -> bool:
        return bool(pattern and re.search(pattern, output, re.MULTILINE))

    if shows(step.passes) if step.passes else child.returncode == 0:
        return "passed"
    outcome = "defect" if shows(step.defect) else "harness"
    title = "DEFECT" if outcome == "defect" else "HARNESS FAILURE"
    print(f"{title}: {shlex.join(step.command)}", *output.splitlines()[-20:], log, sep="\n    ")
    return outcome


def run_job(name: str, steps: Iterable[Step], budget: Budget) -> list[str]:
    """Run steps until the budget is spent, and return their outcomes."""
    print(f"{name}: starting with {budget.minutes:.1f} min", flush=True)
    began_s, outcomes = time.monotonic(), []
    left_s = 60 * budget.minutes
    for number, step in enumerate(steps, 1):
        outcomes.append(run_step(step, budget.folder / f"{name}-{number}.log", left_s + GRACE_S))
        if (left_s := began_s + 60 * budget.minutes - time.monotonic()) <= 0:
            break
    took = f"{(time.monotonic() - began_s) / 60:.1f} min"
    print(f"{name}: {outcomes.count('passed')} of {len(outcomes)} steps passed in {took}")
    return outcomes


def main(arguments: list[str] | None = None) -> int:
    """Run the jobs and return the exit status."""
    parser = argparse.ArgumentParser(prog="make nightly-jobs", description=__doc__)
    about = f"{', '.join(JOBS)}; by default all but {', '.join(_ON_REQUEST)}"
    parser.add_argument("jobs", nargs="*", help=about)
    parser.add_argument("--minutes", type=float, default=60.0, help="for all jobs together")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--cluster", choices=("docker", "process"), default="")
    parser.add_argument("--logs", type=Path, default=ROOT / "artifacts" / "nightly")
    options = parser.parse_args(arguments)
    names = options.jobs or [name for name in JOBS if name not in _ON_REQUEST]
    if unknown := set(names) - set(JOBS):
        parser.error(f"no job is called {min(unknown)!r}; there are {', '.join(JOBS)}")
    if not 0 < options.minutes < math.inf:
        parser.error("--minutes must be a positive number")
    folder = options.logs / str(options.seed)
    folder.mkdir(parents=True, exist_ok=True)
    print(f"seed {options.seed}; logs are in {folder}", flush=True)
    deadline_s = time.monotonic() + 60 * options.minutes
    outcomes: dict[str, list[str]] = {}
    commands: dict[str, str] = {}
    if _IN_CONTAINERS & set(names):
        build = Step((*_MAKE, "chaos-image", f"CLUSTER={options.cluster}"))
        outcomes["image"] = [run_step(build, folder / "image.log", GRACE_S)]
        commands["image"] = _make_command("chaos-image", CLUSTER=options.cluster)
    for position, name in enumerate(names):
        weight, steps = JOBS[name]
        share = weight / sum(JOBS[later][0] for later in names[position:])
        minutes = share * max(0.0, deadline_s - time.monotonic()) / 60
        budget = Budget(minutes, options.seed, options.cluster, folder)
        outcomes.setdefault(name, []).extend(run_job(name, steps(budget), budget))
        commands[name] = _repeat_command(name, budget)
    return _report(outcomes, commands, folder)


def _repeat_command(job: str, budget: Budget) -> str:
    """Return the command that runs one job again with the same settings."""
    return _make_command(
        "nightly-jobs",
        ARGS=job,
        MINUTES=str(max(1, math.ceil(budget.minutes))),
        SEED=str(budget.seed),
        CLUSTER=budget.cluster,
        AS_ROOT=os.environ.get("AS_ROOT", ""),
        KUBERNETES=os.environ.get("KUBERNETES", "") if job == "kubernetes" else "",
        PYTHON=f"python3.{sys.version_info.minor}" if job == "tests" else "",
    )


def _make_command(target: str, **variables: str) -> str:
    variables["STORE"] = os.environ.get("STORE", "")
    settings = (f"{name}={value}" for name, value in variables.items() if value)
    return shlex.join(["make", target, *settings])


def _report(outcomes: dict[str, list[str]], commands: dict[str, str], folder: Path) -> int:
    """Print the failed jobs, and save the commands that repeat them for tools/report_failure.py."""
    status = 0
    for kind, title, code in (
        ("harness", "harness failures", HARNESS_FAILED),
        ("defect", "defects of ddq", 1),
    ):
        failed = [name for name, found in outcomes.items() if kind in found]
        print(f"{title}: {', '.join(failed) or 'none'}")
        for name in failed:
            print(f"    repeat with: {commands[name]}")
        (folder / f"{kind}.commands").write_text("".join(f"{commands[name]}\n" for name in failed))
        if failed:
            status = code
            with Path(os.environ.get("GITHUB_OUTPUT", os.devnull)).open("a") as file:
                file.write(f"{kind}=true\n")
    return status


def return_to_sudo_user(folders: Iterable[Path]) -> None:
    """Under sudo, give the folders and their contents to the user who called sudo.

    Nodes write files of mode 0600, which that user could otherwise neither read nor upload.
    """
    if os.geteuid() != 0 or "SUDO_UID" not in os.environ:
        return
    user, group = int(os.environ["SUDO_UID"]), int(os.environ.get("SUDO_GID", "-1"))
    for folder in filter(Path.exists, folders):
        for path in (folder, *folder.rglob("*")):
            os.lchown(path, user, group)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
    finally:
        return_to_sudo_user([ROOT / "artifacts", ROOT / RUNS])
