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
import traceback
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from chaos.checker.verdict import HARNESS_FAILED
from chaos.clusters.process import firewall
from chaos.measure.compare.run import FAULTS
from chaos.mutants.registry import MUTATIONS
from chaos.plan.plan import RunPlan
from chaos.plan.preflight import DEFAULT_STORE, LEFT_OUT, untestable
from chaos.plan.scenarios.catalogue import REGRESSION
from chaos.plan.scenarios.scenario import DEFAULT_MODE
from chaos.runner.folders import RUNS
from chaos.systems.drivers import SYSTEMS
from tests.bugs.registry import BUGS
from tools.nightly_findings import Findings, excerpt
from tools.repo import ROOT
from tools.report_failure import add_to_summary

GRACE_S = 30 * 60
"""A step that runs this long past its job's budget is taken to hang."""
DEFENCES_MIN_SEEDS_COUNT = 2_000
"""A shorter search may miss a rare defence by chance, so it only reports the undecided ones."""
_SEED_CPU_S = 1.25
_SEEDS_OF_A_NIGHT_COUNT = 1_000_000
_PYTHON = (sys.executable, "-m")
_MAKE = ("make", "ARGS=")
"""Without the empty value, a step would inherit the job names of `make nightly-jobs ARGS=...`."""
_OWN_VARIABLES = (
    *("MAKEFLAGS", "MAKELEVEL", "ARGS", "CLUSTER", "MINUTES", "SEED"),
    *("STORE", "KUBERNETES", "AS_ROOT", "NIGHTLY_SCALE", "NIGHTLY_ARTIFACT"),
)
_CI = ("env", *(f"--unset={name}" for name in _OWN_VARIABLES), ".ci/run")
"""The Make targets of CI must not inherit the variables of `make nightly-jobs`."""
_TERMS_SIZES = (
    "--terms=3 --writes=3",
    "--terms=3 --restarts=1",
    "--restarts=2",
    "--restarts=2 --sick=3",
    "--restarts=1 --guards=2",
    "--restarts=1 --nodes=5 --sick=1",
)
"""Each is larger than the models of tests/models/test_terms.py."""
_FIXED_SEEDS = "-Wignore:The --hypothesis-seed="
"""Tests of planted bugs keep their own seed, and Hypothesis warns of that."""
_LOST, _NOT_LOST = "^a write is lost", "^(holds|not finished): "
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
    """The time and the settings that one job is given.

    Attributes:
        scale: the fraction of the job's full budget that ``minutes`` is.
    """

    minutes: float
    seed: int
    cluster: str
    folder: Path
    scale: float = 1.0

    def shuffled(self, items: Iterable[_T]) -> list[_T]:
        """Return the items in the seed's order."""
        listed = list(items)
        return random.Random(self.seed).sample(listed, len(listed))  # noqa: S311


def _tests(budget: Budget, folder: str = "tests") -> Iterator[Step]:
    is_search = re.compile(r"^(from|import) hypothesis|^from tests.profiles .*seeds", re.MULTILINE)
    every = sorted((ROOT / folder).rglob("test_*.py"))
    files = [file for file in every if is_search.search(file.read_text())]
    if not files:
        raise FileNotFoundError(f"no test in {folder} uses Hypothesis; correct tools/nightly.py")
    # With fewer, the tests do not reach the races that they require. More come from more seeds.
    examples = min(max(250, round(5 * budget.minutes)), 1_000)
    profile = ("env", "HYPOTHESIS_PROFILE=nightly", f"HYPOTHESIS_EXAMPLES={examples}")
    for seed in itertools.count(budget.seed):
        for file in budget.shuffled(files):
            flags = ("-q", _FIXED_SEEDS, f"--hypothesis-seed={seed}", str(file.relative_to(ROOT)))
            yield Step((*profile, f"FIRST_SEED={seed}", *_PYTHON, "pytest", *flags), "^FAILED ")


def _terms(budget: Budget) -> Iterator[Step]:
    """Search the abstract model and the machines of the real guards in turn."""
    machines = _tests(budget, "tests/node/terms")
    states = min(max(1_000, round(25_000 * budget.minutes)), 2_000_000)
    for size in budget.shuffled(_TERMS_SIZES):
        search = (*_PYTHON, "models.terms", *size.split(), f"--states={states}")
        yield Step(search, _LOST, _NOT_LOST)
        yield next(machines)
    yield from machines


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


