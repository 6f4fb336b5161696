"""Compares the model (``spec``, models/queue.py) with a real store, one request at a time.

Hypothesis calls the ``@rule`` methods in random order. ``ask`` sends each request to the model and
the store, and compares the replies. After each rule, ``same_state`` compares the whole shard,
including each task's state and number of promotions. The rules share a few ids, request ids and
tokens, so that requests often collide. Other files call this test *level 2*.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, ClassVar

from hypothesis import event
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from ddq.config import UNLIMITED_ATTEMPTS
from models import operations as ops
from models.key_limits import is_waiting
from models.queue import Shard, conserved, effective, step
from tests.stateful import batches
from tests.stateful.backlogs import BACKLOGS, Backlog
from tests.stateful.disagreement import (
    difference_of,
    disputed_operation,
    label_of,
    leases_overdue_task,
    promise_of_answer,
)
from tests.stateful.dump import DisagreementError, as_kept, read_shard
from tests.stateful.real import RealShard, comparable, short_digest
from tests.support.formats import make_format_1

UUID = "00000000-0000-7000-8000-00000000000a"
"""Sorts before the other ids, as its packed name does: the specification need not know of that."""
ALL_IDS = ("a", "b", "c", UUID)
IDS = st.sampled_from(ALL_IDS)
CONTENTS = st.sampled_from([b"one", b"two", b"three-and-longer"])
REQUEST_IDS = st.sampled_from(["", "r1", "r2", "keep:r3"])
POLICIES = st.just(ops.Policy(repeats_topic=True)) | st.builds(
    ops.Policy,
    max_attempts=st.sampled_from([1, 2, 3, UNLIMITED_ATTEMPTS]),
    initial_backoff_ms=st.sampled_from([0, 10, 700]),
    max_backoff_ms=st.sampled_from([700, 1_500]),
    multiplier_milli=st.sampled_from([1_000, 2_500]),
    jitter_milli=st.sampled_from([0, 333, 1_000]),
)
WHENS = st.one_of(
    st.builds(ops.When, st.sampled_from([0, 1, 5, 500])),
    st.builds(ops.When, st.integers(999_990, 1_002_000), st.just(value=True)),
)
RANDOMS = st.sampled_from([0.0, 0.25, 0.999])
_POLICY = ops.Policy()
OPERATOR_IDS = st.sampled_from(["r1", "r2", "new", "new"])
"""Of requests that draw a line before what comes later: old ones seldom find anything."""
LOOKS_AND_WALKS = st.sampled_from(
    [
        ops.Get("a"), ops.Survey(), ops.List(ops.State.READY, 10), ops.Collect(500),
        ops.DeleteDead("a"), ops.Redrive(("a",)), ops.Purge(1),
    ]
)  # fmt: skip
LEASES_MS = st.sampled_from([1, 40, 1_000])
FOLLOW = "debounce_or_follow"
MODES = st.sampled_from(
    ["fail", "fail", "existing", "replace_scheduled", "replace_finished", "debounce", FOLLOW]
)
LIMITS_MS = st.sampled_from([1, 40, 450])
"""Of debounces."""
KEYS = st.sampled_from(["k", "k", "k0"])
"""One is the beginning of the other."""
OPTIONS = st.fixed_dictionaries(
    {"expire_after_ms": st.sampled_from([0, 1, 40, 500]), "key": st.one_of(st.just(""), KEYS)}
)
LEASE_ENDS = (
    ops.Ack, ops.RunAgain, ops.Nack, ops.Release, ops.Snooze, "dead", "expiry", "refund", "cancel",
    "revoke", "cancel key", "revoke key", "purge",
)  # fmt: skip
"""What can happen to a lease or its successor."""
MARKED_ENDS = (*LEASE_ENDS, "result", "snooze limit")
CALL = b'{"function":"f","arguments":{}}'
OCCURRENCE = b'{"function":"o","arguments":{},"occurrence":"2027-01-04T09:00:00Z"}'
PAYLOADS = (
    CALL, b'{"function":"g","arguments":{}}', b'{"function":"ff",  "a":1}', OCCURRENCE,
    b'{"a": 1, "function": "g"}', b'{ "function":"f"}', b'{"function":"h",', b'{"function":7}',
    b'["function"]', b'{"function":"\\"\xc3\xa9",\n"a":1}', b"one",
)  # fmt: skip
"""Calls as an App and as others write them, and what is no call. Their first 16 bytes differ."""
SERIES = tuple(
    b'{"function":"%b@series","series":{"every_ms":%d},"arguments":%b}' % each
    for each in (
        (b"f", 1, b"{}"), (b"f", 1, b'{"a":1,"failed":{}}'), (b"f", 2, b"{}"), (b'\\"', 1, b"{}"),
        (b"f", 1, b'{},"failed":{"error": "}"}'),
    )
)  # fmt: skip
"""A series; one with other arguments, another rule, another function; a failed run's letter."""
SERIES_STAGES = ("waiting", "postponed", "ready", "leased", "retried", "followed", "marked")
SAVES = ("replace_scheduled", "debounce", FOLLOW)
FUNCTIONS = (("f", "f@series"), ("f", "g"), ('"é',), ())
STAGES = ("scheduled", "ready", "leased", "followed", "dead", "cancelled")
GUARDED = ("cancel", "revoke", "reschedule", "replace_scheduled", "replace_finished", FOLLOW)
EARLY_ENDS = ("cancel", "cancel key", "ack", "delete", "purge")


