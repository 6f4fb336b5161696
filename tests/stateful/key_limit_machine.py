"""Level 2 for key limits (G16): QueueMachine's rules on limited tasks, and rules for full keys.

This is a machine of its own because waiting tasks would keep QueueMachine's rules from the leases
that they need. After each step, ``read_shard`` checks the store's slots against its tasks.
"""

from __future__ import annotations

import itertools
from collections import Counter
from dataclasses import replace
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule

from ddq.task import FullKey
from models import operations as ops
from models.key_limits import has_slot, is_waiting
from tests.stateful import damage
from tests.stateful.dump import DisagreementError, read_shard
from tests.stateful.machine import ALL_IDS, FOLLOW, LEASE_ENDS, UUID, QueueMachine
from tests.stateful.real import RealShard

IN_ORDER = tuple(sorted(ALL_IDS))
LIMITS = st.sampled_from([(1, 1, 1, 1), (2, 2, 2, 2), (2, 2, 1, 3), (1, 2, 2, 1), (3, 1, 3, 1_000)])
"""The limits of a key's four tasks, in due order."""
ROLES = (
    "leased", "deliverable", "released", "waiting", "reaped", "followed", "paused", "capped",
    "debounced", "debounced and due",
)  # fmt: skip
"""The situation of a task or its topic. A reaped task waits again, but its token can still ack."""
MOVES = (
    *LEASE_ENDS, "result", "extend", "deadline", "overdue", "reschedule", "replace_scheduled",
    "debounce", "redrive", "prefetch", "extra",
)  # fmt: skip
CASES = st.lists(st.tuples(st.sampled_from(ROLES), st.sampled_from(MOVES)), min_size=2, max_size=2)
EXPIRE_AFTER_MS = 90_000