def _simulation(budget: Budget) -> Iterator[Step]:
    """Play seeds that no other night plays: a long search at QUORUM, one at ALL, then the rest."""
    affordable_count = 60 * budget.minutes * (os.cpu_count() or 1) / _SEED_CPU_S
    seed = _SEEDS_OF_A_NIGHT_COUNT * budget.seed
    rest = itertools.repeat(("quorum", 0.1))
    for mode, share in itertools.chain([("quorum", 0.65), ("all", 0.25)], rest):
        count = max(10, round(share * affordable_count))
        flags = [f"--seed={seed}", f"--seeds={count}", f"--durability={mode}"]
        if mode == "quorum" and count >= DEFENCES_MIN_SEEDS_COUNT:
            flags.append("--require-defences")
        yield Step((*_PYTHON, "chaos", "simulate", *flags), "^INVALID ")
        seed += count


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


def _storm_control(budget: Budget) -> Iterator[Step]:
    """Play storms at FAST. A storm that loses no task there has not tested the barrier."""
    for seed in itertools.count(budget.seed):
        command = _chaos_command(replace(budget, seed=seed), "run", "storm", "--durability=fast")
        yield Step(command, passes=r"INVALID .*lost or wrong: [^;]*\bG2\b")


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
    """Run the scenarios whose faults cannot be injected in containers."""
    plans = (RunPlan(each.name, 0, DEFAULT_MODE, cluster="docker") for each in REGRESSION)
    names = ",".join(plan.scenario for plan in plans if untestable(plan))
    yield _campaign(budget, f"--scenario={names}", "process")


def _compare(budget: Budget) -> Iterator[Step]:
    skipped = ""
    if why := firewall.why_unavailable():
        skipped = "master-partitioned"
        print(f"    {LEFT_OUT}{skipped} ({why})")
    flags = (f"--seed={budget.seed}", *(f"--fault={name}" for name in FAULTS if name != skipped))
    for system in budget.shuffled(SYSTEMS):
        yield Step(
            (*_PYTHON, "chaos", "compare", f"--system={system}", *flags), "^INVALID (celery-)?ddq-"
        )


def _celery(budget: Budget) -> Iterator[Step]:
    """Run Celery's own tests, and then the differential test with new seeds."""
    yield Step((*_MAKE, "test-celery-upstream"), "^DIFFERENT ")
    for seed in itertools.count(_SEEDS_OF_A_NIGHT_COUNT * budget.seed):
        # The runs mostly wait, so all five pools can play at once.
        yield Step((*_MAKE, "test-celery-differential", f"SEED={seed}", "JOBS=5"), "^FAULT ")


def _level(name: str) -> Callable[[Budget], Iterable[Step]]:
    """Return a job that runs a level of .ci/run."""
    broken = r"^((FAILED|ERROR) tests/|FAIL\s|not ok |✖ |INVALID )"
    return lambda _: [Step((*_CI, name), broken)]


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
    "celery": (8, _celery),
    "kubernetes": (8, lambda _: [Step((*_MAKE, "test-kubernetes"), "^(FAILED|ERROR) tests/")]),
    "full": (40, _level("full")),
    "rest": (60, _level("rest")),
    "tests": (8, _tests),
    "terms": (3, _terms),
    "histories": (3, _histories),
    "simulation": (4, _simulation),
    "simulated-mutations": (4, _simulated_mutations),
    "cluster-mutations": (6, _cluster_mutations),
    "power": (3, _power),
    "compare": (3, _compare),
    "storm": (5, _storms()),
    "storm-five-hosts": (5, _storms("--variant=five-hosts")),
    "storm-control": (2, _storm_control),
    "chaos-full": (20, _full_set),
    "chaos": (20, _chaos),
}
"""The weight and the steps of each job."""
_ON_REQUEST = (
    "audit",
    "celery",
    "failover",
    "wagtail",
    "kubernetes",
    "full",
    "rest",
    "chaos-full",
)
"""These jobs need the internet, a cluster or much time, or `rest` or another workflow runs them.

They run only when they are named.
"""
_STORMS = ("storm", "storm-five-hosts", "storm-control")
_IN_CONTAINERS = {"chaos", "chaos-full", "cluster-mutations", *_STORMS}


def run_step(step: Step, log: Path, timeout_s: float, findings: Findings | None = None) -> str:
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
    # Colour codes, as under FORCE_COLOR, would hide a verdict from the patterns.
    output = re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", log.read_text(errors="replace"))
    for line in dict.fromkeys(line.strip() for line in output.splitlines() if LEFT_OUT in line):
        print(f"    {line}")

    def shows(pattern: str) -> bool:
        return bool(pattern and re.search(pattern, output, re.MULTILINE))

    if shows(step.passes) if step.passes else child.returncode == 0:
        if findings:
            findings.add_pass(output)
        return "passed"
    outcome = "defect" if shows(step.defect) else "harness"
    title = "DEFECT" if outcome == "defect" else "HARNESS FAILURE"
    ending, lines = _ending(child.returncode, timeout_s), excerpt(output)
    if step.passes and not step.defect:
        ending += " It is a control, which must find a loss, and it reported none."
    # The runner's path to Python does not exist on the reader's machine.
    again = shlex.join(".venv/bin/python" if w == sys.executable else w for w in step.command)
    print(f"{title}: {again}", ending, *lines, log, sep="\n    ", flush=True)
    if findings:
        findings.add_failure(outcome, ending, lines, again)
    return outcome


