"""The feed of hints subscribes again as soon as the store can be reached. The time is virtual."""

import asyncio
import math

import pytest

from ddq.store.hints import HintFeed
from ddq.store.subscription import Subscription
from tests.stateful.virtual import run_virtually


class Master:
    """A topology and its connection, which opens only from ``back_s`` on.

    Until then, the host refuses connections, or is silent while TCP repeats its request.
    """

    def __init__(self, back_s, *, is_silent):
        self.back_s, self._is_silent = back_s, is_silent

    def on_change(self, listener):
        self.announce_change = listener

    async def subscriber(self, _deadline_s):
        return self

    async def connect(self):
        pause_s, self._replies = 1.0, asyncio.Queue()
        while asyncio.get_running_loop().time() < self.back_s:
            if not self._is_silent:
                raise ConnectionRefusedError
            await asyncio.sleep(pause_s)
            pause_s *= 2

    def pack_command(self, *command):
        return command

    async def send_packed_command(self, _command, **_):
        self._replies.put_nowait([b"pong", b""])

    async def read_response(self, **_):
        return await self._replies.get()

    async def disconnect(self, **_):
        pass

    async def watch_hints(self, _on_loss):
        await asyncio.Event().wait()


def delay_s(outage_s, *, is_silent=False, changes=False):
    """Return how long after an outage the feed has subscribed."""

    async def measure():
        clock = asyncio.get_running_loop().time
        master, subscribed = Master(math.inf, is_silent=is_silent), asyncio.Event()
        feed = HintFeed(master)
        feed.listen(lambda _: subscribed.set())
        running = asyncio.create_task(feed.run())
        await asyncio.sleep(outage_s)
        master.back_s, was_interrupted = clock(), feed.is_interrupted
        if changes:
            master.announce_change(None, "another node leads")
        await subscribed.wait()
        assert (was_interrupted, feed.is_interrupted) == (True, False)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        return clock() - master.back_s

    return run_virtually(measure())


@pytest.mark.parametrize("outage_s", [5.1, 5.4, 5.7])
def test_a_new_master_ends_the_backoff(outage_s):
    assert delay_s(outage_s, changes=True) < 0.1


@pytest.mark.parametrize("outage_s", [5.2, 6.2, 7.2, 8.2])
def test_the_end_of_a_partition_is_noticed_within_a_retransmission(outage_s):
    assert delay_s(outage_s, is_silent=True) < 1.1


def test_a_subscription_can_be_interrupted_while_its_timeout_expires():
    class Silent:
        async def read_response(self, **_):
            try:
                await asyncio.Event().wait()
            finally:
                # The timeout has cancelled this read, and the reader has yet to see that.
                subscription.interrupt()

    async def read():
        return [message async for message in subscription]

    subscription = Subscription(Silent())
    with pytest.raises(TimeoutError, match="interrupted"):
        run_virtually(read())
