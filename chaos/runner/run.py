"""A whole run, in order: deploy, load, faults, heal, calm, drain, judge. Start reading here.

A caller runs ``perform`` and then ``conclude``, which also judges a failed or interrupted run.
Each phase is a method of the session (session.py), and nemesis.py injects a scenario's faults.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from rich.console import Console

from chaos.checker.judge import Judgement, judge, write_results
from chaos.history.run_folder import Run
from chaos.plan.plan import RunPlan, saved_bounds
from chaos.report.junit import write_junit
from chaos.report.page import write_report
from chaos.runner.deployment import open_deployment
from chaos.runner.lifecycle import AnySession, Driver, Timing
from chaos.runner.session import Experiment, OpenDeployment, open_session


async def perform(
    experiment: Experiment,
    plan: RunPlan,
    folder: Path,
    console: Console,
    *,
    open_deployment: OpenDeployment = open_deployment,
    verbose: bool = True,
) -> list[str]:
    """Deploy the store and ddq, record a run in ``folder``, and return its problems.

    A *problem* is a failure of the run itself, such as a fault that could not be injected. Broken
    guarantees are found later, by ``conclude``.

    Raises:
        ClusterError: the deployment did not start, or failed to carry out a command.
    """
    async with open_session(
        experiment, plan, folder, console, open_deployment=open_deployment, verbose=verbose
    ) as session:
        await run_lifecycle(session, experiment.driver, experiment.timing)
    return session.problems


async def run_lifecycle(session: AnySession, driver: Driver[AnySession], timing: Timing) -> None:
    """Run the phases on a started deployment; chaos/measure/matrix also calls this."""
    await session.start()
    async with session.load():  # Load: clients send requests throughout this block.
        session.enter("load")
        await asyncio.sleep(timing.before_s)
        async with session.fault_windows():
            session.enter("fault")
            await driver(session)  # Faults: a scenario's schedules, or an operator's procedure.
            session.enter("heal")
            await session.heal()  # Heal: wait until a write is confirmed again.
        await session.settle()  # Calm: ddq has recovered, so every task must be on time.
        await asyncio.sleep(timing.after_s)
        session.enter("drain")
        await session.drain()  # Drain: producers stop, and workers finish the remaining tasks.
        session.enter("end")
    await session.collect()  # Save the store's journal and final state for the checker.


def conclude(plan: RunPlan, folder: Path, problems: list[str]) -> Judgement:
    """Judge the files in ``folder``, and write the reports. A run with problems is never VALID.

    Raises:
        BadHistoryError: a file of the run cannot be read, so there is no verdict.
    """
    run = Run(folder)
    run.write_problems(problems)
    judgement = judge(run, saved_bounds(run.schedule))
    results = judgement.results
    write_results(run, results)
    write_report(run, judgement)
    write_junit(folder / "junit.xml", plan.name, results)
    return judgement