class QueueMachine(RuleBasedStateMachine):
    """Specification and store side by side.

    Attributes:
        socket: of the server to run on; set by the test.
        replace: scripts with a mistake in them, for `make bugs`.
        repeats_ids: whether a batch may name a task twice; the service refuses that.
    """

    socket: ClassVar[str]
    replace: ClassVar[Mapping[str, str] | None] = None
    shard_class: ClassVar[type[RealShard]] = RealShard
    repeats_ids: ClassVar[bool] = True

    def __init__(self) -> None:
        super().__init__()
        self.real = self.shard_class(self.socket, self.replace)
        self.now_ms = 1_000_000
        self.spec: Shard = read_shard(self.real.redis, self.real.id)
        self.tokens: list[tuple[str, bytes]] = [("a", b"\xff" * 16)]
        self.leaders: list[tuple[bytes, int]] = [(b"\xee" * 16, 1)]
        self.made = 0
        self.offers: list[tuple[tuple[bytes, ...], str]] = [((b"\xff" * 16,), "")]
        self.asked: list[tuple[tuple[ops.Operation, ...], str]] = []

    def teardown(self) -> None:
        """Closes the connections."""
        self.real.close()

    def as_sent(self, *operations: Any, request_id: str) -> tuple[Any, str]:
        """What is really asked; the service has bounds of its own."""
        return operations, request_id

    def kept_content(self, content: bytes) -> bytes:
        """What a tombstone keeps of a content."""
        return short_digest(content)

    def alike(self, op: Any, answer: ops.Response, expected: ops.Response) -> bool:
        """Whether an answer is the expected one."""
        return answer == expected

    # Asking both ---------------------------------------------------------------------------

    def ask(
        self,
        *operations: ops.Operation,
        request_id: str = "",
        skew_ms: int = 0,
        left_ms: int = 5_000,
    ) -> ops.Response:
        """Send one request to the model and the store, and fail if their replies differ."""
        if left_ms >= 0:
            self.asked.append((operations, request_id))
        operations, request_id = self.as_sent(*operations, request_id=request_id)
        if isinstance(operations[0], ops.Retrieve) and operations[0].tokens:
            self.offers.append((operations[0].tokens, request_id))
        request = ops.Request(
            operations,
            caller_ms=self.now_ms + skew_ms,
            request_id=request_id,
            not_after_ms=self.now_ms + left_ms,
        )
        before = self.spec
        self.spec, response = step(self.spec, request, self.now_ms)
        expected = comparable(request, response)
        try:
            answer = self.real.ask(request, self.now_ms)
            if not self.alike(operations[0], answer, expected):
                disputed = disputed_operation(operations, expected, answer)
                promise = promise_of_answer(disputed, expected, answer)
                if isinstance(disputed, ops.Retrieve) and leases_overdue_task(
                    before, answer, self.spec.mark_ms
                ):
                    promise = "G15 never stale"
                raise DisagreementError(
                    f"{promise}: {request}\n  answered {answer}\n  expected {expected}"
                )
        except DisagreementError:
            raise
        except Exception as error:
            # Anything but an answer is a failure of the store; name the operation it broke.
            raise DisagreementError(
                f"{promise_of_answer(operations[0], expected)}: {request}: {error!r}"
            ) from error
        self._check_told()
        event(f"{type(operations[0]).__name__}: {label_of(response)}")
        return response

    def _check_told(self) -> None:
        """Compare what the latest leases told their worker with the specification."""
        told, self.real.told = self.real.told, {}
        limit = _POLICY.max_attempts
        for task in self.spec.tasks.values():
            expected = (limit, task.policy.has_topic_attempts(limit), task.snooze_reason)
            if (said := told.get(task.token, expected)) != expected:
                raise DisagreementError(f"G10 retry bound: {task.id} has {said}, not {expected}")

    @invariant()
    def same_state(self) -> None:
        """Read the whole shard from the store, and fail if any field differs from the model."""
        kept = read_shard(self.real.redis, self.real.id)
        expected = as_kept(self.spec, self.kept_content)
        if kept != expected:
            raise DisagreementError(difference_of(expected, kept))
        assert conserved(self.spec), "the specification itself loses tasks"

    # Time ----------------------------------------------------------------------------------

    @rule(by_ms=st.sampled_from([0, 1, 39, 40, 41, 500, 1_000, 2_500, 12_000]))
    def time_passes(self, by_ms: int) -> None:
        self.now_ms += by_ms

    @rule(data=st.data(), off_ms=st.sampled_from([-1, 0, 1]))
    def moment_comes(self, data: st.DataObject, off_ms: int) -> None:
        """The moment at which something is due or over, or the one before or behind it."""
        moments_ms = {task.at_ms for task in self.spec.tasks.values() if not is_waiting(task)}
        moments_ms.add(self.spec.leader_until_ms)
        moments_ms |= {task.deadline_ms for task in self.spec.tasks.values()}
        ahead_ms = sorted(moment for moment in moments_ms if moment > self.now_ms)
        if ahead_ms:
            self.now_ms = data.draw(st.sampled_from(ahead_ms)) + off_ms

    @rule(by_ms=st.sampled_from([1, 400, 1_500]))
    def clock_steps_back(self, by_ms: int) -> None:
        self.now_ms -= by_ms

    @rule(skew_ms=st.sampled_from([-1_001, -1_000, 1_000, 1_001]), op=LOOKS_AND_WALKS)
    def caller_is_off(self, skew_ms: int, op: ops.Operation) -> None:
        self.ask(op, request_id="r1", skew_ms=skew_ms)

    @rule(task_id=IDS, content=CONTENTS, left_ms=st.sampled_from([-1, 0]))
    def request_comes_late(self, task_id: str, content: bytes, left_ms: int) -> None:
        """A request that comes at its last moment is not late."""
        self.ask(ops.Enqueue(task_id, content), left_ms=left_ms)

    # Producers -----------------------------------------------------------------------------

    @rule(task_id=IDS, content=CONTENTS, when=WHENS, options=OPTIONS, mode=MODES)
    def enqueue_with_options(
        self, task_id: str, content: bytes, when: ops.When, options: Any, mode: str
    ) -> None:
        limit_ms = 40 if mode == "debounce" else 0
        self.ask(
            ops.Enqueue(task_id, content, when, _POLICY, mode, None, limit_ms, **options),
            request_id=self._request_id("new"),
        )

    @rule(task_id=IDS, content=CONTENTS, when=WHENS, policy=POLICIES)
    def enqueue(self, task_id: str, content: bytes, when: ops.When, policy: ops.Policy) -> None:
        self.ask(ops.Enqueue(task_id, content, when, policy))

    @rule(
        items=st.lists(st.tuples(IDS, CONTENTS, WHENS, MODES), min_size=2, max_size=6),
        request_id=REQUEST_IDS, limit_ms=LIMITS_MS,
    )  # fmt: skip
    def enqueue_batch(
        self, items: list[tuple[str, bytes, ops.When, str]], request_id: str, limit_ms: int
    ) -> None:
        """New tasks, repeats and replacements in one request."""
        self.ask(
            *(
                ops.Enqueue(
                    task_id, content, when, ops.Policy(), mode, None,
                    limit_ms if mode == "debounce" else 0,
                )
                for task_id, content, when, mode in self._each_once(items)
            ),
            request_id=request_id,
        )  # fmt: skip

    def _each_once(self, items: list[Any]) -> list[Any]:
        """The items as they may be in one batch: the first of each id where that must be."""
        if self.repeats_ids:
            return items
        return list({item[0]: item for item in reversed(items)}.values())

    @rule(
        task_id=IDS, content=CONTENTS, when=WHENS, request_id=REQUEST_IDS, data=st.data(),
        mode=st.sampled_from(["existing", "replace_scheduled", "replace_finished", "debounce"]),
        ready=st.booleans(),
    )  # fmt: skip
    def enqueue_over(
        self, task_id: str, content: bytes, when: ops.When, request_id: str, data: st.DataObject,
        mode: str, ready: bool,
    ) -> None:  # fmt: skip
        if ready:
            self._make_ready(task_id)
        expected = data.draw(self._revision(task_id)) if mode.startswith("replace") else None
        limit_ms = data.draw(LIMITS_MS) if mode == "debounce" else 0
        self.ask(
            ops.Enqueue(task_id, content, when, ops.Policy(), mode, expected, limit_ms),
            request_id=request_id,
        )

    @rule(
        task_id=IDS, limit_ms=LIMITS_MS, pauses_ms=st.lists(st.sampled_from([0, 1, 39, 400])),
        delay_ms=st.sampled_from([5, 500]), ready=st.booleans(),
    )  # fmt: skip
    def debounce(
        self, task_id: str, limit_ms: int, pauses_ms: list[int], delay_ms: int, ready: bool
    ) -> None:
        """Events that come one after the other, the task perhaps ready by then."""
        event = ops.Enqueue(
            task_id, b"one", ops.When(delay_ms), ops.Policy(), "debounce", None, limit_ms
        )
        self.ask(event, request_id=self._request_id("new"))
        for pause_ms in pauses_ms[:4]:
            self.now_ms += pause_ms
            if ready:
                self.ask(ops.Promote(*self.leaders[-1], 5_000, 3))
            self.ask(event, request_id=self._request_id("new"))

    @rule(task_id=IDS, revoke=st.booleans(), request_id=REQUEST_IDS)
    def cancel(self, task_id: str, revoke: bool, request_id: str) -> None:
        self.ask(ops.Cancel(task_id, revoke), request_id=request_id)

    @rule(ids=st.lists(IDS, min_size=2, unique=True), request_id=REQUEST_IDS)
    def cancel_batch(self, ids: list[str], request_id: str) -> None:
        self.ask(*(ops.Cancel(task_id) for task_id in ids), request_id=request_id)

    @rule(
        task_id=IDS, when=WHENS, request_id=REQUEST_IDS, data=st.data(),
        times=st.sampled_from([1, 1, 2]),
    )  # fmt: skip
    def reschedule(
        self, task_id: str, when: ops.When, request_id: str, data: st.DataObject, times: int
    ) -> None:
        expected = data.draw(self._revision(task_id))
        for _ in range(times):
            self.ask(ops.Reschedule(task_id, when, expected), request_id=request_id)

    def _revision(self, task_id: str) -> st.SearchStrategy[int | None]:
        task = self.spec.tasks.get(task_id)
        return st.sampled_from([None, task.revision if task else 7, 1])

    # Workers -------------------------------------------------------------------------------

    @rule(
        number=st.integers(1, 3),
        lease_ms=LEASES_MS,
        max_bytes=st.sampled_from([1, 6, 1 << 30]),
        request_id=REQUEST_IDS,
        recall_only=st.sampled_from([False, False, False, True]),
    )
    def retrieve(
        self, number: int, lease_ms: int, max_bytes: int, request_id: str, recall_only: bool
    ) -> None:
        tokens = tuple(self._new_token() for _ in range(0 if recall_only else number))
        response = self.ask(
            ops.Retrieve(lease_ms, tokens, max_bytes, recall_only), request_id=request_id
        )
        if response.status == "OK":
            granted: Any = response.results[0][2]
            self.tokens += [(task_id, token) for task_id, token, _ in granted]

    @rule(back=st.integers(1, 3), may_still_run=st.booleans())
    def withdraw(self, back: int, may_still_run: bool) -> None:
        """One of the latest Retrieves was not sent to its client."""
        tokens, request_id = self.offers[-min(back, len(self.offers))]
        self.ask(ops.Withdraw(tokens, self.now_ms if may_still_run else 0), request_id=request_id)

    @rule(
        task_id=IDS, policy=POLICIES, named=st.booleans(),
        steps=st.lists(st.sampled_from(["retry", "lapse", "collect", 1, 2]), max_size=6),
    )  # fmt: skip
    def reply_is_not_sent(
        self, task_id: str, policy: ops.Policy, named: bool, steps: list[Any]
    ) -> None:
        """Retries, the expiry and withdrawals of a Retrieve, in any order."""
        self._make_ready(task_id, b"one", policy)
        request_id = self._request_id("new") if named else ""
        for what in ("retry", *steps, 1, "lapse"):
            if what == "retry":
                self.retrieve_some(2, 1_000, request_id)
            elif what == "lapse":
                self.lapse(1_000)
            elif what == "collect":
                self.now_ms += 8_000
                self.ask(ops.Collect(500))
            else:
                self.withdraw(what, may_still_run=False)
            self.same_state()

    def _new_token(self) -> bytes:
        self.made += 1
        return self.made.to_bytes(16, "big")

    def _leases(self, data: st.DataObject, most: int = 1) -> list[tuple[str, bytes]]:
        """Tokens that were ever given out, the latest being the likeliest."""
        recent = st.sampled_from(self.tokens[-3:])
        some = st.one_of(recent, recent, st.sampled_from(self.tokens))
        return self._each_once(data.draw(st.lists(some, min_size=1, max_size=most)))

    @rule(data=st.data())
    def ack(self, data: st.DataObject) -> None:
        self.ask(*(ops.Ack(*lease) for lease in self._leases(data, most=3)))

    @rule(
        data=st.data(), when=WHENS, content=st.sampled_from([None, b"next"]),
        times=st.sampled_from([1, 1, 2]), taken=st.booleans(),
    )  # fmt: skip
    def run_again(
        self, data: st.DataObject, when: ops.When, content: bytes | None, times: int, taken: bool
    ) -> None:
        """Once or twice; the next run may be leased before the repeat comes."""
        (lease,) = self._leases(data)
        for number in range(times):
            if number and taken:
                self.deliver_again(40)
            self.ask(ops.RunAgain(*lease, when, content))

    @rule(
        data=st.data(), delay_ms=st.sampled_from([None, None, 0, 300]), dead=st.booleans(),
        random=RANDOMS,
    )  # fmt: skip
    def nack(self, data: st.DataObject, delay_ms: int | None, dead: bool, random: float) -> None:
        limits = st.sampled_from([None, None, 1, 3, UNLIMITED_ATTEMPTS])
        self.ask(
            *(
                ops.Nack(*lease, delay_ms, dead, "went wrong", random, data.draw(limits))
                for lease in self._leases(data, most=2)
            )
        )

    @rule(data=st.data(), lease_ms=LEASES_MS)
    def extend(self, data: st.DataObject, lease_ms: int) -> None:
        self.ask(*(ops.Extend(*lease, lease_ms) for lease in self._leases(data, most=2)))

    @rule(data=st.data())
    def release(self, data: st.DataObject) -> None:
        self.ask(*(ops.Release(*lease) for lease in self._leases(data, most=2)))

    @rule(data=st.data(), delay_ms=st.sampled_from([1, 300]), limit=st.sampled_from([0, 2, 2]))
    def snooze(self, data: st.DataObject, delay_ms: int, limit: int) -> None:
        leases, reason = self._leases(data, most=2), data.draw(st.sampled_from(["", "busy"]))
        self.ask(*(ops.Snooze(*lease, delay_ms, limit, reason) for lease in leases))

    # Whole lives: by single rules they would be rare, and it is late in a life that most breaks --

    @rule(
        task_id=IDS, content=CONTENTS, policy=POLICIES, lease_ms=LEASES_MS, number=st.integers(1, 2)
    )
    def deliver(
        self, task_id: str, content: bytes, policy: ops.Policy, lease_ms: int, number: int
    ) -> None:
        """A task comes in, becomes ready and is leased."""
        self._make_ready(task_id, content, policy)
        self.retrieve_some(number, lease_ms)

    def _make_ready(
        self, task_id: str, content: bytes = b"one", policy: ops.Policy = _POLICY, **options: Any
    ) -> None:
        """A task comes in, in the place of one that has ended, and becomes ready."""
        old = effective(self.spec, self.spec.tasks.get(task_id))
        mode = "replace_finished" if old and old.state >= ops.State.SUCCEEDED else "fail"
        self.ask(ops.Enqueue(task_id, content, ops.When(), policy, mode, **options))
        self._promote()

    def _promote(self) -> None:
        if (self.spec.nonce, self.spec.epoch) != self.leaders[-1]:
            self.acquire(data=None)
        self.ask(ops.Promote(*self.leaders[-1], 5_000, 3))

    @rule(
        number=st.integers(1, 3),
        lease_ms=LEASES_MS,
        max_bytes=st.sampled_from([1, 3, 6, 1 << 30]),
        later_ms=st.sampled_from([0, 40, 1_000]),
    )
    def retrieve_twice(self, number: int, lease_ms: int, max_bytes: int, later_ms: int) -> None:
        """Several are ready; a reply is lost, and the request repeated."""
        for task_id in ("a", UUID, "c"):
            self._make_ready(task_id)
        request_id = self._request_id("new")
        self.retrieve_some(number, lease_ms, request_id, max_bytes)
        self.now_ms += later_ms
        self.retrieve_some(number, lease_ms, request_id, max_bytes)

    @rule(
        task_id=IDS, later_ms=st.sampled_from([0, 1, 40]),
        how=st.sampled_from([ops.Ack, ops.RunAgain, ops.Nack, ops.Release, ops.Snooze]),
        policy=POLICIES,
    )  # fmt: skip
    def settle_twice(self, task_id: str, later_ms: int, how: Any, policy: ops.Policy) -> None:
        """A lease is settled; the reply is lost, and the request repeated."""
        self._make_ready(task_id, b"two", policy)
        self.retrieve_some(3, 40)
        lease = self._lease_of(task_id)
        self.ask(how(*lease))
        self.now_ms += later_ms
        self.ask(how(*lease))

    @rule(task_id=IDS, attempts=st.sampled_from([2, UNLIMITED_ATTEMPTS]))
    def settle_in_every_way(self, task_id: str, attempts: int) -> None:
        """An expired lease is settled; then the next lease, twice in one batch, and once more."""
        for how in (ops.Ack, ops.Nack, ops.Release, ops.Snooze):
            self._renew(task_id, policy=ops.Policy(max_attempts=attempts))
            self.retrieve_some(4, 40)
            expired = self._lease_of(task_id)
            self.lapse(40)
            self.deliver_again(1_000)
            self.ask(how(*expired))
            lease = self._lease_of(task_id)
            self.ask(*(how(*each) for each in self._each_once([lease, lease])))
            self.now_ms += 1
            self.ask(how(*lease))
            self.same_state()

    @rule(
        task_id=IDS, stored=st.sampled_from([1, 3]), limit=st.sampled_from([2, 4]),
        is_last_lost=st.booleans(),
    )  # fmt: skip
    def fail_by_another_limit(
        self, task_id: str, stored: int, limit: int, is_last_lost: bool
    ) -> None:
        """Each nack names a limit, and is repeated without it. The third lease may expire."""
        self._renew(task_id, policy=ops.Policy(stored, 0))
        for attempt in range(1, limit + 1):
            self.retrieve_some(4, 40)
            lease = self._lease_of(task_id)
            if is_last_lost and attempt == 3:
                self.lapse(40)
            self.ask(ops.Nack(*lease, max_attempts=limit))
            self.ask(ops.Nack(*lease))
            self.same_state()
            self._promote()

    @rule(
        task_id=IDS, policy=POLICIES,
        how=st.sampled_from([ops.Ack, ops.RunAgain, ops.Nack, ops.Release, ops.Snooze, None]),
    )  # fmt: skip
    def lease_after_a_snooze(self, task_id: str, policy: ops.Policy, how: Any) -> None:
        """A snoozed task is leased and extended, and the Retrieve repeated. Then the lease ends."""
        self._renew(task_id, policy=policy)
        self.retrieve_some(4, 40)
        self.ask(ops.Snooze(*self._lease_of(task_id), 1, reason="busy"))
        self.now_ms += 1
        self._promote()
        request_id = self._request_id("new")
        self.retrieve_some(4, 40, request_id)
        lease = self._lease_of(task_id)
        self.ask(ops.Extend(*lease, 40))
        self.retrieve_some(4, 40, request_id)
        if how:
            self.ask(how(*lease))
        else:
            self.lapse(40)
        self.same_state()
        self.deliver_again(40)

    @rule(task_id=IDS)
    def die(self, task_id: str) -> None:
        """A task is ready, leased and given up."""
        self._make_ready(task_id)
        self.retrieve_some(3, 1_000)
        for lease in [lease for lease in self.tokens[-3:] if lease[0] == task_id]:
            self.ask(ops.Nack(*lease, dead=True))

    @rule(task_id=IDS, content=CONTENTS, request_id=REQUEST_IDS)
    def live_again(self, task_id: str, content: bytes, request_id: str) -> None:
        """A task ends, and its id lives again."""
        self.ask(ops.Cancel(task_id, revoke=True), request_id=request_id)
        self.ask(
            ops.Enqueue(task_id, content, ops.When(), ops.Policy(), "replace_finished"),
            request_id=request_id,
        )

    @rule(data=st.data())
    def repeat(self, data: st.DataObject) -> None:
        """A request comes again, as it does when its reply was lost."""
        operations, request_id = data.draw(st.sampled_from(self.asked[-8:]))
        again = tuple(
            replace(op, tokens=tuple(self._new_token() for _ in op.tokens))
            if isinstance(op, ops.Retrieve)
            else op
            for op in operations
        )
        self.ask(*again, request_id=request_id)

    @rule(lease_ms=LEASES_MS)
    def deliver_again(self, lease_ms: int) -> None:
        """What was put back becomes ready and is leased."""
        self.now_ms += 2_500
        self.ask(ops.Promote(*self.leaders[-1], 5_000, 3))
        self.retrieve_some(2, lease_ms)

    @rule(by_ms=st.sampled_from([39, 40, 1_000]))
    def lapse(self, by_ms: int) -> None:
        """Leases run out and are reaped."""
        self.now_ms += by_ms
        self.ask(ops.Reap(*self.leaders[-1], 5_000, (0.5, 0.5, 0.5)))

    def retrieve_some(
        self, number: int, lease_ms: int, request_id: str = "", max_bytes: int = 1 << 40,
        **options: Any,
    ) -> None:  # fmt: skip
        """Retrieves, and keeps the tokens."""
        tokens = tuple(self._new_token() for _ in range(number))
        op = ops.Retrieve(lease_ms, tokens, max_bytes, **options)
        response = self.ask(op, request_id=request_id)
        if response.status == "OK":
            granted: Any = response.results[0][2]
            self.tokens += [(task_id, token) for task_id, token, _ in granted]

    # Tasks that wait for a slot ------------------------------------------------------------

    @rule(
        slots=st.integers(1, 2), extra=st.integers(0, 3), is_prefetch=st.booleans(),
        request_id=REQUEST_IDS,
    )  # fmt: skip
    def prefetch(self, slots: int, extra: int, is_prefetch: bool, request_id: str) -> None:
        self.retrieve_some(
            slots + extra, 5_000, request_id, is_prefetch=is_prefetch, extra_tasks=extra
        )

    @rule(backlogs=st.lists(st.sampled_from(BACKLOGS), min_size=3, max_size=3, unique=True))
    def prefetch_from_backlogs(self, backlogs: list[Backlog]) -> None:
        """A Retrieve and its retry meet a task that only just may, or may not, wait for a slot."""
        settings = self.spec.settings
        for backlog in backlogs:
            self.ask(replace(settings, paused=False, max_leased=0, interval_us=0))
            policy = ops.Policy(backlog.max_attempts)
            self._renew("b", policy=policy, expire_after_ms=backlog.expire_after_ms)
            if backlog.has_failed:
                self.retrieve_some(4, 1_000)
                self.ask(ops.Nack(*self._lease_of("b"), 0))
            for task_id in (UUID, "a", "c"):
                self._renew(task_id)
            self.ask(replace(self.spec.settings, **backlog.settings))
            self.now_ms += backlog.age_ms
            request_id = self._request_id("new")
            for _ in range(2):
                self.retrieve_some(
                    4, backlog.lease_ms, request_id, backlog.max_bytes,
                    is_prefetch=backlog.is_prefetch, extra_tasks=4 - backlog.slots,
                )  # fmt: skip
            self.same_state()
        self.ask(settings)

    # Tasks with options --------------------------------------------------------------------

    def _lease_of(self, task_id: str) -> tuple[str, bytes]:
        return next((one for one in reversed(self.tokens) if one[0] == task_id), self.tokens[-1])

    def _renew(self, task_id: str, **options: Any) -> None:
        """A new ready task with these options takes the id."""
        self.ask(ops.Cancel(task_id, revoke=True))
        self._make_ready(task_id, **options)

    @rule(
        task_id=IDS, later_ms=st.sampled_from([39, 40, 41]), by_worker=st.booleans(),
        how=st.sampled_from([None, None, ops.RunAgain, ops.Nack, ops.Release, ops.Snooze]),
        then=st.sampled_from(["", "redrive", "reschedule"]), when=WHENS,
    )  # fmt: skip
    def deadline_comes(
        self, task_id: str, later_ms: int, by_worker: bool, how: Any, then: str, when: ops.When
    ) -> None:
        """A task waits, perhaps after an attempt, until about its deadline."""
        self._renew(task_id, expire_after_ms=40)
        if how is not None:
            self.retrieve_some(3, 1_000)
            self.ask(how(*self._lease_of(task_id)))
        if then == "reschedule":
            self.ask(ops.Reschedule(task_id, when), request_id=self._request_id("new"))
        self.same_state()
        self.now_ms += later_ms
        if by_worker:
            self.retrieve_some(1, 40)
        else:
            self.ask(ops.ExpireTasks(*self.leaders[-1], 5_000, 3))
        if then == "redrive":
            self.ask(ops.Redrive((task_id,)), request_id=self._request_id("new"))

    @rule(data=st.data(), limit=st.integers(1, 3))
    def expire_tasks(self, data: st.DataObject, limit: int) -> None:
        self.ask(ops.ExpireTasks(*self._leader(data), 5_000, limit))

    @rule(key=KEYS, revoke=st.booleans(), name=OPERATOR_IDS, limit=st.integers(0, 3))
    def cancel_by_key(self, key: str, revoke: bool, name: str, limit: int) -> None:
        self.ask(ops.CancelByKey(key, revoke, limit), request_id=self._request_id(name))

    @rule(
        keys=st.tuples(KEYS, KEYS), revoke=st.booleans(), leased=st.booleans(),
        how=st.sampled_from([None, "enqueue", FOLLOW, ops.RunAgain, ops.Nack, ops.Release]),
    )  # fmt: skip
    def task_moves_while_its_key_is_cancelled(
        self, keys: tuple[str, str], revoke: bool, leased: bool, how: Any
    ) -> None:
        """In steps of one task, and once more when it is done."""
        for task_id, key in zip((UUID, "a", "c"), ("k", *keys), strict=True):
            self._renew(task_id, key=key)
        if leased:
            self.retrieve_some(3, 1_000)
        request_id = self._request_id("new")
        for number in range(5):
            self.ask(ops.CancelByKey("k", revoke, 1), request_id=request_id)
            if number == 0 and how == "enqueue":
                self._renew("b", key="k")
            elif number == 0 and how == FOLLOW:
                op = ops.Enqueue("c", b"two", on_conflict=FOLLOW, key="k")
                self.ask(op, request_id=self._request_id("new"))
            elif number == 0 and how is not None:
                self.ask(how(*self._lease_of("c")))

    @rule(
        key=KEYS, state=st.sampled_from(sorted(ops.HELD)), after=st.sampled_from([None, "a", UUID])
    )
    def list_by_key(self, key: str, state: ops.State, after: str | None) -> None:
        self.ask(ops.List(state, 10, (0, after) if after else None, key))

    # Successors ----------------------------------------------------------------------------

    @rule(task_id=IDS, content=CONTENTS, when=WHENS, options=OPTIONS, name=OPERATOR_IDS)
    def follow(self, task_id: str, content: bytes, when: ops.When, options: Any, name: str) -> None:
        """A leased task gets a successor, which the other rules then meet."""
        self._make_ready(task_id)
        self.retrieve_some(4, 1_000)
        op = ops.Enqueue(task_id, content, when, _POLICY, FOLLOW, **options)
        self.ask(op, request_id=self._request_id(name))

    @rule(
        task_id=IDS, policy=POLICIES, when=WHENS, limit_ms=st.sampled_from([0, 40, 450]),
        options=st.tuples(OPTIONS, OPTIONS, OPTIONS),
        ends=st.lists(st.sampled_from(LEASE_ENDS), min_size=3, max_size=3, unique=True),
    )  # fmt: skip
    def followed_lease_ends(
        self, task_id: str, policy: ops.Policy, when: ops.When, limit_ms: int, options: Any,
        ends: list[Any],
    ) -> None:  # fmt: skip
        """A successor is replaced and the lease ends; then both requests are retried."""
        for end in ends:
            self._renew(task_id, **options[0])
            self.retrieve_some(4, 1_000)
            for content, chosen in zip((b"three-and-longer", b"two"), options[1:], strict=True):
                self.now_ms += 1
                op = ops.Enqueue(task_id, content, when, policy, FOLLOW, None, limit_ms, **chosen)
                enqueue_id = self._request_id("new")
                self.ask(op, request_id=enqueue_id)
            self.ask(ops.Get(task_id))
            self.same_state()
            ending, ending_id = self._ending(task_id, end), self._request_id("new")
            self.ask(ending, request_id=ending_id)
            self.same_state()
            self.ask(op, request_id=enqueue_id)
            self.ask(op, request_id=self._request_id("new"))
            self.ask(ending, request_id=ending_id)

    def _ending(self, task_id: str, end: Any) -> Any:
        """Prepare one of LEASE_ENDS, and return the operation that completes it."""
        if end == "refund":
            self.withdraw(1, may_still_run=False)
        if end in {"expiry", "refund"}:
            self.now_ms += 1_000
            return ops.Reap(*self.leaders[-1], 5_000, (0.5, 0.5, 0.5))
        lease = self._lease_of(task_id)
        named = {
            "dead": ops.Nack(*lease, dead=True),
            "cancel": ops.Cancel(task_id),
            "revoke": ops.Cancel(task_id, revoke=True),
            "cancel key": ops.CancelByKey("k"),
            "revoke key": ops.CancelByKey("k", revoke=True),
            "purge": ops.Purge(5),
            "result": ops.Ack(*lease, b"result"),
            "snooze limit": ops.Snooze(*lease, limit=0),
        }
        return named.get(end) or end(*lease)

    # Cancels during a run ------------------------------------------------------------------

    @rule(
        task_id=IDS, by_key=st.booleans(), attempts=st.sampled_from([1, 2]),
        successor=st.sampled_from(["", "", "before", "after", "removed"]),
        ends=st.lists(st.sampled_from(MARKED_ENDS), min_size=3, max_size=3, unique=True),
    )  # fmt: skip
    def marked_lease_ends(
        self, task_id: str, by_key: bool, attempts: int, successor: str, ends: list[Any]
    ) -> None:
        """A leased task is cancelled and its lease ends; both are retried, also on a newer task."""
        task = ops.Enqueue(task_id, b"one", policy=ops.Policy(attempts), key="k")
        follow = ops.Enqueue(task_id, b"two", on_conflict=FOLLOW, key="k0")
        cancel = ops.CancelByKey("k") if by_key else ops.Cancel(task_id)
        for end in ends:
            self._renew(task_id, policy=task.policy, key=task.key)
            self.retrieve_some(4, 1_000)
            if successor == "before":
                self.ask(follow, request_id=self._request_id("new"))
            cancel_id = self._request_id("new")
            self.ask(cancel, request_id=cancel_id)
            self.same_state()
            self.ask(task)
            if successor in {"after", "removed"}:
                self.ask(follow, request_id=self._request_id("new"))
                self.ask(cancel, request_id=cancel_id)
            if successor == "removed":
                self.ask(ops.CancelByKey("k0"), request_id=self._request_id("new"))
            self.same_state()
            self.ask(ops.Get(task_id))
            ending, ending_id = self._ending(task_id, end), self._request_id("new")
            self.ask(ending, request_id=ending_id)
            self.same_state()
            self.ask(ending, request_id=ending_id)
            self.ask(task)
            self._make_ready(task_id, key=task.key)
            self.retrieve_some(4, 1_000)
            self.ask(cancel, request_id=cancel_id)
            self.same_state()

    @rule(task_id=IDS, revoke=st.booleans(), request_id=REQUEST_IDS, data=st.data())
    def cancel_at_revision(
        self, task_id: str, revoke: bool, request_id: str, data: st.DataObject
    ) -> None:
        expected = data.draw(self._revision(task_id))
        self.ask(ops.Cancel(task_id, revoke, expected), request_id=request_id)

    # Calls of functions --------------------------------------------------------------------

    @rule(
        task_id=IDS, payload=st.sampled_from(PAYLOADS), stage=st.sampled_from(STAGES),
        functions=st.sampled_from(FUNCTIONS),
        hows=st.lists(st.sampled_from(GUARDED), min_size=2, max_size=2, unique=True),
    )  # fmt: skip
    def guarded_request_meets(
        self, task_id: str, payload: bytes, stage: str, functions: tuple[str, ...], hows: list[str]
    ) -> None:
        """A request expects functions. Its late copy then meets a call that it expects."""
        for how in hows:
            self._lead_to(stage, task_id, payload)
            op: Any = {
                "cancel": ops.Cancel(task_id),
                "revoke": ops.Cancel(task_id, revoke=True),
                "reschedule": ops.Reschedule(task_id, ops.When(5)),
            }.get(how) or ops.Enqueue(task_id, b"two", on_conflict=how)
            op, request_id = replace(op, expected_functions=functions), self._request_id("new")
            self.ask(op, request_id=request_id)
            self.same_state()
            self._lead_to("scheduled", task_id, CALL)
            self.ask(op, request_id=request_id)

    def _lead_to(self, stage: str, task_id: str, payload: bytes, **options: Any) -> None:
        """Lead a new task to one of STAGES. If it is followed, the successor has the payload."""
        self.ask(ops.Cancel(task_id, revoke=True))
        first = CALL if stage == "followed" else payload
        self.ask(ops.Enqueue(task_id, first, ops.When(500), on_conflict=FOLLOW, **options))
        if stage == "cancelled":
            self.ask(ops.Cancel(task_id))
        elif stage != "scheduled":
            self.ask(ops.Reschedule(task_id, ops.When()), request_id=self._request_id("new"))
            self._promote()
        if stage in {"leased", "followed", "dead"}:
            self.retrieve_some(4, 1_000)
        if stage == "followed":
            self.ask(ops.Enqueue(task_id, payload, on_conflict=FOLLOW))
        elif stage == "dead":
            self.ask(ops.Nack(*self._lease_of(task_id), dead=True))

    @rule(
        task_id=IDS, payload=st.sampled_from([OCCURRENCE, OCCURRENCE, CALL]),
        end=st.sampled_from(EARLY_ENDS),
    )  # fmt: skip
    def task_ends_early(self, task_id: str, payload: bytes, end: str) -> None:
        """A task ends before its first due time, and its retention passes from that moment."""
        stage = {"ack": "leased", "delete": "dead"}.get(end, "scheduled")
        self._lead_to(stage, task_id, payload, key="k")
        self.ask(ops.Get(task_id))
        named = {"ack": ops.Ack(*self._lease_of(task_id)), "delete": ops.DeleteDead(task_id)}
        self.ask(named.get(end) or self._ending(task_id, end), request_id=self._request_id("new"))
        self.same_state()
        self.now_ms += self.spec.settings.retention_ms
        self.ask(ops.Collect(500))
        self.ask(ops.Enqueue(task_id, payload, on_conflict="existing"))

    @rule(
        task_id=IDS, old=st.sampled_from(SERIES), new=st.sampled_from(SERIES[:2] * 2 + SERIES),
        stage=st.sampled_from(SERIES_STAGES), mode=st.sampled_from(SAVES),
        later_ms=st.sampled_from([0, 501]),
    )  # fmt: skip
    def series_is_saved_again(
        self, task_id: str, old: bytes, new: bytes, stage: str, mode: str, later_ms: int
    ) -> None:
        """A series is saved as it is, then perhaps changed. Late copies follow a cancel."""
        first = {"waiting": "scheduled", "postponed": "scheduled", "ready": "ready"}
        self._lead_to(first.get(stage, "leased"), task_id, old)
        between: Any = {
            "postponed": ops.Reschedule(task_id, ops.When(2_000)),
            "retried": ops.Nack(*self._lease_of(task_id), 700),
            "followed": ops.Enqueue(task_id, CALL, on_conflict=FOLLOW),
            "marked": ops.Cancel(task_id),
        }.get(stage)
        if between:
            self.ask(between, request_id=self._request_id("new"))
        self.now_ms += later_ms
        limit_ms = 450 if mode == "debounce" else 0
        save = ops.Enqueue(task_id, old, ops.When(300), on_conflict=mode, limit_ms=limit_ms)
        saves = [(replace(save, content=each), self._request_id("new")) for each in (old, new)]
        for _ in range(2):
            for op, request_id in saves:
                self.ask(op, request_id=f"keep:{request_id}")
                self.same_state()
            self.ask(ops.Cancel(task_id, revoke=True))

    # Batches that mix states ---------------------------------------------------------------

    @rule(data=st.data(), kinds=st.tuples(*[st.sampled_from(batches.KINDS)] * 2))
    def mixed_batches(self, data: st.DataObject, kinds: tuple[Any, ...]) -> None:
        """Send tasks in different states in one batch, with valid, old and foreign tokens."""
        for kind in kinds:
            leases = self._assign_roles(dict(zip(ALL_IDS, data.draw(batches.ROLES), strict=True)))
            _, token = twice = data.draw(st.sampled_from(leases))
            foreign = [(each, token) for each in (*ALL_IDS, "unknown") if each != twice[0]]
            items = self._each_once(data.draw(st.permutations([*leases, twice, *foreign])))
            batch, request_id = batches.draw_batch(data, kind, items), self._request_id("new")
            self.ask(*batch, request_id=request_id)
            self.same_state()
            self.now_ms += 1
            self.ask(*batch, request_id=request_id)

    def _assign_roles(self, roles: Mapping[str, str]) -> list[tuple[str, bytes]]:
        """Lead a new task with each id into its role, and return the leases given on the way."""
        known_count = len(self.tokens)
        self.ask(*(ops.Cancel(each, revoke=True) for each in (*roles, "unknown")))
        tasks = [
            ops.Enqueue(
                each, b"one", ops.When(), batches.EXPIRING.get(role, _POLICY), "replace_finished"
            )
            for each, role in roles.items()
        ]
        self.ask(*tasks)
        self._promote()
        self._promote()  # One call moves at most three tasks.
        self.retrieve_some(4, 100)
        kept = [
            (each, self._lease_of(each)[1]) for each in roles if roles[each] in batches.EXTENDED
        ]
        self.ask(*(ops.Extend(*lease, 1_000) for lease in kept))
        self.lapse(100)
        if "leased again" in roles.values():
            self._promote()
            self.retrieve_some(1, 1_000)
        for task_id, token in kept:
            if request := batches.EXTENDED[roles[task_id]]:
                self.ask(request(task_id, token), request_id=self._request_id("new"))
        return self.tokens[known_count:] or kept

    # Readers -------------------------------------------------------------------------------

    @rule(task_id=IDS)
    def get(self, task_id: str) -> None:
        self.ask(ops.Get(task_id))

    @rule(state=st.sampled_from(ops.State), data=st.data())
    def list_all(self, state: ops.State, data: st.DataObject) -> None:
        at = [(task.at_ms, task.id) for task in self.spec.tasks.values()]
        after = data.draw(st.sampled_from([None, *sorted(at)]))
        self.ask(ops.List(state, 10, after))

    @rule()
    def survey(self) -> None:
        self.ask(ops.Survey())

    # Operators -----------------------------------------------------------------------------

    def _request_id(self, name: str) -> str:
        self.made += name == "new"
        return f"n{self.made}" if name == "new" else name

    def _dead(self) -> list[str]:
        """Dead tasks, or any when none is."""
        dead = [task.id for task in self.spec.tasks.values() if task.state == ops.State.DEAD]
        return sorted(dead) or ["a", UUID]

    @rule(
        name=OPERATOR_IDS,
        limit=st.integers(0, 3),
        dies=st.sampled_from(["", "a", UUID]),
        later_ms=st.sampled_from([0, 1]),
        how=st.sampled_from([ops.Redrive, ops.PurgeDead]),
    )
    def redrive_or_purge_all_dead(
        self, name: str, limit: int, dies: str, later_ms: int, how: Any
    ) -> None:
        """In two steps; one may die in between, perhaps in the same millisecond."""
        request_id = self._request_id(name)
        self.ask(how((), limit), request_id=request_id)
        if dies:
            self.now_ms += later_ms
            self.die(dies)
        self.ask(how((), limit), request_id=request_id)

    @rule(
        name=OPERATOR_IDS, data=st.data(), dies=st.booleans(),
        how=st.sampled_from([ops.Redrive, ops.PurgeDead]),
    )  # fmt: skip
    def redrive_or_purge_dead(self, name: str, data: st.DataObject, dies: bool, how: Any) -> None:
        """Twice; the task may have died again in between."""
        request_id = self._request_id(name)
        some = st.one_of(IDS, st.sampled_from(self._dead()))
        ids = data.draw(st.lists(some, min_size=1, unique=True))
        self.ask(how(tuple(ids)), request_id=request_id)
        if dies:
            self.die(ids[0])
        self.ask(how(tuple(ids)), request_id=request_id)

    @rule(data=st.data(), dies=st.booleans())
    def delete_dead(self, data: st.DataObject, dies: bool) -> None:
        if dies:
            self.die("a")
        task_id = data.draw(st.one_of(IDS, st.sampled_from(self._dead())))
        self.ask(ops.DeleteDead(task_id, data.draw(self._revision(task_id))))

    @rule(
        name=st.sampled_from(["p1", "p2", "new"]), steps=st.integers(0, 6), limit=st.integers(1, 5),
        comes=st.sampled_from(["", "a", UUID]),
    )  # fmt: skip
    def purge(self, name: str, steps: int, limit: int, comes: str) -> None:
        """Draws the cut, and collects as far as the steps go; one may come in between."""
        request_id = self._request_id(name)
        self.ask(ops.Purge(0), request_id=request_id)
        if comes:
            self._make_ready(comes)
        for _ in range(steps):
            self.ask(ops.Purge(limit), request_id=request_id)

    @rule(
        paused=st.sampled_from([False, False, True]),
        max_tasks=st.sampled_from([0, 0, 2, 3]),
        max_bytes=st.sampled_from([0, 0, 3, 6, 19]),
        retention_ms=st.sampled_from([12_000, 3_600_000]),
        limits=st.sampled_from([(0, 0), (0, 0), (1, 0), (2, 0), (0, 50_000), (2, 2_000_000)]),
        dead_retention_ms=st.sampled_from([0, 0, 40, 2_500]),
    )
    def configure(
        self,
        paused: bool,
        max_tasks: int,
        max_bytes: int,
        retention_ms: int,
        limits: tuple[int, int],
        dead_retention_ms: int,
    ) -> None:
        self.ask(
            ops.Configure(paused, max_tasks, retention_ms, max_bytes, *limits, dead_retention_ms)
        )

    @rule(task_id=IDS, later_ms=st.sampled_from([39, 40]))
    def dead_task_gets_old(self, task_id: str, later_ms: int) -> None:
        """A retention is set for a task that is dead already, and is just over or not yet."""
        settings = self.spec.settings
        self.die(task_id)
        self.ask(replace(settings, dead_retention_ms=40))
        self.now_ms += later_ms
        self.ask(ops.Collect(500))
        self.ask(settings)

    @rule(task_id=IDS)
    def pace_gets_faster(self, task_id: str) -> None:
        """The time of the next lease is far ahead, by the pace that the topic had before."""
        settings = self.spec.settings
        self._make_ready(task_id)
        for interval_us in (2_000_000, 50_000):
            self.ask(replace(settings, interval_us=interval_us))
            self.retrieve_some(1, 40)

    def delete_topic(self) -> None:
        """Delete the topic and create it again. The specification continues from the store."""
        self.real.recreate()
        self.spec = read_shard(self.real.redis, self.real.id)
        if self.spec.tasks or self.spec.results_until_us:
            raise DisagreementError(f"G4 cancel is final: a deleted topic left {self.spec}")

    # The format of the shard ---------------------------------------------------------------

    @rule(limit=st.sampled_from([1, 2, 100]))
    def migrate_from_format_1(self, limit: int) -> None:
        """The other rules then meet the same tasks, leases and request records as before."""
        self._make_ready(UUID)
        make_format_1(self.real.redis, self.real.id)
        is_done = False
        while not is_done:
            is_done = not self.real.migrate(limit)
            # A step takes a sequence number, and changes nothing else that the model has.
            self.spec = self.spec._replace(sequence=self.spec.sequence + 1)

    # Schedulers ----------------------------------------------------------------------------

    @initialize()
    def first_leader(self) -> None:
        """Without a leader nothing is ever delivered, and little is tested."""
        self.acquire(data=None)

    @rule(data=st.data())
    def acquire(self, data: st.DataObject | None) -> None:
        nonce = self._new_token()
        held_nonce, held_epoch = b"", 0
        rank, challenge = 1, False
        if data is not None:
            if data.draw(st.booleans()):
                held_nonce, held_epoch = data.draw(st.sampled_from(self.leaders))
            rank, challenge = data.draw(st.integers(0, 2)), data.draw(st.booleans())
        response = self.ask(ops.Acquire(nonce, 5_000, held_nonce, held_epoch, rank, challenge))
        if response.status == "OK" and response.results[0][0] == "ACQUIRED":
            result: Any = response.results[0]
            self.leaders.append((nonce, result[1]))

    @rule(off_ms=st.sampled_from([-1, 0]))
    def another_leads(self, off_ms: int) -> None:
        """A second scheduler, at the moment at which the leader's time is over or just before."""
        self.now_ms = max(self.now_ms, self.spec.leader_until_ms + off_ms)
        self.acquire(data=None)

    @rule(data=st.data())
    def resign(self, data: st.DataObject) -> None:
        self.ask(ops.Resign(*data.draw(st.sampled_from(self.leaders))))

    def _leader(self, data: st.DataObject) -> tuple[bytes, int]:
        latest = st.just(self.leaders[-1])
        return data.draw(st.one_of(latest, latest, st.sampled_from(self.leaders)))

    @rule(data=st.data())
    def promote(self, data: st.DataObject) -> None:
        self.ask(ops.Promote(*self._leader(data), 5_000, 3))

    @rule(data=st.data(), randoms=st.tuples(RANDOMS, RANDOMS, RANDOMS))
    def reap(self, data: st.DataObject, randoms: tuple[float, ...]) -> None:
        self.ask(ops.Reap(*self._leader(data), 5_000, randoms))

    @rule(after=st.sampled_from(["nothing", "a retention", "almost", "records"]))
    def collect(self, after: str) -> None:
        """Also at the first moment at which the oldest may go, and the one before."""
        ends = [task.at_ms for task in self.spec.tasks.values() if task.state not in ops.HELD]
        goes_ms = min(ends, default=self.now_ms) + self.spec.settings.retention_ms
        moments_ms = {
            "a retention": goes_ms,
            "almost": goes_ms - 1,
            "records": min((keep for _, keep in self.spec.records.values()), default=0),
        }
        self.now_ms = max(self.now_ms, moments_ms.get(after, 0))
        self.ask(ops.Collect(500))
