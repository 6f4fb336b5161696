"""Retrieves and streams through two servers, while the masters of their shards fail.

The servers' code is real, and the shards are those of tests/support/shards.py. The rules:

1. Only one attempt of a request leases, and no reply exceeds max_tasks (G13).
2. Every lease is in a reply, or is withdrawn.
3. A ready task on a healthy master arrives within the limits of G14.
4. An empty reply to a request's only attempt means that every shard responded, and was empty.
"""

import asyncio
import contextvars
import itertools
from collections import Counter, defaultdict
from contextlib import suppress
from typing import NamedTuple

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ddq.errors import LeaseLost, Unavailable
from ddq.store.hints import ReadyHint
from tests.stateful.virtual import VirtualLoop
from tests.support.shards import FIRST, RETRY, FakeShards, Mode, stream

UNDECLARED = 0
SILENT_S, LEASING_S, READ_S = 0.1, 5.0, 1.0
"""The delays in promises.md. The servers' constants are not imported, as they could be wrong."""
MARGIN_S = 0.1
LAYOUTS = [{"a": 3}, {"a": 2, "b": 2}, {"a": 12}]
SERVERS, PICKS, WAITS_S = st.integers(0, 1), st.integers(0, 11), st.sampled_from([0.0, 2.0])
ATTEMPT = contextvars.ContextVar("attempt")


class Request(NamedTuple):
    id: str
    count: int
    is_declared: bool


class Shards(FakeShards):
    """Records the attempt and the offer that made each lease."""

    def __init__(self, **layout):
        super().__init__(**layout)
        self.offer = contextvars.ContextVar("offer")
        self.leased, self.withdrawn_offers, self.leasing_attempts = {}, [], defaultdict(set)

    async def _retrieve(self, topic, index, **options):
        self.offer.set(options["offer"])
        return await super()._retrieve(topic, index, **options)

    def _lease(self, topic, task_id, lease_ms):
        offer = self.leased[task_id] = self.offer.get()
        self.leasing_attempts[offer.request_id].add(ATTEMPT.get())
        return super()._lease(topic, task_id, lease_ms)

    async def _withdraw(self, offer, _call):
        self.withdrawn_offers.append(offer)
        return True


class RetrieveMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.loop, self.numbers = VirtualLoop(), itertools.count()
        self.servers, self.calls, self.requests = [], [], []
        self.delivered, self.had_tasks, self.sent, self.changes = set(), set(), Counter(), Counter()

    @initialize(
        layout=st.sampled_from(LAYOUTS),
        masters_count=st.integers(2, 3),
        backlog=st.integers(0, 2),
        last_mode=st.sampled_from([Mode.WELL, Mode.HANGING]),
    )
    def start(self, layout, masters_count, backlog, last_mode):
        async def start():
            self.store = Shards(**layout)
            self.servers = [self.store, self.store.with_another_server()]

        self.finish(self.begin(start()))
        self.masters = [*self.store.nodes.values()][:masters_count]
        self.store.nodes.update(zip(self.store.nodes, itertools.cycle(self.masters)))
        self.store.latency_s = self.store.late_s = 0.001
        self.change_master(-1, last_mode)
        for pick in range(len(self.store.shards) if backlog else 0):
            self.promote(pick, backlog)

    def begin(self, coroutine):
        context = contextvars.Context()
        context.run(ATTEMPT.set, next(self.numbers))
        self.calls.append(self.loop.create_task(coroutine, context=context))
        self.loop.settle()
        return self.calls[-1]

    def finish(self, *calls):
        until_s = self.loop.time() + 60
        while not all(call.done() for call in calls):
            assert self.loop.time() < until_s, "a call never ends"
            self.loop.move_to(self.loop.next_timer_s())
        self.raise_failures()

    def shard(self, pick):
        return [*self.store.shards][pick % len(self.store.shards)]

    def failed_masters(self):
        shards = self.store.shards.items()
        return {self.store.nodes[name] for name, each in shards if each.mode is not Mode.WELL}

    def ready(self):
        return {task for shard in self.store.shards.values() for task in shard.ready}

    def add_tasks(self, shard, count):
        self.store.shards[shard].ready += [f"task{next(self.numbers)}" for _ in range(count)]
        self.had_tasks.add(self.store.nodes[shard])
        for server in self.servers:
            self.loop.call_soon(server.notifier.on_hint, ReadyHint(shard, count))
        self.loop.settle()

    async def send(self, server, request, attempt, wait_s, delay_s=0.0):
        await asyncio.sleep(delay_s)
        self.sent[request.id] += 1
        failed, changes, ready = self.failed_masters(), self.changes.copy(), self.ready()
        try:
            ids, _ = await self.servers[server].take(
                *self.store.topics,
                request_id=request.id,
                count=request.count,
                attempt=attempt if request.is_declared else UNDECLARED,
                wait_s=wait_s,
            )
        except Unavailable:
            return []
        self.delivered.update(ids)
        assert len(ids) <= request.count, "rule 1: a reply exceeds max_tasks"
        if not ids and attempt == FIRST and self.sent[request.id] == 1:
            assert failed <= {*(self.changes - changes)}, "rule 4: a master did not respond"
            assert not ready & self.ready(), "rule 4: a task was ready"
        return ids

    @rule(seconds=st.sampled_from([0.002, 0.15, 1.1, 6.0]))
    def wait(self, seconds):
        self.finish(self.begin(asyncio.sleep(seconds)))

    @rule(pick=PICKS, count=st.integers(1, 3))
    def promote(self, pick, count):
        if self.store.shards[self.shard(pick)].mode is Mode.WELL:
            self.add_tasks(self.shard(pick), count)

    @rule(pick=PICKS, mode=st.just(Mode.WELL) | st.sampled_from(Mode))
    def change_master(self, pick, mode):
        master = self.masters[pick % len(self.masters)]
        self.changes[master] += 1
        for name, shard in self.store.shards.items():
            if self.store.nodes[name] == master:
                shard.mode = mode

    @rule(pick=PICKS, count=st.integers(1, 3))
    def lose_replies_after_a_lease(self, pick, count):
        self.store.shards[self.shard(pick)].lost_answers_count = count

    @rule(
        server=SERVERS,
        count=st.integers(1, 3),
        is_declared=st.booleans(),
        wait_s=WAITS_S,
        delay_s=st.sampled_from([0.0, 0.0, 0.1]),
    )
    def retrieve(self, server, count, is_declared, wait_s, delay_s):
        """Send a first attempt. With a delay, its retry can arrive first."""
        self.requests.append(Request(f"request{next(self.numbers)}", count, is_declared))
        self.begin(self.send(server, self.requests[-1], FIRST, wait_s, delay_s))

    @precondition(lambda self: self.requests)
    @rule(server=SERVERS, pick=PICKS, wait_s=WAITS_S)
    def retry(self, server, pick, wait_s):
        self.begin(self.send(server, self.requests[~pick % len(self.requests)], RETRY, wait_s))

    @rule(server=SERVERS, credit=st.integers(1, 4), open_s=st.sampled_from([0.003, 3.0]))
    def subscribe(self, server, credit, open_s):
        async def receive():
            with suppress(Unavailable, LeaseLost):
                async with stream(
                    self.servers[server], *self.store.topics, credit=credit, request_id=stem
                ) as ids:
                    await asyncio.sleep(open_s)
            assert ids.qsize() <= credit, "rule 1: a stream exceeds its credit"
            self.delivered.update(ids.get_nowait() for _ in range(ids.qsize()))

        stem = f"stream{next(self.numbers)}"
        # A client recovers a stream's reply by a retry with that reply's id.
        self.requests += [Request(f"{stem}/{number}", credit, True) for number in (1, 2)]
        self.begin(receive())

    @rule(server=SERVERS, pick=PICKS, is_declared=st.booleans(), is_waiting=st.booleans())
    def expect_a_delivery(self, server, pick, is_declared, is_waiting):
        """Let the other calls end, and time a consumer beside the masters that are still down."""

        async def consume():
            while True:
                request = Request(f"request{next(self.numbers)}", 1, is_declared or lacks_witness)
                if await self.send(server, request, FIRST, 8.0):
                    return
                await asyncio.sleep(0.01)

        failed = self.failed_masters()
        if self.store.nodes[self.shard(pick)] in failed:
            return
        lacks_witness = self.masters[0] in failed if len(self.masters) == 2 else len(failed) > 1
        self.finish(*self.calls)
        for shard in self.store.shards.values():
            shard.error, shard.lost_answers_count = None, 0
        self.wait(LEASING_S + READ_S)  # a probe may still wait for a master that has returned
        consumer = self.begin(consume())
        self.wait(0.5 * is_waiting)
        self.add_tasks(self.shard(pick), 1)
        self.wait(SILENT_S + MARGIN_S + LEASING_S * len(failed & self.had_tasks))
        assert consumer.done(), "rule 3: a task on a healthy master is late"

    @invariant()
    def raise_failures(self):
        for call in [each for each in self.calls if each.done()]:
            self.calls.remove(call)
            call.result()

    @invariant()
    def one_attempt_leases(self):
        for request_id, attempts in self.store.leasing_attempts.items():
            assert len(attempts) == 1, f"rule 1: two attempts of {request_id} have leased"

    @rule()
    def account_for_all_leases(self):
        self.finish(*self.calls)
        self.wait(READ_S)
        for task, offer in self.store.leased.items():
            is_withdrawn = any(each is offer for each in self.store.withdrawn_offers)
            assert task in self.delivered or is_withdrawn, f"rule 2: nobody has {task}"

    def teardown(self):
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.settle()
        self.loop.close()
