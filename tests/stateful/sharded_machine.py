"""Level 2 for a topic of several shards, with other requests between the steps of a request.

QueueMachine compares each script with the specification. This machine checks what a whole request
promises: which tasks it covers, that it ends, and how much of the store and of its time it takes.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar
from unittest import mock

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from ddq.base.task_options import KEY, KEY_LIMIT
from ddq.errors import DdqError, InvalidArgument, StoreUnreachable, WriteOutcomeUnknown
from ddq.server.delivery.liveness import Liveness
from ddq.store.schema.keys import shard_of
from ddq.store.schema.options import pack_options
from ddq.store.schema.types import Cursor, NackItem, ResultSettlement, Settlement, SnoozeItem
from ddq.task import ResultStatus, TaskState
from ddq.v1 import delay_queue_service_pb2 as pb
from models.key_limits import is_waiting
from models.operations import HELD, State
from tests.stateful.sharded import NAME, ShardedTopic, SteppedCalls
from tests.support.queue import new_task

STEPS_COUNT = 15
"""Of an example. Each step runs dozens of scripts."""
WORKING_MAX_COUNT = 4
CALLS_MAX_COUNT = 200
LEASE_MS = 1_000
KEYS = st.sampled_from(["k", "k", "other"])
WALKS = {
    # The states that a request takes tasks from, and the state that it leaves them in.
    "purge": (HELD, State.PURGED),
    "redrive_all": ({State.DEAD}, State.SCHEDULED),
    "purge_all_dead": ({State.DEAD}, State.PURGED),
    "cancel_by_key": ({State.SCHEDULED, State.READY, State.LEASED}, State.CANCELLED),
}
WALK_OPTIONS = st.tuples(
    st.sampled_from(sorted(WALKS)), st.sampled_from([200, 3, 1]), st.sampled_from([2.0, 0.0, 1.0])
)
"""The request, the limit on the steps of a call, and the seconds that a script takes."""
WORKER_OPTIONS = st.tuples(
    st.sampled_from([None, "nack", "release", "snooze"]),
    st.sampled_from(["SMTP 550", "the lease of attempt 1 expired"]),
    st.sampled_from([True, True, False]),
)
"""The worker's answer, the error of its nack, and whether the task then misses its deadline."""


def limited_task(name, key, limit):
    return new_task(name)._replace(options=pack_options({KEY: key, KEY_LIMIT: limit}))


@dataclass
class Request:
    """A request over all shards. Tasks are named by id and run.

    Attributes:
        must: the tasks that it has to take, unless another request moves them first.
        may: the tasks that it is allowed to take.
        uncut: the shards on which new tasks can still become part of ``may``.
        unreachable: the shards whose first script failed without an effect.
    """

    method: str
    id: str
    calls: SteppedCalls
    latency_s: float
    uncut: set[int]
    must: set[tuple[str, int]] = field(default_factory=set)
    may: set[tuple[str, int]] = field(default_factory=set)
    unreachable: set[int] = field(default_factory=set)
    taken_count: int = 0
    has_fault: bool = False
    is_done: bool = False

    def matches(self, task):
        has_key = task.key == "k" or self.method != "cancel_by_key"
        return has_key and task.state in WALKS[self.method][0]