def _ending(status: int, timeout_s: float) -> str:
    if status == 124:
        return f"The step timed out after {timeout_s / 60:.0f} min."
    if status < 0:
        return f"The step was ended by signal {-status} ({signal.strsignal(-status)})."
    return f"The step exited with status {status}."


def run_job(name: str, steps: Iterable[Step], budget: Budget) -> list[str]:
    """Run steps until the budget is spent, and return their outcomes."""
    print(f"{name}: starting with {budget.minutes:.1f} min", flush=True)
    began_s, outcomes, findings = time.monotonic(), [], Findings(name, budget.folder)
    left_s = 60 * budget.minutes
    # A smaller scale does not shorten a step of fixed length, which must not look like a hang.
    grace_s = GRACE_S + left_s / budget.scale - left_s
    try:
        for number, step in enumerate(steps, 1):
            log = budget.folder / f"{name}-{number}.log"
            outcomes.append(run_step(step, log, left_s + grace_s, findings))
            if (left_s := began_s + 60 * budget.minutes - time.monotonic()) <= 0:
                break
    except Exception:  # noqa: BLE001 - reported; uncaught, its status 1 would mean a defect of ddq
        print(crash := traceback.format_exc())
        outcomes.append("harness")
        again = _repeat_command(name, budget)
        findings.add_failure("harness", "The job crashed.", excerpt(crash), again)
    took = f"{(time.monotonic() - began_s) / 60:.1f} min"
    print(total := f"{name}: {outcomes.count('passed')} of {len(outcomes)} steps passed in {took}")
    add_to_summary(total)
    return outcomes


def main(arguments: list[str] | None = None) -> int:
    """Run the jobs and return the exit status."""
    parser = argparse.ArgumentParser(prog="make nightly-jobs", description=__doc__)
    about = f"{', '.join(JOBS)}; by default all but {', '.join(_ON_REQUEST)}"
    parser.add_argument("jobs", nargs="*", help=about)
    parser.add_argument("--minutes", type=float, default=60.0, help="for all jobs together")
    parser.add_argument("--scale", type=float, default=1.0, help="the fraction of --minutes to use")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--cluster", choices=("docker", "process"), default="")
    parser.add_argument("--logs", type=Path, default=ROOT / "artifacts" / "nightly")
    options = parser.parse_args(arguments)
    names = options.jobs or [name for name in JOBS if name not in _ON_REQUEST]
    if unknown := set(names) - set(JOBS):
        parser.error(f"no job is called {min(unknown)!r}; there are {', '.join(JOBS)}")
    if not 0 < options.minutes < math.inf:
        parser.error("--minutes must be a positive number")
    if not 0 < options.scale <= 1:
        parser.error("--scale (NIGHTLY_SCALE) must be above 0 and at most 1, such as 0.25")
    folder = options.logs / str(options.seed)
    folder.mkdir(parents=True, exist_ok=True)
    for kind in ("defect", "harness"):
        (folder / f"{kind}.md").unlink(missing_ok=True)
    print(f"seed {options.seed}; logs are in {folder}", flush=True)
    deadline_s = time.monotonic() + 60 * options.minutes * options.scale
    outcomes: dict[str, list[str]] = {}
    commands: dict[str, str] = {}
    if _IN_CONTAINERS & set(names):
        build = Step((*_MAKE, "chaos-image", f"CLUSTER={options.cluster}"))
        outcomes["image"] = [
            run_step(build, folder / "image.log", GRACE_S, Findings("image", folder))
        ]
        commands["image"] = _make_command("chaos-image", CLUSTER=options.cluster)
    for position, name in enumerate(names):
        weight, steps = JOBS[name]
        share = weight / sum(JOBS[later][0] for later in names[position:])
        minutes = share * max(0.0, deadline_s - time.monotonic()) / 60
        budget = Budget(minutes, options.seed, options.cluster, folder, options.scale)
        outcomes.setdefault(name, []).extend(run_job(name, steps(budget), budget))
        commands[name] = _repeat_command(name, budget)
    return _report(outcomes, commands, folder)


def _repeat_command(job: str, budget: Budget) -> str:
    """Return the command that runs one job again with the same settings."""
    return _make_command(
        "nightly-jobs",
        ARGS=job,
        MINUTES=str(max(1, math.ceil(budget.minutes / budget.scale))),
        NIGHTLY_SCALE=f"{budget.scale:g}" if budget.scale < 1 else "",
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
