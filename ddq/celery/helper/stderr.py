"""Lets go of the stderr that the helper has inherited."""

import asyncio
import contextlib
import os
import stat
import tempfile
from pathlib import Path

from ddq.celery.helper.context import Context

STDERR = 2
PAUSE_S = 0.25
LAST_WORDS_S = 1.0
"""The time in which the helper learns what a killed parent has left undone."""


async def release_after(parent: int, context: Context | None) -> None:
    """Write to a file once the parent has ended, until cancelled.

    The reader of a pipe, such as a shell's ``$(…)``, waits until all of its writers have closed it.
    """
    mode = os.fstat(STDERR).st_mode
    if not (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)):
        return
    while os.getppid() == parent:  # noqa: ASYNC110 - no portable event
        await asyncio.sleep(PAUSE_S)
    await asyncio.sleep(LAST_WORDS_S)
    file, path = tempfile.mkstemp(prefix="ddq-celery-", suffix=".log")
    try:
        if context and context.running:
            context.name_owed()
            context.warn("the helper has work left, and its log continues in", path)
        os.dup2(file, STDERR)
        await asyncio.Event().wait()
    finally:
        if not os.fstat(file).st_size:
            with contextlib.suppress(OSError):
                Path(path).unlink()  # noqa: ASYNC240 - a local file
        os.close(file)
