"""The stateful model: draws workers, tasks and faults, and checks the invariants after each."""

import asyncio
import contextlib
import sys

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from ddq.client import TopicSettings
from ddq.errors import DdqError
from tests.worker import invariants
from tests.worker.world import World, span


def one_of(*values):
    return st.sampled_from(values)


def spans(*seconds):
    return one_of(*map(span, seconds))


def ignore(*_):
    pass


async def slow_hook(*_):
    await asyncio.sleep(0.5)


@contextlib.asynccontextmanager
async def slow_lifespan():
    await asyncio.sleep(0.5)
    yield


WORKER_OPTIONS = {
    "topics": one_of(("free", "limited"), ("free",), ("free", "limited"), ("limited",)),
    "concurrency": one_of(1, 1, 2, 10),
    "prefetch": one_of(100, None, 0, None, 100, 4),
    "lease": spans(None, 24, 3, 150),
    "max_run": spans(None, None, 6),
    "grace": spans(30, 1, 0),
    "poll": spans(20, 2),
    "max_jobs": one_of(None, None, 4, 12),
    "stop_when_idle": spans(None, None, None, 8),
    "clock_skew": spans(1, 0),
    "handle_signals": st.booleans(),
    "on_settled": one_of(None, ignore),
    "on_error": one_of(None, ignore, slow_hook),
    "lifespan": one_of(contextlib.nullcontext, slow_lifespan),
    "name": one_of(None, "mailer"),
}
"""The arguments of Worker, except for its client and its handler."""

WORKERS = st.tuples(
    st.fixed_dictionaries(WORKER_OPTIONS),
    st.fixed_dictionaries(
        {"is_async": one_of(True, True, False), "polls": one_of(False, False, True)}
    ),
)
BATCHES = st.fixed_dictionaries(
    {
        "topic": one_of("free", "limited"),
        "count": one_of(1, 3, 8),
        "duration_s": one_of(0, 0, 0.02, 3, 14),
        "outcome": one_of("ok", "ok", "quiet", "fail", "retry", "dead", "snooze", "again"),
        "attempts": one_of(1, 2, 3),
        "delay_s": one_of(0, 0, 1),
        "expire_s": one_of(None, None, 2, 4),
    }
)
CROWDS = st.fixed_dictionaries(
    {
        "topic": one_of("free", "limited"),
        "busy_s": one_of(14, 3),
        "newcomer": st.one_of(WORKERS, st.none()),
        "expire_s": one_of(1, None, 4),
    }
)
WAITS = one_of(0.003, 0.5, 2, 7)
"""The shortest wait ends while a reply is in flight."""
WHICH = one_of(0, 1, 2)
ALIVE_MAX_COUNT = 3