class ShardedMachine(RuleBasedStateMachine):
    """Up to two walks at a time, among producers, workers, schedulers and readers."""

    socket: ClassVar[str]
    replace: ClassVar[Mapping[str, str] | None] = None

    def __init__(self):
        super().__init__()
        self.wide = None
        self.requests: list[Request] = []
        self.numbers = itertools.count()
        self.listing = None

    @initialize(
        shards=st.sampled_from([6, 2, 3, 1]), count=st.integers(1, 2), walk=WALK_OPTIONS,
        pauses=st.booleans(), worker=WORKER_OPTIONS,
    )  # fmt: skip
    def create(self, shards, count, walk, pauses, worker):
        """Every example has a worker and a whole walk; by single rules they would be rare."""
        self.wide = ShardedTopic(self.socket, shards, self.replace)
        self.jobs, self.shards = self.wide.store.jobs, range(shards)
        self.tasks = [{} for _ in self.shards]
        if shards > 1:
            (outcome,) = self.wide.run(self.jobs.enqueue, NAME, [limited_task("x", "k", 1)])
            assert isinstance(outcome.error, InvalidArgument), "G16 key limit: accepted on shards"
        self.tasks_arrive(count, "k", State.DEAD)
        self.worker_answers_or_freezes(worker)
        self.tasks_arrive(count, "k", State.READY)
        self.walk_begins(walk, scripts=1)
        self.walk_ends_after_new_tasks(1, pauses)

    def teardown(self):
        for request in self.requests:
            request.calls.close()
        if self.wide:
            self.wide.real.close()

    def read(self, *indexes):
        """Read shards after a change, and update what each request has to and may take."""
        for index in indexes or self.shards:
            before, now = self.tasks[index], self.wide.tasks(index)
            self.tasks[index] = now
            if self.listing:
                self.listing[2] -= {name for name in before if before[name] != now.get(name)}
            for request in self.requests:
                matching = {(task.id, task.run) for task in now.values() if request.matches(task)}
                request.must -= {each for each in request.must if each[0] in now} - matching
                if index in request.uncut:
                    request.may |= matching
                    if request.method == "cancel_by_key":
                        # The cut is by enqueue, so it covers a dead task that is redriven later.
                        request.may |= {(name, 0) for name in now}

    def all_tasks(self):
        return {name: task for tasks in self.tasks for name, task in tasks.items()}

    def new_id(self, index):
        names = (f"t{number}" for number in self.numbers)
        return next(name for name in names if shard_of(name, len(self.shards)) == index)

    # Other requests ------------------------------------------------------------------------

    @rule(count=st.integers(1, 2), key=KEYS, state=st.sampled_from(sorted(HELD - {State.LEASED})))
    def tasks_arrive(self, count, key, state):
        """Every shard gets tasks. The dead ones expire without an attempt.

        On a topic of one shard, the other tasks have a key limit.
        """
        ids = [self.new_id(index) for index in self.shards for _ in range(count)]
        expiry = {"expire_after_ms": 1} if state is State.DEAD else {}
        tasks = [new_task(name, key=key, **expiry) for name in ids]
        if len(self.shards) == 1 and not expiry:
            tasks = [limited_task(name, key, count) for name in ids]
        self.wide.run(self.jobs.enqueue, NAME, tasks)
        self.wide.advance(1)
        for index in self.shards if state is not State.SCHEDULED else ():
            self.wide.schedule(index, "expire" if expiry else "promote")
        self.read()
        assert all(self.all_tasks()[name].last_error in {"", "expired"} for name in ids)

    @rule(by_ms=st.sampled_from([1, 15_000, 600_000]))
    def time_passes(self, by_ms):
        self.wide.advance(by_ms)
        for index in self.shards:
            self.wide.schedule(index, "reap", "collect")
        self.read()

    @rule(most=st.sampled_from([1, 3, 100]), end=st.sampled_from([None, "dead", "ack"]))
    def retrieve(self, most, end):
        """A Retrieve leases ready tasks of any shard, and its retry returns the same leases."""
        request = pb.RetrieveRequest(topics=[NAME], max_tasks=most)
        request.request_id = f"r{next(self.numbers)}"
        before = self.all_tasks()
        ready = {
            task.id
            for task in before.values()
            if task.state is State.READY and not 0 < task.deadline_ms <= self.wide.now_ms
        }
        leases = self._leases(request)
        assert leases.keys() <= ready, "G1 no phantom: a task was leased that was not ready"
        assert len(leases) <= most
        if leases:
            assert self._leases(request) == leases, "G13 idempotent: a retry got other leases"
        self.read()
        after = self.all_tasks()
        leased = {name for name in after if after[name].attempt > before[name].attempt}
        assert leased == leases.keys(), "G10 retry bound: a lease is in no reply"
        # A task that a purge has yet to collect takes the place of a lease.
        if not any(each.method == "purge" for each in self.requests):
            deliverable = [name for name in ready if not is_waiting(before[name])]
            assert len(leases) == min(most, len(deliverable)), (
                "G14 delivery: a ready task was left behind"
            )
        if end == "dead" and leases:
            items = [NackItem(name, token, dead=True) for name, token in leases.items()]
            self.wide.run(self.jobs.nack, NAME, items)
            self.read()
        elif end == "ack" and leases:
            self._ack_with_results(leases)

    def _ack_with_results(self, leases):
        """In a batch over several shards, every second task gets a result, which a retry keeps."""
        results = {name: name.encode() for name in sorted(leases)[::2]}
        for sent in (results, dict.fromkeys(leases, b"retry")):
            items = [
                ResultSettlement(name, token, sent[name])
                if name in sent
                else Settlement(name, token)
                for name, token in leases.items()
            ]
            outcomes = self.wide.run(self.jobs.ack, NAME, items)
            kept = [each.value.result_status is ResultStatus.KEPT for each in outcomes]
            assert kept == [name in results for name in leases], "G17 one result: a wrong status"
        self.read()
        for name in leases:
            stored = self.all_tasks()[name].result
            assert stored == results.get(name), f"G17 one result: {name} has {stored}"

    def _leases(self, request):
        reply = self.wide.run(self.wide.service.retrieve, request, request_id=request.request_id)
        data = reply if isinstance(reply, bytes) else reply.SerializeToString()
        return {
            each.task.id: each.lease_token for each in pb.RetrieveResponse.FromString(data).tasks
        }

    @rule(
        state=st.sampled_from(sorted(HELD)), key=st.sampled_from(["", "k"]),
        pages=st.sampled_from([1, 2, 100]),
    )  # fmt: skip
    def list_pages(self, state, key, pages):
        """A listing contains every task that did not change while its pages were read."""
        if not self.listing:
            tasks = self.all_tasks().values()
            stable = {task.id for task in tasks if task.state is state and key in {"", task.key}}
            self.listing = [(state, key), Cursor(), stable]
        for _ in range(pages):
            (state, key), cursor, missing = self.listing
            page, self.listing[1] = self.wide.run(
                self.jobs.list_tasks, NAME, TaskState(state),
                full=False, limit=2, cursor=cursor, key=key,
            )  # fmt: skip
            for task in (self.all_tasks()[each.id] for each in page):
                assert (task.state, key or task.key) == (state, task.key), (
                    "G1 no phantom: a wrong task is listed"
                )
                missing.discard(task.id)
            if self.listing[1] is None:
                assert not missing, f"G2 no loss: the listing left out {missing}"
                self.listing = None
                return

    @rule(worker=WORKER_OPTIONS)
    def worker_answers_or_freezes(self, worker):
        """Only an answer is a sign of life, and a deadline does not erase why an attempt failed."""
        answer, error, expires = worker
        name, wide = self.new_id(0), self.wide
        wide.run(
            self.jobs.enqueue, NAME, [new_task(name, due_ms=1, expire_after_ms=wide.now_ms + 5)]
        )
        for _ in range(len(self.tasks[0]) // 3 + 1):
            wide.schedule(0, "promote")
        leases, *_ = wide.run(
            self.jobs.retrieve, wide.topic, 0, max_tasks=500, max_bytes=1 << 20, lease_ms=LEASE_MS
        )
        (lease,) = (each for each in leases if each.task.id == name)
        others = [Settlement(each.task.id, each.token) for each in leases if each is not lease]
        if others:
            wide.run(self.jobs.release, NAME, others)
        liveness = wide.make(lambda: Liveness(self.jobs))
        with mock.patch.object(liveness, "_loop", mock.Mock(time=lambda: 0.0)):
            liveness.watch([lease])
        if answer:
            item = {
                "nack": NackItem(name, lease.token, error=error),
                "release": Settlement(name, lease.token),
                "snooze": SnoozeItem(name, lease.token, 1),
            }[answer]
            wide.run(getattr(self.jobs, answer), NAME, [item])
        wide.advance(LEASE_MS)
        for _ in range(len(self.tasks[0]) // 3 + 1):
            wide.schedule(0, "reap")
        self.read(0)
        failure = self.tasks[0][name].last_error
        while expires and self.tasks[0][name].state is not State.DEAD:
            wide.schedule(0, "expire")
            self.read(0)
        wide.real.wait(liveness.check())
        assert liveness.is_silent == (answer is None), (
            f"G6 bounded lateness: life is misjudged after {answer}"
        )
        assert failure in self.tasks[0][name].last_error, (
            "G15 never stale: expiry erased the last failure"
        )

    # Walks ---------------------------------------------------------------------------------

    @precondition(lambda self: sum(not each.is_done for each in self.requests) < 2)
    @rule(walk=WALK_OPTIONS, scripts=st.integers(0, 8))
    def walk_begins(self, walk, scripts):
        method, steps_max_count, latency_s = walk
        calls = SteppedCalls(self.wide.store, steps_max_count)
        request = Request(method, f"w{next(self.numbers)}", calls, latency_s, set(self.shards))
        self.requests.append(request)
        self.read()
        request.must = {each for each in request.may if each[1]}
        for _ in range(scripts):
            self._step(request)

    @precondition(lambda self: self.requests)
    @rule(
        back=st.integers(1, 2), which=st.integers(0, 5), scripts=st.integers(0, 8),
        fault=st.sampled_from([None, None, StoreUnreachable, WriteOutcomeUnknown]),
    )  # fmt: skip
    def walk_continues(self, back, which, scripts, fault):
        """A request that is done is retried, as if its last reply was lost."""
        request = self.requests[-min(back, len(self.requests))]
        self._step(request, which, fault)
        for _ in range(scripts):
            self._step(request, which)

    @precondition(lambda self: self.requests)
    @rule(back=st.integers(1, 2), pauses=st.booleans())
    def walk_ends_after_new_tasks(self, back, pauses):
        """The caller may pause after a reply, for longer than the timeout of that call."""
        request = self.requests[-min(back, len(self.requests))]
        while request.calls.running:
            self._step(request)
        if pauses:
            self.time_passes(15_000)
        self.tasks_arrive(1, "k", State.READY if request.method == "cancel_by_key" else State.DEAD)
        for _ in range(CALLS_MAX_COUNT * len(self.shards)):
            self._step(request)
            if request.is_done:
                return
        raise AssertionError(f"G6 bounded lateness: {request.method} does not end")

    def _step(self, request, which=0, fault=None):
        """Run one script of the request's call; begin a call if none is in flight."""
        calls, wide = request.calls, self.wide
        if not calls.running:
            request.has_fault = request.is_done = False
            by_key = request.method == "cancel_by_key"
            args, options = (("k",), {"revoke": True}) if by_key else ((), {})
            calls.begin(request.method, wide.topic, *args, request_id=request.id, **options)
        working = [each for each in calls.sent if each.args[-1]]
        assert len(working) <= WORKING_MAX_COUNT, (
            f"G6 bounded lateness: {len(working)} shards work at once"
        )
        # Replies come in any order, but none is slower than the latency.
        due = [each for each in calls.sent if each.sent_s == calls.sent[0].sent_s]
        script = due[which % len(due)]
        calls.sent.remove(script)
        calls.loop.move_to(script.sent_s + request.latency_s)
        assert calls.loop.time() < calls.deadline_s, (
            f"G6 bounded lateness: {request.method} runs into its timeout"
        )
        request.has_fault |= fault is not None
        if fault is StoreUnreachable:
            request.unreachable.add(script.index)
        else:
            reply = self._run(request, script)
        if fault:
            script.reply.set_exception(fault("a planned fault"))
        else:
            script.reply.set_result(reply)
        calls.loop.settle()
        if calls.running.done():
            self._judge_reply(request)

    def _run(self, request, script):
        wide, index = self.wide, script.index
        before = self.tasks[index]
        reply = wide.run(
            wide.store.scripts.run_on_shard, wide.topic, index, script.name, script.args,
            request_id=request.id, **script.options,
        )  # fmt: skip
        request.uncut.discard(index)
        if not script.args[-1] and script.name != "purge":
            # QueueMachine checks that such a script moves no task.
            return reply
        self.read(index)
        for name, task in self.tasks[index].items():
            old = before[name]
            if task.state is not old.state:
                is_covered = request.matches(old) and {(name, old.run), (name, 0)} & request.may
                assert is_covered, f"G13 idempotent: {request.method} took the later task {name}"
                assert task.state is WALKS[request.method][1]
                request.taken_count += 1
        return reply

    def _judge_reply(self, request):
        running, request.calls.running = request.calls.running, None
        request.uncut &= request.unreachable
        if request.has_fault and isinstance(running.exception(), DdqError):
            return
        progress = running.result()
        request.is_done = progress.done
        if progress.done:
            assert not request.must, f"G4 final: {request.method} is done and left {request.must}"
        if request.method == "cancel_by_key":
            assert progress.cancelled == request.taken_count, "G13 idempotent: wrong total"
