"""``ddq work --reload``: run the worker in a child process, and restart it when code changes."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncGenerator, Sequence
from pathlib import Path
from typing import Any

from ddq.base.child import launched, send_signal
from ddq.base.extras import install_command
from ddq.cli.common.exits import UsageError, complain
from ddq.cli.common.signals import stopping

_DDQ = [sys.executable, "-P", "-c", "import sys; from ddq.cli import main; sys.exit(main())"]


async def run_reloading(arguments: Sequence[str]) -> int:
    """Run ``ddq`` with these arguments until a signal or a clean exit, and return its exit status.

    A worker that fails, for example on a syntax error, starts again at the next change.
    """
    stop = asyncio.Event()
    changes = _watch(stop)
    # Created first, so that no change is missed while the worker starts. It ends at a stop, too.
    change = asyncio.ensure_future(anext(changes, None))
    try:
        with stopping(stop.set, ignores_echo=True):
            while True:
                status = await _run_until(change, arguments)
                if stop.is_set() or (status == 0 and not change.done()):
                    return max(status, 0)
                if not change.done():
                    complain(f"the worker exited with status {status}; waiting for a change")
                if (changed := await change) is None:
                    return max(status, 0)
                complain(f"reloading: {_listed(changed)} changed")
                change = asyncio.ensure_future(anext(changes, None))
    finally:
        # The watcher's thread would crash an interpreter that exits before it.
        stop.set()
        await asyncio.wait([change])
        await changes.aclose()


def _listed(changed: set[Any]) -> str:
    first, *others = sorted({os.path.relpath(path) for _, path in changed})
    return f"{first} and {len(others)} more" if others else first


def _watch(stop: asyncio.Event) -> AsyncGenerator[set[Any], None]:
    try:
        import watchfiles  # noqa: PLC0415 - an extra
    except ImportError:
        raise UsageError(f"--reload needs watchfiles: {install_command('reload')}") from None
    folder, is_python = Path.cwd(), watchfiles.PythonFilter()
    return watchfiles.awatch(
        folder,
        # Relative, since the filter would ignore a whole project below a folder such as .tox.
        watch_filter=lambda change, path: is_python(change, os.path.relpath(path, folder)),
        stop_event=stop,
        ignore_permission_denied=True,
    )


async def _run_until(change: asyncio.Future[Any], arguments: Sequence[str]) -> int:
    command = [*_DDQ, *arguments]
    worker = await asyncio.create_subprocess_exec(
        # In its own session, or Ctrl-C would reach it twice and skip the grace time.
        *(launched(command) if os.name == "posix" else command),
        # Python takes cached bytecode for current after an edit within the same second.
        env=os.environ | {"PYTHONDONTWRITEBYTECODE": "1"},
    )
    exited = asyncio.ensure_future(worker.wait())
    try:
        await asyncio.wait([exited, change], return_when=asyncio.FIRST_COMPLETED)
        send_signal(worker, signal.SIGTERM)
        return await asyncio.shield(exited)
    finally:
        # After a second Ctrl-C, a second signal makes the worker release its tasks at once.
        # Another SIGTERM could pass for an echo of the first.
        send_signal(worker, signal.SIGINT if os.name == "posix" else signal.SIGTERM)
        await exited