class WorkerMachine(RuleBasedStateMachine):
    """Every rule ends with a drawn wait, so that a step is rarely without effect."""

    def __init__(self, socket):
        super().__init__()
        self.world = World(socket)

    def _alive(self):
        return [each for each in self.world.processes if each.is_alive]

    def _pick(self, which):
        alive = self._alive()
        return [alive[-1 - which % len(alive)]] if alive else []

    @initialize(
        limit=one_of(
            {"max_leases_per_second": 5}, {"max_leases_per_second": 10}, {"max_leased": 3}
        ),
        max_run=spans(None, None, 10),
        worker=WORKERS,
        crowd=CROWDS,
    )
    def begin(self, limit, max_run, worker, crowd):
        self.world.create_topic("free", TopicSettings(max_run=max_run))
        self.world.create_topic("limited", TopicSettings(**limit))
        self.start(worker, 1)
        self._crowd(**crowd)
        self.world.clock.run(1)

    @rule(worker=WORKERS, wait_s=WAITS)
    def start(self, worker, wait_s):
        if len(self._alive()) < ALIVE_MAX_COUNT:
            self.world.start(worker[0], **worker[1])
        self.world.clock.run(wait_s)

    @rule(batches=st.lists(BATCHES, min_size=1, max_size=2), wait_s=WAITS)
    def enqueue(self, batches, wait_s):
        for batch in batches:
            self.world.enqueue(**batch)
        self.world.clock.run(wait_s)

    @rule(crowd=CROWDS, wait_s=WAITS)
    def crowd(self, crowd, wait_s):
        self._crowd(**crowd)
        self.world.clock.run(wait_s)

    def _crowd(self, topic, busy_s, newcomer=None, expire_s=None):
        """Fill the oldest worker's slots, perhaps start another, and add short tasks one by one."""
        for process in self._alive()[:1]:
            topic = topic if topic in process.options["topics"] else process.options["topics"][0]
            self.world.enqueue(topic, process.options["concurrency"], busy_s)
            self.world.clock.run(0.5)
        if newcomer is not None:
            self.start(newcomer, 1)
        for _ in range(5):
            self.world.enqueue(topic, 1, expire_s=expire_s)
            self.world.clock.run(0.2)

    @rule(topic=one_of("free", "limited"), then=BATCHES, wait_s=one_of(0.04, 0.5))
    def backlog(self, topic, then, wait_s):
        """Make a default worker prefetch: many short tasks, with others behind them."""
        self.world.enqueue(topic, 40, 0.002, attempts=3)
        self.enqueue([then], wait_s)

    @rule(
        span_s=one_of(11, 1, 11, 80),
        is_busy=one_of(True, False),
        batch=BATCHES,
        lead_s=one_of(0.001, 0.5),
        wait_s=WAITS,
    )
    def outage(self, span_s, is_busy, batch, lead_s, wait_s):
        if is_busy:
            self._crowd(batch["topic"], 14)
        self.enqueue([batch], lead_s)
        self.world.outage(span_s)
        self.world.clock.run(span_s + wait_s if wait_s > 1 else wait_s)

    @rule(
        which=WHICH,
        span_s=one_of(8, 1, 40),
        only_application=st.booleans(),
        batch=BATCHES,
        wait_s=WAITS,
    )
    def freeze(self, which, span_s, only_application, batch, wait_s):
        """Pause a process or block its event loop, while tasks arrive."""
        for process in self._pick(which):
            process.freeze(span_s, only_application=only_application)
            self.world.enqueue(process.options["topics"][0], 2, expire_s=0.5)
        self.enqueue([batch], span_s + wait_s if wait_s > 1 else wait_s)

    @rule(which=WHICH, how=one_of("stop", "now", "crash"), successor=WORKERS, wait_s=WAITS)
    def replace(self, which, how, successor, wait_s):
        for process in self._pick(which):
            if how == "crash":
                process.crash()
            else:
                process.stop(now=how == "now")
        self.start(successor, wait_s)

    @rule(back=WHICH, wait_s=WAITS)
    def revoke(self, back, wait_s):
        for each in invariants.deliveries(self.world)[-1 - back :][:1]:
            # The task may have finished.
            with contextlib.suppress(DdqError):
                self.world.revoke(each.topic, each.id)
        self.world.clock.run(wait_s)

    @invariant()
    def promises_hold(self):
        for check in invariants.ALWAYS:
            check(self.world)

    def teardown(self):
        with self.world:
            if sys.exception() is None:
                finish(self.world)


def finish(world):
    """Let the faults pass, stop all workers, and check everything."""
    clock = world.clock
    alive = [each for each in world.processes if each.is_alive]
    faults = [*world.outages, *(span for each in alive for span in each.freezes)]
    clock.run(max([clock.now_s, *(end_s for _, end_s in faults)]) - clock.now_s + 15)
    for process in alive:
        process.stop()
    clock.run(30 + 20, until=lambda: not any(each.is_alive for each in alive))
    assert not [each for each in alive if each.is_alive], "a worker did not stop"
    unsettled = [each for each in invariants.deliveries(world) if not each.has_started]
    clock.run(max([clock.now_s, *(each.expiry_s for each in unsettled)]) - clock.now_s + 1)
    for check in invariants.ALWAYS:
        check(world)
    invariants.check_tasks(world)
