"""Runs every transition of a task with every option, because random rules seldom combine them.

A task is led into each of STAGES, in each of ROLES. There, the specification decides which actions
change the task. Each such transition runs on a task of its own; in REFUSING_ROLES, the other
actions must change nothing. pairs.py measures the coverage.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple

from models import operations as ops
from models.operations import HELD, State
from models.queue import OFFERS_KEPT_MS, Shard, Task, step
from tests.stateful.dump import HEADERS_MARK, DisagreementError
from tests.stateful.machine import FOLLOW, SERIES, UUID, QueueMachine
from tests.stateful.pairs import DEBOUNCED, NEEDS, Coverage, Transition, options_of, transition_of


class Stage(NamedTuple):
    """The actions that lead a new task into ``state``, and the traits that they need or forbid."""

    state: State | None
    actions: tuple[str, ...]
    needs: tuple[str, ...] = ()
    forbids: tuple[str, ...] = ()


_READY = ("enqueue", "promote")
_LEASED = (*_READY, "lease")
_LAST = ("last attempt",)
_HELD_STAGES = (
    Stage(State.SCHEDULED, ("enqueue",)),
    Stage(State.READY, _READY),
    Stage(State.LEASED, _LEASED),
    Stage(State.LEASED, (*_LEASED, FOLLOW)),
    Stage(State.DEAD, (*_LEASED, "reap"), _LAST),
)
STAGES = (
    Stage(None, ()),
    *_HELD_STAGES,
    *(stage._replace(needs=(*stage.needs, "under a purge")) for stage in _HELD_STAGES),
    Stage(State.SCHEDULED, (*_LEASED, "reap")),
    Stage(State.READY, (*_LEASED, "reap", "promote")),
    Stage(State.LEASED, _LEASED, _LAST),
    Stage(State.LEASED, (*_LEASED, "withdraw")),
    Stage(State.LEASED, (*_LEASED, FOLLOW), _LAST),
    Stage(State.LEASED, (*_LEASED, FOLLOW, "withdraw")),
    Stage(State.LEASED, (*_LEASED, FOLLOW), forbids=("same key",)),
    Stage(State.LEASED, (*_LEASED, FOLLOW), ("series", "same key")),
    Stage(State.LEASED, (*_LEASED, "cancel")),
    Stage(State.LEASED, (*_LEASED, "cancel", "withdraw")),
    Stage(State.LEASED, (*_LEASED, "cancel", FOLLOW)),
    Stage(State.SUCCEEDED, (*_LEASED, "ack")),
    Stage(State.SUCCEEDED, (*_LEASED, "ack result")),
    Stage(State.SUCCEEDED, (*_LEASED, "ack over budget")),
    Stage(State.CANCELLED, (*_LEASED, "revoke")),
    Stage(State.PURGED, (*_LEASED, "purge")),
)

DRAWN = ("headers", "policy", "deadline", "debounced", "same key")
"""The traits that the seed chooses for a limited task. Coverage does not depend on that choice.

