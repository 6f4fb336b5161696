"""The flags of ``ddq work``: checks them, and starts a worker, its parent or a reloader."""

from __future__ import annotations

import contextlib
import faulthandler
import functools
import os
import shlex
import shutil
from datetime import timedelta
from typing import Annotated

import typer

from ddq.base.sizes import parse_size
from ddq.cli.common.access import with_access
from ddq.cli.common.connect import connected
from ddq.cli.common.exits import CommandError, UsageError, guarded
from ddq.cli.common.options import (
    DEFAULT_TIMEOUT,
    Address,
    Json,
    Timeout,
    Utf8,
    span_option,
)
from ddq.cli.work.load_app import load_apps
from ddq.cli.work.printing import print_summary
from ddq.cli.work.reload import run_reloading
from ddq.cli.work.running import WorkerRun
from ddq.cli.work.supervising import supervise
from ddq.client import Access
from ddq.config import DEFAULT_ADDRESS, StartupError, split_address
from ddq.processes.work.child import Assignment, ParentLink
from ddq.telemetry.logs import add_fallback

DEFAULT_GRACE = timedelta(seconds=30)
_PROCESSES = "Processes"

_LIMIT_MIN_BYTES = 10**7
"""Less than any worker needs. A smaller number was probably meant as KiB, as in Celery."""


def _parse_listen(text: str) -> str:
    try:
        split_address(text)
    except StartupError as error:
        raise typer.BadParameter(str(error)) from None
    return text


def _parse_memory_limit(text: str) -> int:
    """Return the bytes of a size such as 500MB or 1.5GiB."""
    with contextlib.suppress(ValueError):
        if (size_bytes := parse_size(text)) >= _LIMIT_MIN_BYTES:
            return size_bytes
    raise typer.BadParameter(f"{text!r} is not a size of at least 10MB, such as 500MB or 1.5GiB")


