"""``python -m chaos``: each command is one function here or in a module that adds its own."""

from __future__ import annotations

import errno
import signal
import sys
import traceback
from collections.abc import Sequence
from pathlib import Path
from tempfile import gettempdir
from typing import Annotated

import typer
from rich.console import Console
from typer.main import get_command

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge, judge_journal, write_results
from chaos.checker.verdict import HARNESS_FAILED
from chaos.cli import bench, compare, maintenance, matrix, runs, second_opinion
from chaos.cli.code_coverage import coverage
from chaos.cli.help import name_values
from chaos.cli.outbox import check_outbox_run, outbox
from chaos.cli.short import short
from chaos.cli.shrink import shrink_run
from chaos.cli.simulate import simulate
from chaos.clusters import ClusterError
from chaos.history.reader import BadHistoryError
from chaos.history.run_folder import Run
from chaos.outbox.evidence import EVIDENCE_FILE
from chaos.plan.plan import saved_bounds
from chaos.report.cause import first_clues
from chaos.report.failure import first_anomaly
from chaos.report.page import write_report
from chaos.report.terminal import show
from chaos.runner.folders import RUNS
from ddq.config import ConfigurationError

app = typer.Typer(
    name="chaos",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    help="Run ddq under injected faults, and check its promises against what the clients saw.",
)

EXIT_CODES = (
    "Exit status: 0 VALID (every promise held), 1 INVALID (a promise was broken), 2 UNKNOWN (too "
    "little evidence), 3 the harness failed."
)
app.command(epilog=EXIT_CODES)(short)
app.command(epilog=EXIT_CODES)(simulate)
runs.register(app, EXIT_CODES)
matrix.register(app, EXIT_CODES)
maintenance.register(app, EXIT_CODES)
app.command(name="shrink", epilog="Exit status: 0 shrunk, 2 no smaller run failed, 3 error.")(
    shrink_run
)
app.command(epilog=compare.EXIT_CODES)(compare.compare)
app.command(epilog=EXIT_CODES)(coverage)
app.command(epilog=EXIT_CODES)(outbox)
bench.register(app)
second_opinion.register(app)


@app.command(epilog=EXIT_CODES)
def check(  # noqa: PLR0917 - typer calls it by name
    run: Annotated[Path | None, typer.Argument(help="Folder of a saved run.")] = None,
    journal: Annotated[
        Path | None, typer.Option(help="Check this journal file instead of a run.")
    ] = None,
    max_attempts: Annotated[
        int | None, typer.Option(help="With --journal: the max_attempts that every task had.")
    ] = None,
    clock_error_ms: Annotated[
        int | None,
        typer.Option(help="Tolerated error of the store's clock (promises G5, G7 and G10)."),
    ] = None,
    lateness_ms: Annotated[
        int | None,
        typer.Option(help="Maximum lateness of a task while no fault is active (promise G6)."),
    ] = None,
    recovery_ms: Annotated[
        int | None,
        typer.Option(
            help="Maximum lateness after a fault (promise G6); normally the leader lease + 2 s."
        ),
    ] = None,
) -> None:
    """Check a saved run again without a cluster, and rewrite its results and report.

    Limits that are not given are taken from the run.
    """
    if journal is not None and run is None:
        judgement = judge_journal(journal, max_attempts)
    elif run is not None and journal is None:
        if (run / EVIDENCE_FILE).exists():
            raise typer.Exit(check_outbox_run(run).exit_code)
        judgement = judge(Run(run), _bounds(Run(run), clock_error_ms, lateness_ms, recovery_ms))
        write_results(Run(run), judgement.results)
        write_report(Run(run), judgement)
    else:
        raise typer.BadParameter("name a run's folder, or a journal with --journal")
    show(judgement.results, Console())
    for line in (*first_anomaly(judgement), *first_clues(judgement)) if run else ():
        print(line)
    raise typer.Exit(judgement.results.exit_code)


def _bounds(
    run: Run, clock_error_ms: int | None, lateness_ms: int | None, recovery_ms: int | None
) -> Bounds:
    bounds = saved_bounds(run.schedule)
    if clock_error_ms is not None:
        bounds.clock_error_ms = clock_error_ms
    if lateness_ms is not None:
        bounds.lateness_ms = lateness_ms
    if recovery_ms is not None:
        bounds.recovery_ms = recovery_ms
    return bounds


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs a command and returns its exit status.

    Whatever goes wrong on the way is the harness's failure: the statuses of a traceback and of a
    wrong option, 1 and 2, would read as INVALID and UNKNOWN.
    """
    # Whatever ends a run leaves its history, and nothing else. A shell's background jobs ignore
    # SIGINT until they ask for it; and only that signal reaches the event loop.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda _number, _frame: signal.raise_signal(signal.SIGINT))
    try:
        return int(
            name_values(get_command(app)).main(
                list(sys.argv[1:] if arguments is None else arguments),
                prog_name="chaos",
                standalone_mode=False,
            )
            or 0
        )
    except typer.TyperException as error:
        problem = f"{error.format_message()} (try --help)"
    except (BadHistoryError, ClusterError, ConfigurationError, OSError) as error:
        is_full = isinstance(error, OSError) and error.errno == errno.ENOSPC
        problem = f"{error}; make room for {RUNS} and {gettempdir()}" if is_full else str(error)
    except (KeyboardInterrupt, typer.Abort):
        problem = "interrupted"
    except Exception:  # noqa: BLE001 - the last resort: a bug of the harness
        problem = f"internal error\n{traceback.format_exc()}"
    print(f"chaos: {problem}", file=sys.stderr)
    return HARNESS_FAILED