Without "same key", an enqueue over the task has another key.
"""
ROLES = {
    "no options": {"headers", "policy"},
    "all but a limit": {*DRAWN, "key", "snoozed", "result"},
    "alone on its key": {"key", "key_limit"},
    "slot and waiter": {"key", "key_limit", "waiter"},
    "full key": {"key", "key_limit", "waiter", "holder"},
}
"""The traits of a task in each role. "result", "waiter" and "holder" add another task."""
REFUSING_ROLES = ("all but a limit", "slot and waiter", "full key")
"""The roles in which a wrong refusal can harm a result or a slot."""

LEASE_MS, DEADLINE_MS, RETENTION_MS = 5_000, 60_000, 3_600_000
LATER_MS = {
    "promote": 2_000, "reap": LEASE_MS, "expire": 2 * DEADLINE_MS,
    "lease overdue": 2 * DEADLINE_MS, "collect": RETENTION_MS,
}  # fmt: skip
"""The time that passes before an action."""
SETTINGS = ops.Configure(retention_ms=RETENTION_MS, max_bytes=1 << 20, dead_retention_ms=1_000)


class CrossingMachine(QueueMachine):
    """Runs the cases of one role on the task UUID, without Hypothesis."""

    def __init__(self, role: str, random: Random, coverage: Coverage) -> None:
        super().__init__()
        self.role, self.random, self.coverage = role, random, coverage
        self.traits: set[str] = set()
        self.token = self._new_token()
        self.purge_id = ""
        self.done: set[Transition] = set()

    def actions(self) -> dict[str, Any]:
        """Return every request that can change the task."""
        lease, leader = (UUID, self.token), (*self.leaders[-1], 5_000)
        retrieve = ops.Retrieve(LEASE_MS, (self._new_token(),))
        return {
            "enqueue": self._enqueue("fail"),
            "existing": self._enqueue("existing"),
            "replace_scheduled": self._enqueue("replace_scheduled"),
            "replace_finished": self._enqueue("replace_finished"),
            "debounce": replace(self._enqueue("debounce"), limit_ms=1),
            FOLLOW: self._enqueue(FOLLOW),
            "promote": ops.Promote(*leader, 3),
            "lease": retrieve,
            "lease overdue": retrieve,
            "withdraw": ops.Withdraw((self.token,)),
            "extend": ops.Extend(*lease, 2 * LEASE_MS),
            "ack": ops.Ack(*lease),
            "ack result": ops.Ack(*lease, b"result", budget_bytes=100),
            "ack over budget": ops.Ack(*lease, b"result", budget_bytes=5),
            "run again": ops.RunAgain(*lease, ops.When(300)),
            "nack": ops.Nack(*lease, error="went wrong"),
            "dead letter": ops.Nack(*lease, dead=True),
            "release": ops.Release(*lease),
            "snooze": ops.Snooze(*lease, 300, reason="busy"),
            "reap": ops.Reap(*leader, (0.5, 0.5, 0.5)),
            "expire": ops.ExpireTasks(*leader, 3),
            "cancel": ops.Cancel(UUID),
            "revoke": ops.Cancel(UUID, revoke=True),
            "cancel key": ops.CancelByKey("k", limit=1),  # UUID is the first id of its key.
            "revoke key": ops.CancelByKey("k", revoke=True, limit=1),
            "reschedule": ops.Reschedule(UUID, ops.When(300)),
            "redrive": ops.Redrive((UUID,)),
            "redrive all": ops.Redrive(limit=3),
            "purge dead": ops.PurgeDead((UUID,)),
            "purge all dead": ops.PurgeDead(limit=3),
            "delete dead": ops.DeleteDead(UUID),
            "purge": ops.Purge(10),
            "collect": ops.Collect(500),
        }

    def _enqueue(self, mode: str, payload: bytes = b"one") -> ops.Enqueue:
        traits, task = self.traits, self.spec.tasks.get(UUID)
        policy = ops.Policy(3, 700, 1_500, 2_500, 333) if "policy" in traits else ops.Policy()
        if "series" in traits:  # It is saved again as it is.
            payload = SERIES[0] + (DEBOUNCED if "debounced" in traits else b"")
        changes_key = task and task.state in HELD and "same key" not in traits
        return ops.Enqueue(
            UUID, HEADERS_MARK + payload if "headers" in traits else payload, ops.When(1_000),
            replace(policy, max_attempts=1) if "last attempt" in traits else policy, mode,
            expire_after_ms=DEADLINE_MS if "deadline" in traits else 0,
            key=("k0" if changes_key else "k") if "key" in traits else "",
            key_limit=int("key_limit" in traits),
        )  # fmt: skip

    # Leading the task into a stage ---------------------------------------------------------

    def _take(self, action: str, **changes: Any) -> None:
        self.now_ms += LATER_MS.get(action, 0)
        self.ask(replace(self.actions()[action], **changes))
        self.token = self.spec.tasks[UUID].token or self.token

    def _add(self, task_id: str, *, is_leased: bool = False) -> None:
        """Make another task ready, which has a limit on the task's key if the task has a limit."""
        limit = {"key": "k", "key_limit": 1} if "key_limit" in self.traits else {}
        self._make_ready(task_id, **limit)
        if is_leased:
            self.retrieve_some(1, RETENTION_MS)

    def _fits(self, stage: Stage) -> bool:
        """Return whether a task in this stage can have the machine's role."""
        if self.role == "slot and waiter":
            return stage.state in {State.READY, State.LEASED} or stage.actions == ("enqueue",)
        return self.role != "full key" or stage.state != State.LEASED

    def _prepare(self, stage: Stage, drawn: set[str]) -> None:
        """Lead a new task into a stage, and add the other tasks of its role."""
        traits = ROLES[self.role] | (drawn if "key_limit" in ROLES[self.role] else set())
        self.traits = traits = (traits | set(stage.needs)) - set(stage.forbids)
        if "result" in traits:
            self._add("c", is_leased=True)
            self.ask(ops.Ack(*self._lease_of("c"), b"earlier", budget_bytes=100))
        is_late = stage.state == State.READY  # The holder must come before the last promotion.
        for action in stage.actions[: -1 if is_late else None]:
            is_change = action == FOLLOW and "series" in traits
            self._take(action, **{"content": SERIES[1]} if is_change else {})
            if action == "enqueue":
                self._give_history()
        if "holder" in traits:
            self._add("a", is_leased=True)
        if is_late:
            self._take("promote")
        if self.role == "slot and waiter" and stage.state == State.SCHEDULED:
            self._take("promote")
            self._add("b")
            self._take("debounce", key="k")  # The new task keeps the slot.
        self.purge_id = self._request_id("new")
        if "under a purge" in traits:
            self.ask(ops.Purge(0), request_id=self.purge_id)
        if "waiter" in traits and "b" not in self.spec.tasks:
            self._add("b")
        task = self.spec.tasks.get(UUID)
        assert (task and task.state) == stage.state, f"{stage} leads to {task}"

    def _give_history(self) -> None:
        if "debounced" in self.traits:
            self.now_ms += 1
            self.ask(replace(self._enqueue(FOLLOW, DEBOUNCED), key="k"))
        if "snoozed" in self.traits:
            for action in ("promote", "lease", "snooze"):
                self._take(action)

    # The cases -----------------------------------------------------------------------------

    def run(self) -> None:
        """Run each transition that the role allows."""
        self._begin()
        for stage in filter(self._fits, STAGES):
            with self._named(stage, "the refusals and the topic's deletion"):
                self._prepare(stage, set(DRAWN))
                transitions = self._new_transitions()
                if self.role in REFUSING_ROLES:
                    self._run_refusals()
                self._run_deletion()
            for transition in transitions:
                drawn = {trait for trait in DRAWN if self.random.random() < 0.5}
                if need := NEEDS.get(transition.action):
                    drawn.add("same key" if need == "key" else need)
                with self._named(stage, transition):
                    self._prepare(stage, drawn)
                    self._run_transition(transition.action)

    @contextmanager
    def _named(self, stage: Stage, case: object) -> Iterator[None]:
        try:
            yield
        except DisagreementError as error:
            error.add_note(f"in {case}, after {stage.actions}, with {sorted(self.traits)}")
            raise

    def _begin(self) -> None:
        self.ask(SETTINGS)
        self.first_leader()

    def _predict(self, op: Any, later_ms: int = 0) -> Shard:
        now_ms = self.now_ms + later_ms
        return step(self.spec, ops.Request((op,), now_ms, "prediction"), now_ms)[0]

    def _new_transitions(self) -> list[Transition]:
        """Return the transitions that the specification allows now, and in no earlier stage."""
        found = []
        for action, op in self.actions().items():
            if NEEDS.get(action, "") not in {"", *self.traits}:
                continue
            after = self._predict(op, LATER_MS.get(action, 0))
            transition = transition_of(action, UUID, self.spec, after)
            if transition and transition not in self.done:
                self.done.add(transition)
                self.coverage.add(transition)
                found.append(transition)
        return found

    def _run_refusals(self) -> None:
        """Send the requests that must leave all tasks, slots and results as they are."""
        others = (
            ops.Ack(UUID, self._new_token(), b"foreign"),
            ops.Snooze(UUID, self.token, limit=0),
        )
        for op in (*self.actions().values(), *others, ops.Get(UUID)):
            if self._predict(op).tasks == self.spec.tasks:
                self.ask(op, request_id=self._request_id("new"))
        self.same_state()

    def _run_deletion(self) -> None:
        before = self.spec
        self.delete_topic()
        self._record("delete topic", before)
        self._begin()

    def _run_transition(self, action: str) -> None:
        """Run an action and its retry. Then deliver and ack the tasks, and empty the shard."""
        before, op = self.spec, self.actions()[action]
        request_id = self.purge_id if action == "purge" else self._request_id("new")
        self.now_ms += LATER_MS.get(action, 0)
        self.ask(op, request_id=request_id)
        self.same_state()
        self._record(action, before)
        self.ask(op, request_id=request_id)
        if self._has(State.SCHEDULED):
            self.now_ms += LATER_MS["promote"]
            self._promote()
        if self._has(State.READY):
            self.retrieve_some(3, LEASE_MS)
        if leased := self._has(State.LEASED):
            self.ask(*(ops.Ack(t.id, t.token, b"later", budget_bytes=100) for t in leased))
        self.same_state()
        if self._has(*HELD):
            self.ask(ops.Purge(10), request_id=self._request_id("new"))
        self.now_ms += OFFERS_KEPT_MS
        self.ask(ops.Collect(500))

    def _has(self, *states: State) -> list[Task]:
        return [task for task in self.spec.tasks.values() if task.state in states]

    def _record(self, action: str, before: Shard) -> None:
        if transition := transition_of(action, UUID, before, self.spec):
            self.coverage.add(transition, options_of(UUID, before, self.spec))
