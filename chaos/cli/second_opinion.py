"""The command that asks Porcupine about the histories of runs: ``python -m chaos second-opinion``.

Porcupine judges each task by itself, by what clients saw (chaos/linearizability). A task for which
it finds no order has to be named by the judge too. The judge knows more: the journal, delays,
counts, and other tasks. So it may name tasks that Porcupine finds possible.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from chaos.checker.judge import Results
from chaos.history.reader import BadHistoryError
from chaos.history.run_folder import Run
from chaos.runner.folders import RUNS

_ROOT = Path(__file__).parents[2]


class ImpossibleTask(msgspec.Struct):
    """A task for which there is no order; ``op`` and ``index``: what the longest order lacks."""

    topic: str
    id: str
    op: str = ""
    index: int = 0


class Opinion(msgspec.Struct):
    """What Porcupine says of one history.

    Attributes:
        undecided: tasks for which it took too long.
    """

    tasks: int
    operations: int
    impossible: list[ImpossibleTask]
    undecided: list[ImpossibleTask]


def opinions(histories: list[Path], *, refunded: bool = False) -> list[Opinion]:
    """Asks Porcupine about histories, in their order.

    Args:
        refunded: whether the store may have refunded a lease of a topic that has a journal.

    Raises:
        OSError: it cannot be built or started: it needs Go.
        BadHistoryError: it cannot read one of them.
    """
    built = subprocess.run(
        [_ROOT / "tools" / "gotool.sh", "linearizability"],
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if built.returncode:
        raise OSError("the checker could not be built; see above")
    command = [built.stdout.strip(), *(["-refunded"] if refunded else []), *map(str, histories)]
    asked = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if asked.returncode:
        raise BadHistoryError("the checker could not read a history; see above")
    return msgspec.json.Decoder(Opinion).decode_lines(asked.stdout)


def _may_have_refunded(run: Run) -> bool:
    """Return whether the run's journal has a refund, or is missing."""
    if not run.journal.exists():
        return True
    return re.search(rb'"op": ?"refund"', run.journal.read_bytes()) is not None


def unnamed(opinion: Opinion, results: Results) -> list[ImpossibleTask]:
    """The tasks for which Porcupine finds no order, and that the judge does not name."""
    if any(promise.anomaly_count > len(promise.anomalies) for promise in results.promises):
        return []  # not all that it names are listed
    named = {(a["topic"], a["task"]) for promise in results.promises for a in promise.anomalies}
    return [task for task in opinion.impossible if (task.topic, task.id) not in named]


def second_opinion(
    runs: Annotated[
        list[Path] | None, typer.Argument(help="Folders of saved runs. Default: all saved runs.")
    ] = None,
) -> None:
    """Cross-check saved runs with Porcupine, an independent linearizability checker."""
    folders = [Run(folder) for folder in runs or sorted(RUNS.glob("*/"))]
    folders = [run for run in folders if run.results.exists()]
    if not folders:
        raise typer.BadParameter("found no run with results; create them with `chaos check FOLDER`")
    disagreed = undecided = 0
    for run in folders:
        (opinion,) = opinions([run.history], refunded=_may_have_refunded(run))
        results = msgspec.json.decode(run.results.read_bytes(), type=Results)
        missing = unnamed(opinion, results)
        disagreed += len(missing)
        undecided += len(opinion.undecided) if opinion.tasks else 1
        print(
            f"{run.folder.name}: {opinion.tasks:,} tasks, {opinion.operations:,} operations; "
            f"{len(opinion.impossible)} not linearizable, {len(opinion.undecided)} undecided; "
            f"ddq's checker, in {run.results.name}: {results.verdict}"
        )
        for task in missing:
            print(
                f"  {task.topic}/{task.id}: no valid order explains {task.op} (op {task.index}), "
                "but ddq's checker reports no anomaly for this task"
            )
    if disagreed:
        raise typer.Exit(1)
    raise typer.Exit(2 if undecided else 0)


def register(app: typer.Typer) -> None:
    """Adds it to the program."""
    app.command(
        epilog="Exit status: 0 both checkers agree, 1 they disagree, 2 Porcupine could not decide "
        "every task, or a history has no task."
    )(second_opinion)


__all__ = ["Opinion", "opinions", "register", "unnamed"]
