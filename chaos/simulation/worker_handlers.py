"""The handlers of the simulation's Workers. A task's payload says what its handler does."""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta

import msgspec

from chaos.simulation.plan import LEAD_S
from chaos.simulation.worker_log import Deliveries, Delivery, End, Life
from chaos.simulation.worker_rules import DELAY_MS, MAX_ATTEMPTS
from ddq.app.retries import RetryRule
from ddq.worker import DeadLetter, Job, Retry, Snooze, Verdict

_DELAY = timedelta(milliseconds=DELAY_MS)
_ONCE = RetryRule(at_most_once=True, retry_on=None)
_ENDS = (End.RETURNS,) * 4 + tuple(end for end in End if end is not End.IS_STOPPED)


class Script(msgspec.Struct):
    """The payload of a task. Only the first run of its handler takes time.

    Attributes:
        lasts: "no" time, a "short" time, until the next "moment", "long" beyond its lease, or until
            the "roll call" is over.
        on_stop: what the handler does when it is cancelled: "raise", "return" or "fail".
        fails_count: so many runs end with ``end``, and the later runs return.
    """

    lasts: str
    end: End = End.RETURNS
    on_stop: str = "raise"
    fails_count: int = 1
    is_once: bool = False


def draw_script(rng: random.Random) -> Script:
    """Return a random script."""
    script = Script(
        rng.choice(("no", "short", "moment", "moment", "long")),
        rng.choice(_ENDS),
        rng.choice(("raise", "return", "fail")),
        rng.choice((1, 1, 1, MAX_ATTEMPTS)),
    )
    script.is_once = script.end not in {End.SNOOZES, End.RUNS_AGAIN} and rng.random() < 0.25
    return script


class Handlers:
    """Runs the scripts for all Workers, and notes what happens to each delivery.

    Args:
        fail: called with the summary of a broken rule.

    Attributes:
        running: the task of each handler that runs.
        waiters: the events that end the handlers that wait for a Moment.
        hurries: whether handlers take no more time, except in the roll call.
    """

    def __init__(self, fail: Callable[[str], None]) -> None:
        self._fail = fail
        self._runs_counts: Counter[str] = Counter()
        self.deliveries: Deliveries = {}
        self.running: dict[Delivery, str] = {}
        self.waiters: dict[Delivery, asyncio.Event] = {}
        self.hurries = False

    def running_count(self, life: Life) -> int:
        """Return how many handlers a Worker runs."""
        return sum(each.life is life for each in self.running)

    def settled(self, job: Job, verdict: Verdict) -> None:
        """See ``on_settled`` of Worker."""
        delivery = self.deliveries[job.id, job.lease.task.revision]
        if delivery.life.process.is_alive:
            delivery.verdict = verdict

    async def handle(self, job: Job) -> None:
        """Run a task."""
        delivery = self.deliveries[job.id, job.lease.task.revision]
        life, loop = delivery.life, asyncio.get_running_loop()
        # The tasks of a killed process take a moment to end, and reach no other process.
        if not life.process.is_alive:
            return
        if delivery.began_s < math.inf:
            self._fail(f"task {job.id} ran twice under one lease, in {life}")
        if self.running_count(life) >= life.concurrency:
            self._fail(f"task {job.id} began although all slots were taken, in {life}")
        delivery.began_s, self.running[delivery] = loop.time(), job.id
        try:
            await self._perform(job, delivery, msgspec.json.decode(job.payload, type=Script))
        finally:
            delivery.told_s = min(delivery.told_s, loop.time())
            self.running.pop(delivery, None)

    async def _perform(self, job: Job, delivery: Delivery, script: Script) -> None:
        if script.is_once:
            delivery.end = End.GIVES_UP
            _ONCE.apply(job)
            delivery.end, delivery.is_once = None, _ONCE.begin(job)
        self._runs_counts[job.id] += 1
        count = self._runs_counts[job.id]
        try:
            await self._take_time(delivery, script.lasts, is_first=count == 1)
        except asyncio.CancelledError:
            delivery.end, delivery.told_s = End.IS_STOPPED, asyncio.get_running_loop().time()
            if script.on_stop == "raise":
                raise
            await asyncio.sleep(LEAD_S)
            if script.on_stop == "fail":
                raise ValueError("the cleanup failed") from None
            return
        delivery.end = script.end if count <= script.fails_count else End.RETURNS
        match delivery.end:
            case End.RETURNS if script.on_stop == "fail":
                # An ack with a result takes another path through the Worker.
                job.set_result(b"result")
            case End.RUNS_AGAIN:
                job.run_again(delay=_DELAY)
            case End.RAISES:
                raise ValueError("failed")
            case End.RETRIES:
                raise Retry(delay=_DELAY)
            case End.SNOOZES:
                raise Snooze(_DELAY)
            case End.GIVES_UP:
                raise DeadLetter

    async def _take_time(self, delivery: Delivery, lasts: str, *, is_first: bool) -> None:
        if lasts != "roll call" and (lasts == "no" or self.hurries or not is_first):
            return
        limits_s = {"short": LEAD_S, "moment": 2.0, "long": 1.8 * delivery.life.lease_s}
        waiter = asyncio.Event()
        if lasts == "moment":
            self.waiters[delivery] = waiter
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(limits_s.get(lasts)):
                    await waiter.wait()
        finally:
            self.waiters.pop(delivery, None)