@with_access
def work(
    access: Access,
    ctx: typer.Context,
    topics: Annotated[
        list[str],
        typer.Argument(
            metavar="TOPIC...",
            help="1 to 16 topic names, or 1 to 16 MODULE:APP.",
            show_default=False,
        ),
    ],
    execute: Annotated[
        str | None,
        typer.Option(
            "--exec",
            "-x",
            metavar="COMMAND",
            help="Command to run for each task, split into words as in a shell. Alternatively, "
            "put the command after --.",
        ),
    ] = None,
    prints: Annotated[
        bool,
        typer.Option(
            "--print", help="Print each task and ack it, which removes it from the queue."
        ),
    ] = False,
    concurrency: Annotated[
        int,
        typer.Option("--concurrency", "-c", min=1, help="Number of tasks to run at once."),
    ] = 1,
    prefetch: Annotated[
        int | None,
        typer.Option(
            "--prefetch",
            min=0,
            help="Lease this many tasks beyond the free slots, which speeds up short tasks. While "
            "they wait, a cancel is too late and a crash uses an attempt, but never the last. By "
            "default, as many as will start in 20 ms and a round trip, under a backlog.",
            rich_help_panel="Tuning",
        ),
    ] = None,
    count: Annotated[
        int | None,
        typer.Option("--count", "-n", min=1, help="Exit after handling this many deliveries."),
    ] = None,
    until_idle: Annotated[
        timedelta | None, span_option("--until-idle", help="Exit after this long without a task.")
    ] = None,
    lease: Annotated[
        timedelta | None,
        span_option(
            "--lease",
            help="Lease duration. The worker renews the lease while the task runs.",
            show_default="the topic's setting",
        ),
    ] = None,
    max_run: Annotated[
        timedelta | None,
        span_option(
            "--max-run",
            help="Time limit per attempt. A task that exceeds it is asked to stop, which fails "
            "the attempt unless the task still completes. "
            "A function's own max_run replaces this limit.",
        ),
    ] = None,
    grace: Annotated[
        timedelta,
        span_option(
            "--grace",
            help="How long running tasks may continue after Ctrl-C or SIGTERM.",
            show_default="30s",
        ),
    ] = DEFAULT_GRACE,
    raw: Annotated[
        bool,
        typer.Option("--raw", help="With --print: only the payload bytes, without separators."),
    ] = False,
    as_json: Json = False,
    utf8: Utf8 = False,
    address: Address = DEFAULT_ADDRESS,
    timeout: Timeout = DEFAULT_TIMEOUT,
    reload: Annotated[
        bool,
        typer.Option(
            "--reload",
            help="For development: restart MODULE:APP when a Python file below the current "
            "folder changes. Needs watchfiles.",
        ),
    ] = False,
    name: Annotated[
        str | None,
        typer.Option(
            "--name", help="Name of this worker in `ddq workers`.", show_default="HOST:PID"
        ),
    ] = None,
    processes: Annotated[
        int | None,
        typer.Option(
            "--processes",
            min=1,
            help="Run tasks in this many child processes, each with --concurrency slots. A child "
            "is replaced if it crashes, or if a task ignores its time limit.",
            show_default="1",
            rich_help_panel=_PROCESSES,
        ),
    ] = None,
    max_tasks_per_process: Annotated[
        int | None,
        typer.Option(
            "--max-tasks-per-process",
            min=1,
            help="Replace a child process after it has run this many tasks.",
            rich_help_panel=_PROCESSES,
        ),
    ] = None,
    max_memory_per_process: Annotated[
        int | None,
        typer.Option(
            "--max-memory-per-process",
            metavar="SIZE",
            parser=_parse_memory_limit,
            help="Replace a child process whose resident memory exceeds this size after a task, "
            "for example 500MB.",
            rich_help_panel=_PROCESSES,
        ),
    ] = None,
    health_listen: Annotated[
        str | None,
        typer.Option(
            "--health-listen",
            metavar="HOST:PORT",
            parser=_parse_listen,
            help="Serve /livez and /readyz over HTTP at this address, for probes.",
            rich_help_panel=_PROCESSES,
        ),
    ] = None,
) -> None:
    """Run a worker that runs a command or Python function for each due task, or prints it.

    A command gets the payload on stdin, and DDQ_TOPIC, DDQ_ID, DDQ_ATTEMPT, DDQ_RUN, DDQ_DUE_TIME,
    DDQ_HEADERS (JSON) and DDQ_LAST_ERROR in its environment, in UTF-8. Exit status 0 acks the task.
    Any other status fails the attempt, and the end of stderr is saved as the task's last error. The
    task is retried according to its retry policy, and is dead after its last attempt.

        ddq work mail -- ./send-mail --from me@example.org

    With MODULE:APP, it runs the functions and schedules of a ddq.app.App in the current folder.
    Several Apps share the slots.

        ddq work shop:app --concurrency 10

    With django.tasks:ALIAS, the worker runs the tasks of that backend in Django's TASKS setting,
    and with django.tasks:ALIAS/QUEUE the tasks of one queue. Set DJANGO_SETTINGS_MODULE for both.

        ddq work django.tasks:default

    With --print, each task is printed and acked.

        ddq work mail --print

    On Ctrl-C, running tasks may finish and unstarted tasks return to the queue. The worker then
    prints a summary, and exits with status 1 if any task arrived before its due time.
    """
    parent: ParentLink | None = ctx.obj.parent
    command = _command(execute, ctx.obj.behind_dashes)
    if max_run is not None and max_run <= timedelta(0):
        raise UsageError("--max-run has to be more than 0s")
    if raw and (as_json or not prints):
        raise UsageError("--raw is for printing payloads; give it with --print and without --json")
    app = None
    names_app = _names_app(topics, prints=prints, executes=bool(command), reload=reload)
    limits = max_tasks_per_process, max_memory_per_process
    is_supervised = os.name == "posix" and not prints
    if not is_supervised and any((processes, *limits, health_listen)):
        raise UsageError(
            "--processes, the limits per process and --health-listen need "
            + ("MODULE:APP or a command, not --print" if prints else "a POSIX system, such as WSL")
        )
    if reload:
        arguments = [each for each in ctx.obj.arguments if each != "--reload"]
        raise typer.Exit(guarded(run_reloading(arguments)))
    if is_supervised and parent is None:
        add_fallback("ddq: %(message)s")
        behind = ["--", *command] if ctx.obj.behind_dashes else []
        assignment = Assignment([*ctx.obj.arguments, *behind], grace.total_seconds(), *limits)
        summarize = functools.partial(print_summary, as_json=as_json)
        raise typer.Exit(
            guarded(supervise(assignment, processes or 1, count, summarize, health_listen))
        )
    if parent and processes:
        os.environ["DDQ_WORKER_PROCESS"] = str(parent.number)
        name = name and f"{name}/{parent.number}"
    if names_app:
        if not faulthandler.is_enabled():
            faulthandler.enable(2)
        # Before add_fallback, so that the application's own logging setup wins.
        app, address, access = load_apps(topics, ctx, address, access)
        topics = app.topics
    add_fallback("ddq: %(message)s")
    if parent:
        parent.loaded()
        parent.connects_to(address, access)
        count = parent.assignment.max_jobs
    options = {
        "concurrency": concurrency,
        "prefetch": prefetch,
        "lease": lease,
        "max_run": max_run,
        "grace": grace,
        "max_jobs": count,
        "stop_when_idle": until_idle,
        "name": name,
    }
    run = WorkerRun(address, topics, app, command, parent, raw=raw, as_json=as_json, utf8=utf8)

    async def until_done() -> None:
        async with connected(address, timeout, access) as client:
            await run.work(client, options)

    try:
        guarded(until_done())
    except SystemExit as error:
        raise CommandError(f"the application called sys.exit({error.code!r})") from None


def _names_app(topics: list[str], *, prints: bool, executes: bool, reload: bool) -> bool:
    if any(":" in topic for topic in topics):
        if not all(":" in topic for topic in topics) or prints or executes:
            raise UsageError(
                "MODULE:APP runs the App's own functions; give it without other topics, a command "
                "or --print"
            )
        return True
    if reload:
        raise UsageError("--reload needs an App instead of a topic: ddq work MODULE:APP --reload")
    if prints and executes:
        raise UsageError("give a command or --print, not both")
    if not (prints or executes):
        raise UsageError(
            "nothing would run the tasks; name an App as MODULE:APP, put a command after --, or "
            "give --print to print and ack them"
        )
    return False


def _command(execute: str | None, behind_dashes: list[str] | None) -> list[str]:
    if execute is None and behind_dashes is None:
        return []
    if execute is not None and behind_dashes:
        raise UsageError("give the command with --exec or after --, not both")
    try:
        command = behind_dashes or shlex.split(execute or "")
    except ValueError as error:
        raise UsageError(f"cannot parse --exec {execute!r}: {error}") from None
    if not command:
        raise UsageError("the command after -- is empty" if execute is None else "--exec is empty")
    if not hasattr(os, "killpg"):
        raise UsageError(
            "running a command needs POSIX process groups; use WSL or a Python handler"
        )
    if shutil.which(command[0]) is None:
        raise UsageError(f"cannot run {command[0]!r}: not an executable file or a command on PATH")
    return command
