"""Start asyncio tasks in the same order under any task factory."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

R = TypeVar("R")


def start_soon(
    work: Coroutine[Any, Any, R], loop: asyncio.AbstractEventLoop | None = None, **options: Any
) -> asyncio.Task[R]:
    """Create a task whose work begins in the next turn of the event loop.

    Under ``asyncio.eager_task_factory``, ``create_task`` runs the work before the caller can store
    the task. The loop's factory still creates the task, because tools such as Sentry rely on that.

    Args:
        loop: the event loop; None is the running loop.
        options: the keyword arguments of ``create_task``.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(work, **options)
    task: asyncio.Task[R] | None = None

    async def run() -> R:
        if task is None:
            await asyncio.sleep(0)
        return await work

    # Tracers name a task after its coroutine.
    run.__qualname__ = getattr(work, "__qualname__", run.__qualname__)
    task = loop.create_task(run(), **options)
    # After an early cancel, Python would warn that the work was never awaited.
    task.add_done_callback(lambda _: work.close())
    return task
