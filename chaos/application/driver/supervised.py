"""Runs ``ddq work --processes`` for the App's topic, beside a driver's own Workers.

The children write their lines to the driver's stdout. When the harness kills the driver, the kernel
kills the command, and the command's children must not survive that.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys

import msgspec

from chaos.application.driver.design import Design
from ddq.base.child import launched, send_signal

DESIGN_VARIABLE = "CHAOS_DESIGN"
TASKS_PER_PROCESS = 12
"""Few enough for replacements in a short run, each of which uses a CPU for about a second."""
RESTART_S = 3.0
_UNAVAILABLE = 5
_DDQ = [sys.executable, "-c", "import sys; from ddq.cli import main; sys.exit(main())"]


async def run_supervised(address: str, design: Design) -> None:
    """Run the command until cancelled, and restart it if it finds no server at its start."""
    command = [*_DDQ, "work", f"{__package__}.supervised_app:app", f"--address={address}"]
    command += [f"--processes={design.processes}", f"--max-tasks-per-process={TASKS_PER_PROCESS}"]
    command += [f"--concurrency={design.slots}", f"--grace={design.grace_ms}ms"]
    if not design.app_topic.has_lease:
        command.append(f"--lease={design.lease_ms}ms")
    environment = os.environ | {DESIGN_VARIABLE: msgspec.json.encode(design).decode()}
    while True:
        process = await asyncio.create_subprocess_exec(
            *launched(command), stdin=asyncio.subprocess.DEVNULL, env=environment
        )
        try:
            status = await process.wait()
        finally:
            send_signal(process, signal.SIGTERM)
            await process.wait()
        if status != _UNAVAILABLE:
            raise RuntimeError(f"ddq work --processes exited with status {status}")
        await asyncio.sleep(RESTART_S)
