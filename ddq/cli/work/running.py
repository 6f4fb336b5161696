"""Runs the worker of one ``ddq work`` process until it stops."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import complain
from ddq.cli.common.output import emit
from ddq.cli.common.signals import stopping
from ddq.cli.work.exec_handler import run_command
from ddq.cli.work.printing import (
    announce,
    job_document,
    locked_stdout,
    print_job,
    print_summary,
    report_missing,
)
from ddq.client import Client
from ddq.processes.work.child import ParentLink
from ddq.worker import Job, Verdict, Worker
from ddq.worker.signals import also_on_signals

if TYPE_CHECKING:
    from ddq.app import AppGroup


@dataclass(frozen=True, slots=True)
class WorkerRun:
    """The worker of this process, and its output."""

    address: str
    topics: list[str]
    app: AppGroup | None
    command: list[str]
    parent: ParentLink | None
    raw: bool
    as_json: bool
    utf8: bool

    async def work(self, client: Client, options: dict[str, Any]) -> None:
        """Run a Worker with these options until it stops."""
        app, parent, as_json = self.app, self.parent, self.as_json

        async def handle(job: Job) -> None:
            if self.command:
                await run_command(
                    self.command, job, stdout=sys.stderr.fileno() if as_json else None
                )
                return
            try:
                print_job(job, raw=self.raw, as_json=as_json, utf8=self.utf8)
            except OSError as error:
                # A closed pipe or a full disk is no fault of the task. Its attempt is handed back
                # when this is cancelled, and does not count.
                job.has_started = False
                broken.append(error)
                worker.stop(now=True)
                await asyncio.Event().wait()

        broken: list[Exception] = []
        make = app.worker if app else functools.partial(Worker, topics=self.topics, handler=handle)
        # The command handles signals itself, because the second signal also sets its exit status.
        worker = make(client, handle_signals=False, on_settled=self._settled, **options)
        if parent:
            parent.attach(worker)
        stop = parent.stop if parent else worker.stop
        announces = parent is None or parent.assignment.announces
        # Without an App, --json and printing stay quiet, as filters in a pipeline do.
        if announces and (app or (self.command and not as_json)):
            announce(self.address, self.topics, app)
        try:
            # The event loop's own signal handlers do not run while a task or a hook blocks it.
            unblocked = also_on_signals(stop, functools.partial(worker.stop, now=True))
            with stopping(stop, ignores_echo=True), unblocked if app else contextlib.nullcontext():
                if announces:
                    await report_missing(client, self.address, self.topics)
                await worker.run()
            if parent:
                parent.stopped()
        finally:
            if not parent and not (broken and isinstance(broken[0], BrokenPipeError)):
                print_summary(worker.stats, as_json=as_json)
        if broken:
            raise broken[0]
        if worker.stats.early and not parent:
            raise typer.Exit(ExitCode.FAILED)

    def _settled(self, job: Job, verdict: Verdict) -> None:
        if verdict in {Verdict.LOST, Verdict.UNKNOWN}:
            complain(f"{job.topic}/{job.id}: {verdict.value}")
        if self.as_json and (self.command or self.app):
            with locked_stdout() if self.parent else contextlib.nullcontext():
                emit({"event": "task", **job_document(job), "verdict": verdict.value})
