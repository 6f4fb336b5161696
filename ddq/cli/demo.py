"""ddq demo."""

from __future__ import annotations

import asyncio

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import CommandError, guarded, reject_on_windows
from ddq.cli.common.signals import stopping
from ddq.config import StartupError


def demo() -> None:
    """Run a short live demo of delays, retries, cancels and a killed worker.

    Starts a temporary server on a free port, and removes its data afterwards. Exits with status 0
    if the server's counts match the enqueued tasks and the workers' reports.
    """
    reject_on_windows("`ddq demo`")
    # Late, so that commands which only talk to a server do not load one.
    from ddq.ops.demo.run import DemoError, run_demo  # noqa: PLC0415

    async def play() -> bool:
        task = asyncio.current_task()
        assert task is not None
        interrupted = False

        def interrupt() -> None:
            nonlocal interrupted
            interrupted = True
            task.cancel()

        try:
            with stopping(interrupt):
                return await run_demo()
        except asyncio.CancelledError:
            if not interrupted:
                raise
            raise KeyboardInterrupt from None
        except DemoError as error:
            raise CommandError(str(error)) from None
        except StartupError as error:
            raise CommandError(str(error), ExitCode.UNAVAILABLE) from None

    if not guarded(play()):
        raise typer.Exit(ExitCode.FAILED)
