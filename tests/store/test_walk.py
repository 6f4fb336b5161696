"""The walk over shards in virtual time, on shards that are slow or hang."""

from __future__ import annotations

import asyncio

import pytest

from ddq.config import Settings
from ddq.errors import WriteOutcomeUnknown
from ddq.store.pipeline.runner import Call
from ddq.store.pipeline.steps import Steps
from ddq.store.walk import walk
from tests.stateful.virtual import run_virtually

TIMEOUT_S = 10


async def one_call(left, latency_s, *, hangs=None, clears=False):
    """Walk over shards that need ``left`` more steps each."""
    call = Call(asyncio.get_running_loop().time() + TIMEOUT_S)

    async def step(index, limit):
        try:
            async with asyncio.timeout_at(call.deadline_s):
                await asyncio.sleep(2 * TIMEOUT_S if index == hangs else latency_s)
        except TimeoutError:
            raise WriteOutcomeUnknown("no reply") from None
        moved = min(left[index], limit, 1)
        left[index] -= moved
        return moved, not left[index]

    return await walk(step, len(left), Steps("the test"), call, Settings(), clears=clears)


@pytest.mark.parametrize("shards", [1, 64])
@pytest.mark.parametrize("latency_s", [0.1, 3, 4.9])
def test_every_call_makes_progress_and_replies_in_time(shards, latency_s):
    left = [3] * shards
    while any(left):
        progress = run_virtually(one_call(left, latency_s))
        assert (progress.count > 0, progress.done) == (True, not any(left))


@pytest.mark.parametrize(("clears", "expected"), [(False, [3, 0, 0]), (True, [3, 3, 3])])
def test_a_shard_that_hangs_stops_only_a_purge(clears, expected):
    left = [3, 3, 3]
    with pytest.raises(WriteOutcomeUnknown):
        run_virtually(one_call(left, 0.1, hangs=0, clears=clears))
    assert left == expected
