"""Calls whose errors the console shows instead of raising them."""

import asyncio
import inspect

from ddq.ops.diagnosis.diagnosis import attempt


async def test_a_call_that_is_cancelled_before_it_starts_is_closed():
    # An open coroutine would print "was never awaited" when a browser leaves a page.
    call = asyncio.sleep(60)
    task = asyncio.ensure_future(attempt(call))
    task.cancel()
    await asyncio.wait([task])
    assert inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