class KeyLimitMachine(QueueMachine):
    """Gives the enqueues of the inherited rules a key, and limits from a repeating pattern."""

    def __init__(self) -> None:
        super().__init__()
        self.limits = itertools.cycle([0])

    def as_sent(self, *operations: Any, request_id: str) -> tuple[Any, str]:
        """Add a key and the next limit to each enqueue that has no limit."""
        limited = (
            replace(op, key=op.key or "k", key_limit=op.key_limit or next(self.limits))
            if isinstance(op, ops.Enqueue)
            else op
            for op in operations
        )
        return super().as_sent(*limited, request_id=request_id)

    def alike(self, op: Any, answer: ops.Response, expected: ops.Response) -> bool:
        """After a wrong reply, check the slots first, because a wrong slot is the likely cause."""
        is_alike = super().alike(op, answer, expected)
        if not is_alike:
            read_shard(self.real.redis, self.real.id)
        return is_alike

    @initialize(pattern=st.lists(st.sampled_from([1, 2, 0, 3]), min_size=1, max_size=3))
    def first_limits(self, pattern: list[int]) -> None:
        """Choose the key limits of the tasks to come."""
        self.limits = itertools.cycle(pattern)

    @rule()
    def survey(self) -> None:
        """The statistics count the waiting tasks, and describe each full key."""
        if self.ask(ops.Survey()).status != "OK":
            return
        tasks = sorted(self.spec.tasks.values(), key=lambda task: (task.at_ms, task.key_limit))
        waiting = Counter(task.key for task in tasks if is_waiting(task))
        taken = Counter(task.key for task in tasks if has_slot(task))
        limits = {task.key: task.key_limit for task in reversed(tasks) if is_waiting(task)}
        want = waiting.total(), {FullKey(k, limits[k], taken[k], waiting[k]) for k in waiting}
        have = self.real.last_survey.waiting_for_key, set(self.real.last_survey.full_keys)
        if have != want:
            raise DisagreementError(f"G16 key limit: the statistics say {have}, not {want}")

    def _fill_key(self, limits: tuple[int, ...]) -> None:
        """Lift the topic's limits, and make four new tasks of one key ready, 1 ms apart."""
        self.now_ms = max(self.now_ms, self.spec.mark_ms)
        if (self.spec.nonce, self.spec.epoch) != self.leaders[-1]:
            self.another_leads(0)
        self.ask(ops.Configure())
        self.ask(*(ops.Cancel(each, revoke=True) for each in (*ALL_IDS, "unknown")))
        task = ops.Enqueue(
            "", b"one", policy=ops.Policy(3, 0), on_conflict="replace_finished", key="k"
        )
        self.ask(
            *(
                replace(
                    task, id=each, when=ops.When(at), key_limit=limits[at],
                    expire_after_ms=EXPIRE_AFTER_MS if at in {0, 3} else 0,
                )
                for at, each in enumerate(IN_ORDER)
            )
        )  # fmt: skip
        self.now_ms += 3
        self._promote()
        self._promote()  # One call moves at most three tasks.

    def _take_role(self, role: str) -> str:
        """Lead a task of the full key into one of ROLES, and return its id."""
        if role.startswith("debounced"):
            self.ask(ops.Enqueue(UUID, b"new", on_conflict="debounce", limit_ms=1, key_limit=1))
        elif role != "deliverable":
            self.retrieve_some(1, 1_000)
        if role == "released":
            self.ask(ops.Release(*self._lease_of(UUID)))
        elif role == "reaped":
            self.lapse(1_000)
            self._promote()
        elif role == "debounced and due":
            self._promote()
        elif role == "followed":
            self.ask(ops.Enqueue(UUID, b"two", on_conflict=FOLLOW, key="k0", key_limit=2))
        elif role in {"paused", "capped"}:
            self.ask(ops.Configure(paused=role == "paused", max_leased=1))
        return IN_ORDER[-1] if role == "waiting" else UUID

    def _move(self, task_id: str, move: Any) -> Any:
        """Prepare one of MOVES, and return the operation that completes it."""
        lease = self._lease_of(task_id)
        if move == "redrive":
            self.ask(ops.Nack(*lease, dead=True))
        if move in {"deadline", "overdue", "extra"}:
            self.now_ms += 20 if move == "extra" else EXPIRE_AFTER_MS
        if move in {"overdue", "prefetch", "extra"}:
            tokens = tuple(self._new_token() for _ in range(3))
            extra_tasks = 2 if move == "extra" else 0
            return ops.Retrieve(
                5_000, tokens, extra_tasks=extra_tasks, is_prefetch=move == "prefetch"
            )
        named = {
            "result": ops.Ack(*lease, b"result"),
            "extend": ops.Extend(*lease, 3_000),
            "deadline": ops.ExpireTasks(*self.leaders[-1], 5_000, 3),
            "reschedule": ops.Reschedule(task_id, ops.When()),
            "replace_scheduled": ops.Enqueue(task_id, b"two", on_conflict="replace_scheduled"),
            "debounce": ops.Enqueue(task_id, b"two", on_conflict="debounce", limit_ms=1),
            "redrive": ops.Redrive((task_id,)),
        }
        return named.get(move) or self._ending(task_id, move)

    @rule(limits=LIMITS, cases=CASES)
    def task_of_a_full_key_moves(
        self, limits: tuple[int, ...], cases: list[tuple[str, Any]]
    ) -> None:
        """The request is retried after other tasks were leased, and must free no second slot."""
        for role, move in cases:
            self._fill_key(limits)
            op, request_id = self._move(self._take_role(role), move), self._request_id("new")
            self.ask(op, request_id=request_id)
            self.same_state()
            self._promote()
            self.retrieve_some(4, 1_000)
            self.ask(op, request_id=request_id)
            self.survey()
            self.same_state()

    @rule(keys=st.permutations(["k", "k", "k0", "k0"]))
    def two_keys_are_full(self, keys: list[str]) -> None:
        """One batch of acks frees a slot of each key."""
        for task_id, key in zip(ALL_IDS, keys, strict=True):
            self._renew(task_id, key=key, key_limit=1)
        self.survey()
        self.retrieve_some(4, 1_000)
        self.ask(*(ops.Ack(*lease) for lease in self._each_once(self.tokens[-2:])))

    @rule(limits=LIMITS, key=st.sampled_from(["k0", "k"]), acts_at=st.integers(0, 3))
    def slots_move_during_a_purge(self, limits: tuple[int, ...], key: str, acts_at: int) -> None:
        """A new task holds the cursor, while purged tasks get slots in the same millisecond."""
        self._fill_key(limits)
        self.retrieve_some(1, 100)
        self.now_ms += 100
        request_id = self._request_id("new")
        self.ask(ops.Purge(0), request_id=request_id)
        self._make_ready(IN_ORDER[-1], key=key, key_limit=1)
        for number in range(8):
            if number == acts_at:
                self.lapse(0)
            response = self.ask(ops.Purge(1), request_id=request_id)
            self.same_state()
        held = [task.id for task in self.spec.tasks.values() if task.state in ops.HELD]
        assert response.results[0][1], "the specification's purge does not end"
        assert held == [IN_ORDER[-1]], "the specification's purge leaves tasks behind"

    # Beyond the specification, which continues from the store's state afterwards -----------

    @precondition(lambda self: self.shard_class is RealShard)
    @rule(
        role=st.sampled_from(damage.ROLES), kind=st.sampled_from(sorted(damage.KINDS)),
        is_purged=st.booleans(),
    )  # fmt: skip
    def record_is_damaged(self, role: str, kind: str, is_purged: bool) -> None:
        """A damaged task must not block its key."""
        self._fill_key((1, 1, 1, 1))
        task_id = self._take_role(role)
        damage.inflict(self.real, task_id, kind)
        if is_purged:
            self._ask_store(ops.Purge(10))
        for _ in range(len(ALL_IDS) + 2):
            self.now_ms += 1_000
            self._ask_store(ops.Reap(*self.leaders[-1], 5_000, (0.5, 0.5, 0.5)))
            self._ask_store(ops.Promote(*self.leaders[-1], 5_000, 3))
            for leased_id, token, _ in self._ask_store(ops.Retrieve(100, (self._new_token(),)))[2]:
                self._ask_store(ops.Ack(leased_id, token))
        damage.remove(self.real, task_id)
        self.spec = read_shard(self.real.redis, self.real.id)
        end = ops.State.PURGED if is_purged else ops.State.SUCCEEDED
        if left := [i for i in ALL_IDS if i != task_id and self.spec.tasks[i].state != end]:
            raise DisagreementError(f"G14 prompt delivery: a damaged task holds up {left}")

    def _ask_store(self, op: ops.Operation) -> Any:
        request = ops.Request((op,), self.now_ms, self._request_id("new"))
        return self.real.ask(request, self.now_ms).results[0]

    @precondition(lambda self: self.shard_class is RealShard)
    @rule(limits=LIMITS)
    def topic_is_deleted(self, limits: tuple[int, ...]) -> None:
        """A new topic of the same name inherits no slot, result or used budget."""
        self._fill_key(limits)
        self.retrieve_some(2, 1_000)
        self.ask(ops.Ack(*self._lease_of(UUID), b"result"))
        self.delete_topic()
