"""Repeats a script on every shard of a topic, for as long as one call may work."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from ddq.config import Settings
from ddq.errors import DdqError
from ddq.store.pipeline.runner import Call
from ddq.store.pipeline.steps import Steps

WORKING_MAX_COUNT = 4
"""Shards that work at once. Their scripts queue up in the store ahead of those of other topics."""

Step = Callable[[int, int], Awaitable[Sequence[int]]]
"""Runs the script on a shard with a limit; returns the number of tasks moved, and 1 when done.
With a limit of 0 it only draws the shard's cut, or renews the record of an earlier one."""


@dataclass(frozen=True, slots=True)
class Progress:
    """How many tasks one call moved, and whether nothing is left to do."""

    count: int
    done: bool


async def walk(
    step: Step, shards: int, steps: Steps, call: Call, settings: Settings, *, clears: bool = False
) -> Progress:
    """Draw every shard's cut, then take steps until half of the call's time is over.

    Args:
        clears: the request is a purge or a deletion. It waits for every cut, and stops when a
            shard fails. In other requests a shard that fails or hangs does not stop the others.

    Raises:
        DdqError: a step has an unknown outcome, or one failed and no task was moved. A caller
            that calls again until it is done would then never stop.
    """
    loop = asyncio.get_running_loop()
    until_s = call.half().deadline_s
    limit = settings.purge_batch_count if clears else settings.promote_batch_count
    moved, left, has_begun = 0, settings.operator_steps_max_count, False
    slots = asyncio.Semaphore(min(WORKING_MAX_COUNT, left))
    failures: list[DdqError] = []

    async def take(index: int, most: int) -> bool | None:
        """Return whether the shard is done; None if it failed."""
        nonlocal moved
        try:
            count, done = await step(index, most)
        except DdqError as error:
            failures.append(error)
            return None
        steps.note_effect()
        moved += count
        return bool(done)

    def may_step() -> bool:
        has_time = not has_begun or loop.time() < until_s
        return has_time and left > 0 and not (failures and clears)

    async def finish(index: int) -> bool | None:
        nonlocal left, has_begun
        done = await cuts[index] if cuts else False
        async with slots:
            while done is False and may_step():
                left, has_begun = left - 1, True
                done = await take(index, limit)
                # A shard's last step is free, so that many small shards need only one call.
                left += bool(done)
        return done

    # The first step of a single shard draws its cut.
    async with asyncio.TaskGroup() as group:
        cuts = [group.create_task(take(index, 0)) for index in range(shards) if shards > 1]
        if cuts:
            await asyncio.wait(cuts, timeout=None if clears else (until_s - loop.time()) / 2)
        ends = [group.create_task(finish(index)) for index in range(shards)]
    if failures and not (moved and all(error.definite for error in failures)):
        raise steps.judged(*failures)
    return Progress(moved, all(end.result() for end in ends))
