"""The seeded mutations: what other queues got wrong, and what this one could.

Each is a small edit of a script, a patch of a function, or a setting. `breaks` are the promises
by which it may be caught: a crash, or an assertion made for it, does not count.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from importlib.resources import files
from typing import Any
from unittest import mock

from ddq.scheduler import Scheduler
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.schema import records
from ddq.store.schema.keys import ShardId
from ddq.store.schema.types import Removed
from ddq.task import Outcome, TaskState
from models.promises import BY_ID
from tests.bugs import walks
from tests.stateful.delivery import late_deliveries
from tests.stateful.directed import (
    cancel,
    enqueued_beside_a_promotion,
    false_denial,
    lost_enqueue,
    read,
)

DIRECTED_SEEDS_COUNT = 10
ANY = frozenset(BY_ID)


class Search(Enum):
    """How a mutation is looked for: its level of docs/VERIFICATION.md, in words."""

    STEPS = "2"
    BATCHES = "2 with mixed batches"
    SHARDS = "2 with several shards"
    KEY_LIMITS = "2 with key limits"
    RESULTS = "2 with results"
    ONE_NODE = "3"
    FAILOVERS = "3 with failovers"
    LOST_TAIL = "3 with a lost tail"
    DIRECTED = "3, directed"

    @property
    def level(self) -> int:
        """The level's number."""
        return int(self.value[0])


@dataclass(frozen=True)
class Bug:
    """One mistake.

    Attributes:
        edits: (script, text, other text); the text must be there exactly once.
        patch: a context manager that changes code while it lasts.
        durability: of a simulation with failovers.
        searches: by what it is looked for, in this order.
        directed: runs a directed simulation with an engine and scripts; returns what it found.
    """

    name: str
    breaks: frozenset[str]
    source: str
    edits: tuple[tuple[str, str, str], ...] = ()
    patch: Callable[[], Any] | None = None
    durability: str = "all"
    searches: tuple[Search, ...] = (Search.STEPS, Search.ONE_NODE)
    directed: Callable[[Any, Any], str] | None = None


def _without_first_due_time() -> AbstractContextManager[Any]:
    decode = records._payload_head

    def without(*arguments: bytes) -> tuple[Any, ...]:
        created_ms, _, *rest = decode(*arguments)
        return created_ms, 0, *rest

    return mock.patch.object(records, "_payload_head", without)


def texts_of(bug: Bug) -> dict[str, str]:
    """The changed scripts of a bug.

    Raises:
        ValueError: a text is not there exactly once, so the bug no longer fits the code.
    """
    changed: dict[str, str] = {}
    for script, text, other in bug.edits:
        if script not in changed:
            path = files("ddq.store") / "lua" / f"{script}.lua"
            changed[script] = path.read_text(encoding="utf-8")
        if changed[script].count(text) != 1:
            raise ValueError(f"bug {bug.name!r}: {text!r} is not once in {script}.lua; adapt it")
        changed[script] = changed[script].replace(text, other)
    return changed


def _set(*promises: str) -> frozenset[str]:
    return frozenset(promises)


def _in_script(name: str, breaks: frozenset[str], source: str, *edit: str) -> Bug:
    """A mutation of one script, which level 2 has to catch. ``edit``: script, text, other text."""
    script, text, other = edit
    return Bug(name, breaks, source, ((script, text, other),), searches=(Search.STEPS,))


WAITING_BUGS = tuple(
    _in_script(name, _set("G10", "G14"), "prefetch by count alone", "retrieve", text, other)
    for name, text, other in (
        ("a last attempt waits for a slot", "t.attempt + 1 >=", "t.attempt >="),
        ("a retry is an extra task", "return t.attempt == 0", "return true"),
        ("extra tasks need no backlog", "t.due_ms + BACKLOG_MS", "t.due_ms"),
        ("an extra task has a short lease", "and lease_ms >= SHORT_LEASE_MS", ""),
        ("extra tasks use up the limits", "and control.limits == ''", ""),
        ("an extra task is near its deadline", "lease_ms + NEAR_DEADLINE_MS", "NEAR_DEADLINE_MS"),
        ("the first extra task is not checked", "leased >= slots", "leased > slots"),
        ("a prefetch is held to all bounds", "if not is_extra then return true end", ""),
        ("an expired task ends the extra tasks", "and not is_overdue(t)", ""),
    )
)
"""Mistakes in the rule for which tasks may wait for a slot."""


KEY_LIMIT_BUGS = tuple(
    Bug(name, _set(promise), source, tuple(edits), searches=(Search.KEY_LIMITS,))
    for name, promise, source, *edits in (
        (
            "a key gets one slot too many", "G16", "a bound that is off by one",
            ("prelude/key_slots", "taken < math.max", "taken <= math.max"),
        ),
        (
            "a key's freed slot is not filled", "G14", "a task waits for another enqueue",
            ("prelude/key_slots", "id, false)\n    fill_at_finish(key)", "id, false)"),
        ),
        (
            "a damaged task keeps its key's slot", "G16", "BullMQ #3929",
            ("prelude/transitions", "then key_slots().free(id) end", "then end"),
            ("prelude/transitions", "key_slots().free(id)", ""),
        ),
    )
)  # fmt: skip

_STORE = "set_field(K.states, id, pack_with_result(t, result))"
RESULT_BUGS = tuple(
    Bug(name, _set("G17"), source, (("ack_result", text, other),), searches=(Search.RESULTS,))
    for name, source, text, other in (
        (
            "a retried ack replaces the result", "a result store in which the last write wins",
            "t.verdict == ACKED then", f"t.verdict == ACKED then {_STORE}",
        ),
        (
            "a superseded ack replaces the result", "a result store that knows no leases",
            "local status,", f"if t and t.state == SUCCEEDED then {_STORE} end local status,",
        ),
        ("an ack confirms the result without storing it", "Celery #8588", _STORE, ""),
        ("an ack ignores the result budget", "Celery #7801", "return OVER_BUDGET", "return result"),
    )
)  # fmt: skip


_MARKED = "t.request_id == MARK"
CALL_BUGS = tuple(
    _in_script(name, _set(*promises.split()), source, *edit)
    for name, promises, source, *edit in (
        (
            "an enqueue of a cancelled id succeeds", "G2", "a timer that is set again never fires",
            "enqueue", "return t.state > SUCCEEDED or", "return t.state == DEAD or",
        ),
        (
            "an enqueue of a marked id succeeds", "G2", "the task that it reports will not run",
            "enqueue", f"{_MARKED} and", "false and",
        ),
        (
            "a cancel leaves no mark", "G4", "a series goes on after a cancel during its run",
            "remove", "    mark(t)\n", "",
        ),
        (
            "a cancel by key leaves no mark", "G4", "one of two ways to cancel is forgotten",
            "cancel_by_key", "mark(t)", "",
        ),
        (
            "a marked task is retried", "G4 G8 G10", "a cancelled task fails, and runs again",
            "prelude/transitions", f"  if {_MARKED} then return end_as_cancelled(op, t) end\n", "",
        ),
        (
            "a marked task runs again", "G4 G13", "a series goes on after a cancel during its run",
            "run_again", _MARKED, "false",
        ),
        (
            "a marked task is snoozed", "G4 G8", "a task that polls outlives its cancel",
            "snooze", _MARKED, "false",
        ),
        (
            "a marked task is released", "G4", "a deploy brings a cancelled task back",
            "release", _MARKED, "false",
        ),
        (
            "a marked task is refunded", "G4 G10", "a lease that no worker has seen",
            "prelude/offers", _MARKED, "false",
        ),
        (
            "removing a successor removes the mark", "G4", "two facts in one field",
            "prelude/successors", "  t.verdict = NONE\n", "  t.verdict, t.request_id = NONE, ''\n",
        ),
        (
            "a cancel ignores the expected revision", "G4", "an option that is accepted and inert",
            "remove", "tonumber(expected) ~= t.revision", "false",
        ),
        (
            "a replacement ignores the function", "G2", "two functions use one record's id",
            "enqueue", "wrong_function(t, functions)", "nil",
        ),
        (
            "a cancel ignores the function", "G4", "two functions use one record's id",
            "remove", "wrong_function(t, ARGV[at + 3])", "nil",
        ),
        (
            "a reschedule ignores the function", "G13", "two functions use one record's id",
            "reschedule", "wrong_function(t, ARGV[ARGS + 6])", "nil",
        ),
        (
            "a successor's function is ignored", "G2 G4 G13", "only the visible task is checked",
            "prelude/calls", "t.verdict == FOLLOWED and", "false and",
        ),
        (
            "only the usual order of a call is read", "G2 G4 G13", "JSON of another language",
            "prelude/calls", "  local is_json,", "  if not name then return end\n  local is_json,",
        ),
        (
            "an equal series is replaced", "G2 G13", "a login drops the retry of an occurrence",
            "enqueue", "rule and ARGV[at + 2] == task_digest(t)", "false",
        ),
        (
            "a changed series skips its occurrence", "G2 G5 G6", "a deploy drops an overdue run",
            "enqueue", "if rule and rule ==", "if false and rule ==",
        ),
        (
            "a refused replacement comes back", "G2", "a late copy meets an expected function",
            "enqueue", "if said ~= nil then", "if false then",
        ),
        (
            "an occurrence's tombstone goes early", "G4", "a cancelled occurrence comes back",
            "prelude/transitions", "and is_occurrence(t.record)", "and false",
        ),
        (
            "every tombstone waits for the due time", "G4", "cancelled timers fill the store",
            "prelude/transitions", "and is_occurrence(t.record)", "",
        ),
    )
)  # fmt: skip


def _leaking(name: str, breaks: frozenset[str], script: str, condition: str) -> Bug:
    """Return a mutation in which a condition, once true, stays true for the rest of a batch."""
    start = "if refusal then return refusal end\n"
    sticky = "local was\nlocal function sticky(is) was = was or is return was end\n"
    edits = ((script, start, start + sticky), (script, condition, f"sticky({condition})"))
    source = "a variable that is declared outside the loop over a batch"
    return Bug(name, breaks, source, edits, searches=(Search.BATCHES,))


# Patches of functions ----------------------------------------------------------------------


def _first_late_delivery(engine: Any, scripts: Any, **options: Any) -> str:
    """Run ``late_deliveries`` with several seeds, up to the first that finds something."""
    seeds = range(DIRECTED_SEEDS_COUNT)
    found = (late_deliveries(engine, seed, scripts=scripts, **options)[0] for seed in seeds)
    return next((summaries[0] for summaries in found if summaries), "")


def _without_barrier(*scripts: str) -> Callable[[], AbstractContextManager[None]]:
    """The replies of some scripts wait for nothing."""

    @contextmanager
    def patched() -> Iterator[None]:
        true_run = ScriptRunner.run_checked

        async def run(
            self: ScriptRunner, topic: Any, shard: Any, name: str, args: Any, call: Call
        ) -> Any:
            if name in scripts:
                call = replace(call, durable=False)
            return await true_run(self, topic, shard, name, args, call)

        with mock.patch.object(ScriptRunner, "run_checked", run):
            yield

    return patched


@contextmanager
def _no_ledger() -> Iterator[None]:
    """No process reports to the store what was acknowledged to it."""
    with mock.patch.object(ScriptRunner, "ledger", property(lambda _: None)):
        yield


@contextmanager
def _refusals_do_not_wait() -> Iterator[None]:
    """What changed nothing, so it seems, need not wait: "not found", "too late"."""
    true_run = ScriptRunner.run_checked

    async def run(
        self: ScriptRunner, topic: Any, shard: Any, name: str, args: Any, call: Call
    ) -> Any:
        if name == "remove" and call.durable:
            looked = await self.run_checked(
                topic, shard, "get", [0, args[1]], replace(call, durable=False)
            )
            if looked.body[0][1] == b"NOT_FOUND":
                call = replace(call, durable=False)
        return await true_run(self, topic, shard, name, args, call)

    with mock.patch.object(ScriptRunner, "run_checked", run):
        yield


@contextmanager
def _one_replica_is_enough() -> Iterator[None]:
    """Any replica will do, whichever is promoted."""
    with mock.patch.object(EveryNodeSender, "_needed_count", return_value=1):
        yield


@contextmanager
def _cancel_in_two_steps() -> Iterator[None]:
    """Reads first and removes afterwards, and reports what it saw."""
    true_remove = JobStore.remove

    async def remove(self: JobStore, topic: str, removals: Any, call: Call) -> Any:
        seen = [await self.get(topic, item.id, full=False, call=call) for item in removals]
        outcomes = await true_remove(self, topic, removals, call)
        for at, (before, outcome) in enumerate(zip(seen, outcomes, strict=True)):
            task = before.value
            waiting = task is not None and task.state in {TaskState.SCHEDULED, TaskState.READY}
            if task is not None and waiting and outcome.error is not None:
                done = Removed(already=False, revision=task.revision, incarnation=task.incarnation)
                outcomes[at] = Outcome(value=done, receipt=before.receipt)
        return outcomes

    with mock.patch.object(JobStore, "remove", remove):
        yield


@contextmanager
def _no_sweep() -> Iterator[None]:
    """Liveness rests on hints alone."""
    with (
        mock.patch.object(Scheduler, "_sweep_s", property(lambda self: 1e9)),
        mock.patch.object(Scheduler, "_topics_interval_s", property(lambda self: 1e9)),
    ):
        yield


@contextmanager
def _due_hints_ignored() -> Iterator[None]:
    """The scheduler sleeps through earlier tasks, and never sweeps."""
    with _no_sweep(), mock.patch.object(Scheduler, "on_hint", return_value=None):
        yield


@contextmanager
def _wake_ups_dropped() -> Iterator[None]:
    """Every third one reaches no Retrieve."""
    notify, numbers = ReadyNotifier.notify, itertools.count(1)

    def some(notifier: ReadyNotifier, shard: ShardId, count: int) -> None:
        if next(numbers) % 3:
            notify(notifier, shard, count)

    with mock.patch.object(ReadyNotifier, "notify", some):
        yield


BUGS: tuple[Bug, ...] = (
    Bug(
        "scheduler is not fenced",
        _set("G3", "G8", "G10", "G12"),
        "any queue whose leader lock is checked before the script",
        (
            (
                "prelude/hints",
                "return control.nonce == nonce and control.epoch == epoch",
                "return true",
            ),
        ),
    ),
    Bug(
        "owner's nonce is not checked",
        _set("G3", "G8", "G12"),
        "an epoch can roll back at a failover and be given twice",
        (
            (
                "prelude/hints",
                "return control.nonce == nonce and control.epoch == epoch",
                "return control.epoch == epoch",
            ),
        ),
    ),
    Bug(
        "epoch is not checked",
        _set("G3", "G8", "G12"),
        "a lock by name only",
        (
            (
                "prelude/hints",
                "return control.nonce == nonce and control.epoch == epoch",
                "return control.nonce ~= false",
            ),
        ),
    ),
    Bug(
        "leadership is taken from a living leader",
        _set("G12"),
        "SETNX without looking at the expiry",
        (("acquire", "not control.nonce or control.leader_until_ms <= now", "true"),),
    ),
    Bug(
        "leadership goes to any challenger",
        _set("G12"),
        "two schedulers that take it from each other in turn",
        (("acquire", "return rank > (", "return rank >= ("),),
        searches=(Search.STEPS,),
    ),
    Bug(
        "ack needs no token",
        _set("G8", "G9"),
        "lmstfy: delete is also the ack, unfenced",
        (("ack", "#token > 0 and t.token == token and t.state <= LEASED", "t.state <= LEASED"),),
    ),
    Bug(
        "only the first token of a batch is checked",
        _set("G8", "G9"),
        "a check of the batch in the place of one of each item",
        (
            (
                "ack",
                "#token > 0 and t.token == token and t.state <= LEASED",
                "(at > ARGS + 1 or #token > 0 and t.token == token) and t.state <= LEASED",
            ),
        ),
    ),
    _leaking("a valid token vouches for later acks", ANY, "ack", "t.token == token"),
    _leaking("a valid token vouches for later extends", ANY, "extend", "t.token == token"),
    _leaking("a dead letter spreads to later nacks", ANY, "nack", "ARGV[at + 3] == '1'"),
    _leaking("a successor spreads to later releases", ANY, "release", "t.verdict == FOLLOWED"),
    _leaking("a revocation spreads to later cancels", ANY, "remove", "ARGV[at + 1] == '1'"),
    Bug(
        "result of an item given to its neighbour",
        ANY,
        "results collected in the order in which they become known",
        (
            (
                "prelude/walks",
                "local status, a, b, c, d = answer(ARGV[at], at)\n",
                (
                    "local status, a, b, c, d = answer(ARGV[at], at)\n"
                    "    if count > 1 then results[2], status = status, results[2] end\n"
                ),
            ),
        ),
    ),
    Bug(
        "an item does not see what an earlier one of its batch changed",
        ANY,
        "all items are read and checked before the first is written",
        (
            (
                "prelude/records",
                "cached_states[id]\n",
                "redis.call('HGET', K.states, id)\n",
            ),
        ),
    ),
    Bug(
        "a change that follows another of the same script is lost",
        ANY,
        "a buffer that keeps the first write of a key",
        (
            (
                "prelude/changes",
                "    scores[key][member] = score\n",
                "    if scores[key][member] == nil then scores[key][member] = score end\n",
            ),
        ),
    ),
    Bug(
        "a migration renames the records of a task and not its place in an index",
        ANY,
        "hash fields and index entries renamed by separate walks",
        (("migrate", "  if name ~= member then\n", "  if false then\n"),),
    ),
    Bug(
        "a migration is done before it has looked at every index",
        ANY,
        "only the scheduled tasks are converted",
        (("migrate", "{ K.tasks, K.ready, K.leases, K.dead,", "{ K.tasks, K.dead,"),),
    ),
    Bug(
        "a task takes the retry policy of its topic for its own",
        ANY,
        "a number where there was a policy",
        (("prelude/records", "+ POLICY_BYTES) == policy then", "+ POLICY_BYTES) then"),),
    ),
    Bug(
        "late nack ends an attempt that has ended",
        _set("G8", "G10"),
        "the first distributed-delay-queue: a late nack brings a task back",
        (
            (
                "nack",
                "elseif t.state == LEASED and t.token == token then",
                "elseif #token > 0 and t.state <= LEASED and t.token == token then",
            ),
        ),
    ),
    Bug(
        "nack needs no token",
        _set("G8"),
        "asynq: a stale worker's retry evicts the present holder",
        (("nack", "t.state == LEASED and t.token == token", "t.state == LEASED"),),
    ),
    Bug(
        "extend needs no token",
        _set("G8", "G7"),
        "heartbeats by task id",
        (("extend", "t.state == LEASED and t.token == token", "t.state == LEASED"),),
    ),
    Bug(
        "release needs no token",
        _set("G8", "G7"),
        "requeue by task id",
        (("release", "t.state == LEASED and t.token == token", "t.state == LEASED"),),
    ),
    Bug(
        "cancel of a leased task reported as done",
        _set("G4"),
        "queues that delete the payload under the worker",
        (
            (
                "remove",
                "    mark(t)\n",
                "    do return 'CANCELLED', t.revision, t.incarnation end\n",
            ),
        ),
    ),
    Bug(
        "cancel looks first and removes afterwards",
        _set("G4", "G7", "G9"),
        "resque-scheduler: check, then delete (#46)",
        patch=_cancel_in_two_steps,
        searches=(Search.ONE_NODE,),
    ),
    Bug(
        "repeated cancel reaches the next incarnation",
        _set("G4", "G13"),
        "ids that are used again",
        (("remove", "if done then", "if false then"),),
    ),
    Bug(
        "cancel leaves the token alive",
        _set("G8", "G4", "G9"),
        "revocation that only changes the state",
        (
            (
                "remove",
                "t.token, t.settled_token, t.verdict = '', '', NONE",
                "t.settled_token, t.verdict = '', NONE",
            ),
        ),
    ),
    Bug(
        "promotion is not numbered",
        _set("G3"),
        "nothing to tell two promotions apart",
        (("promote", "t.promotion = t.promotion + 1", "t.promotion = t.promotion"),),
    ),
    Bug(
        "promotion forgets to leave the schedule",
        _set("G3", "G11"),
        "dramatiq: promotion in two steps duplicates (#431)",
        (
            (
                "prelude/changes",
                "write_values('ZREM', bulk_moves.from, ids)",
                "if bulk_moves.to ~= KEYS[3] then write_values('ZREM', bulk_moves.from, ids) end",
            ),
        ),
    ),
    Bug(
        "due times rounded down to the second",
        _set("G5"),
        "lmstfy, asynq (#1071): tasks up to a second early",
        (
            (
                "enqueue",
                "  if mode == 'debounce' or",
                "  due_ms = math.floor(due_ms / 1000) * 1000\n  if mode == 'debounce' or",
            ),
        ),
    ),
    Bug(
        "the caller's clock decides",
        _set("G5"),
        "queues whose clients compute the score",
        (("prelude/control", "local clock = now_ms()", "local clock = CALL.clock_ms"),),
    ),
    Bug(
        "time runs backwards",
        _set("G5", "G10"),
        "no high-water mark: a failover to a slower clock",
        (("prelude/control", "now = math.max(clock, control.mark_ms)", "now = clock"),),
    ),
    Bug(
        "a clock that is far off is trusted",
        _set("G5"),
        "one look at a clock an hour ahead",
        (
            (
                "prelude/control",
                "if math.abs(clock - CALL.clock_ms) > CALL.max_skew_ms then",
                "if false then",
            ),
        ),
    ),
    Bug(
        "reaper forgets the attempt",
        _set("G10"),
        "Celery: redelivered again and again (#2481)",
        (
            (
                "reap",
                "    end_attempt('expire'",
                "    t.attempt = math.max(0, t.attempt - 1)\n    end_attempt('expire'",
            ),
        ),
    ),
    Bug(
        "one attempt too many",
        _set("G10"),
        "off by one",
        (
            (
                "reap",
                "t.attempt >= policy_of(t).max_attempts",
                "t.attempt > policy_of(t).max_attempts",
            ),
        ),
    ),
    Bug(
        "unlimited attempts are taken for none",
        _set("G2", "G8", "G10"),
        "a signed number: -1 is less than any attempt",
        (
            (
                "nack",
                "or t.attempt >= max_attempts",
                "or t.attempt >= max_attempts or max_attempts == 4294967295",
            ),
        ),
        searches=(Search.STEPS,),
    ),
    Bug(
        "backoff does not grow",
        _set("G5", "G10"),
        "off by one in the exponent",
        (("prelude/transitions", "(policy.multiplier_milli / 1000) ^ (attempt - 1)", "1"),),
    ),
    Bug(
        "release burns an attempt",
        _set("G10"),
        "requeue that counts",
        (("release", "t.attempt = t.attempt - 1", "t.attempt = t.attempt"),),
    ),
    Bug(
        "snooze needs no token",
        _set("G8", "G7"),
        "postponing by task id",
        (("snooze", "t.state == LEASED and t.token == token", "t.state == LEASED"),),
    ),
    Bug(
        "snooze burns an attempt",
        _set("G10"),
        "a snooze that is a failure with a delay",
        (("snooze", "t.attempt = t.attempt - 1", "t.attempt = t.attempt"),),
    ),
    Bug(
        "snooze gives an attempt back twice",
        _set("G10"),
        "River raises max_attempts by one and lowers the attempt as well",
        (("snooze", "t.attempt = t.attempt - 1", "t.attempt = t.attempt - 2"),),
        searches=(Search.STEPS,),
    ),
    Bug(
        "repeated snooze puts off again",
        _set("G8", "G13", "G5"),
        "a lost reply doubles the delay",
        (
            (
                "snooze",
                "elseif t.state == LEASED and t.token == token then",
                (
                    "elseif (t.state == LEASED and t.token == token)\n"
                    "      or (t.state <= READY and t.settled_token == token "
                    "and t.verdict == SNOOZED) then"
                ),
            ),
        ),
    ),
    Bug(
        "snoozes are not counted",
        _set("G10"),
        "a task that is put off for ever",
        (("snooze", "t.snoozes = t.snoozes + 1", "t.snoozes = t.snoozes"),),
        searches=(Search.STEPS,),
    ),
    Bug(
        "repeated run_again makes a second run",
        _set("G13", "G8", "G3", "G9"),
        "an ack that enqueues, and a reply that is lost",
        (
            ("run_again", "  if done then", "  if false then"),
            (
                "run_again",
                "elseif t and #token > 0 and t.token == token and t.state <= LEASED then",
                (
                    "elseif t and #token > 0 and (t.token == token or done and t.state <= READY)\n"
                    "      and t.state <= LEASED then"
                ),
            ),
        ),
    ),
    Bug(
        "run_again forgets its token",
        _set("G13", "G8"),
        "a repeat that comes when the next run is leased gets the reply that the lease was lost",
        (
            (
                "run_again",
                "    remember('next',",
                "    local _ = ('next'):len() -- remember('next',",
            ),
        ),
        searches=(Search.STEPS,),
    ),
    Bug(
        "run_again needs no token",
        _set("G8", "G9", "G13"),
        "a schedule by task id",
        (
            (
                "run_again",
                "#token > 0 and t.token == token and t.state <= LEASED",
                "t.state <= LEASED",
            ),
        ),
    ),
    Bug(
        "counter not moved",
        _set("G11"),
        "statistics kept beside the transition",
        (
            (
                "prelude/changes",
                "count(bulk_moves.entered, #ids)",
                "if bulk_moves.entered ~= 'leased' then count(bulk_moves.entered, #ids) end",
            ),
        ),
    ),
    Bug(
        "a batch of tasks is counted once",
        _set("G11"),
        "a counter moved beside the list of what moves",
        (
            (
                "prelude/changes",
                "count(bulk_moves.entered, #ids)",
                "count(bulk_moves.entered, 1)",
            ),
        ),
    ),
    Bug(
        "an ack does not see an earlier one of its batch",
        _set("G11", "G13"),
        "records that are read once for a batch",
        (
            (
                "prelude/transitions",
                "  hashes[hash][id] = record\n",
                "  if moves.ends then return end\n  hashes[hash][id] = record\n",
            ),
        ),
    ),
    Bug(
        "bytes are not given back",
        _set("G2", "G11"),
        "a bound in bytes that a topic never gets below again",
        (
            (
                "prelude/transitions",
                "  if incarnation <= control.bytes_from then return 0 end\n",
                "  if true then return 0 end\n",
            ),
        ),
    ),
    Bug(
        "the end of an uncounted task frees bytes",
        _set("G11"),
        "tasks from before the bound make room for more than it allows",
        (("prelude/transitions", "if incarnation <= control.bytes_from then", "if false then"),),
    ),
    Bug(
        "payload outlives its task",
        _set("G2", "G11"),
        "orphans that fill the store",
        (("prelude/transitions", "set_field(K.payloads, t.id, false)", ""),),
    ),
    Bug(
        "repeated retrieve leases again",
        _set("G13", "G7"),
        "a lost reply costs an attempt",
        (("retrieve", "\nif record then", "\nif false then"),),
    ),
    Bug(
        "repeated replacement replaces again",
        _set("G13", "G2"),
        "a repeat that undoes what another client did",
        (("enqueue", "  if done then", "  if false then"),),
    ),
    Bug(
        "debounce beyond its limit",
        _set("G6"),
        "each event pushes the task back, and it never runs",
        (("enqueue", "math.max(now, math.min(due_ms, since_ms + limit_ms))", "due_ms"),),
        searches=(Search.STEPS,),
    ),
    Bug(
        "each debounce counts its limit from itself",
        _set("G6"),
        "the same, a little slower",
        (("enqueue", "return math.min(enqueued_ms, now)", "return now"),),
        searches=(Search.STEPS,),
    ),
    Bug(
        "debounce takes a task from its worker",
        _set("G2", "G7", "G8", "G13"),
        "the id runs twice at once",
        (
            (
                "enqueue",
                "      or mode == 'debounce' and t.state == LEASED then",
                "      or mode == 'debounce' and false then",
            ),
            (
                "enqueue",
                "  if t and t.state == LEASED then",
                "  if t and t.state == LEASED and mode ~= 'debounce' then",
            ),
            (
                "prelude/transitions",
                "  elseif t.state <= READY then",
                "  elseif t.state <= LEASED then",
            ),
        ),
        searches=(Search.STEPS,),
    ),
    _in_script(
        "ack forgets the successor",
        _set("G2"),
        "the newest change is never processed",
        "ack",
        "if is_followed then",
        "if false then",
    ),
    _in_script(
        "an expired lease forgets the successor",
        _set("G2"),
        "the newest change is lost when a worker dies",
        "reap",
        "if is_followed then schedule_successor(id) end",
        "",
    ),
    _in_script(
        "a late ack moves in bulk",
        _set("G2", "G11"),
        "a shortcut that assumes one state for the whole batch",
        "ack",
        "    transition('ack', t,",
        "    t.state = LEASED\n    transition('ack', t,",
    ),
    _in_script(
        "cancel leaves the successor",
        _set("G4"),
        "a cancelled reminder comes back after the running attempt",
        "remove",
        "if is_followed then unfollow(t) end",
        "if is_followed and revoke then unfollow(t) end",
    ),
    _in_script(
        "a successor is due when the lease ends",
        _set("G5"),
        "a timer that was moved during its attempt fires at once",
        "prelude/successors",
        "math.max(successor.due_ms, now)",
        "now",
    ),
    _in_script(
        "a successor hides the result of a settlement",
        _set("G8", "G13"),
        "a retried ack is told that its lease was lost",
        "prelude/successors",
        "if done then",
        "if false then",
    ),
    _in_script(
        "a successor is not indexed by its key",
        _set("G4"),
        "a cancel by key misses the successor",
        "prelude/successors",
        "if key then",
        "if false then",
    ),
    _in_script(
        "kept requests expire with their deadline",
        _set("G13"),
        "an outbox replays an old change over a newer change",
        "prelude/records",
        "request_id:sub(1, 5) == 'keep:'",
        "false",
    ),
    Bug(
        "repeated reschedule moves again",
        _set("G13", "G5", "G3"),
        "the same",
        (("reschedule", "\nif done then", "\nif false then"),),
    ),
    Bug(
        "repeated redrive revives what died since",
        _set("G13", "G10", "G2"),
        "redrive all without a cut",
        (
            (
                "prelude/dead",
                "elseif t.state ~= DEAD or t.revision > walk.cut then",
                "elseif t.state ~= DEAD then",
            ),
            ("prelude/dead", "if t and t.revision > walk.cut then", "if false then"),
        ),
    ),
    Bug(
        "a request that comes too late still acts",
        _set("G2", "G13"),
        "a request stuck in a socket acts on a later life",
        (
            (
                "prelude/control",
                "if CALL.not_after_ms > 0 and now > CALL.not_after_ms then",
                "if false then",
            ),
        ),
    ),
    Bug(
        "purge takes what came after it began",
        _set("G2", "G3", "G13"),
        "purge by deleting keys",
        (
            (
                "prelude/records",
                "return incarnation <= control.purge_cut",
                "return control.purge_cut > 0",
            ),
        ),
    ),
    Bug(
        "a task hops past the purge",
        _set("G2", "G13", "G3", "G7"),
        "purge that walks the indexes while tasks move",
        (
            (
                "prelude/records",
                "return incarnation <= control.purge_cut",
                "return false",
            ),
        ),
    ),
    Bug(
        "finished ids are forgotten at once",
        _set("G13", "G2"),
        "no tombstones: a late repeat enqueues again",
        (
            (
                "collect",
                "local old = string.format('%.0f', now - control.retention_ms)",
                "local old = string.format('%.0f', now)",
            ),
        ),
    ),
    Bug(
        "the same content is a conflict of its own",
        _set("G2", "G13"),
        "dedup by id alone",
        (
            (
                "enqueue",
                "ARGV[at + 2] == digest or",
                "true or",
            ),
        ),
    ),
    *WAITING_BUGS,
    _in_script(
        "an overdue task is leased",
        _set("G15"),
        "only a sweep looks at deadlines",
        "retrieve",
        "if t and is_overdue(t) then",
        "if false then",
    ),
    _in_script(
        "the deadline counts from the enqueue",
        _set("G15"),
        "Pulsar: delayed messages expire before they are due (#21898)",
        "enqueue",
        "deadline_of(extra.options, asked_ms, due_ms)",
        "deadline_of(extra.options, now, now)",
    ),
    _in_script(
        "a nack can only lower the limit of attempts",
        _set("G8", "G10"),
        "the stored limit is checked a second time",
        "prelude/transitions",
        "  if dead then",
        "  if dead or t.attempt >= policy_of(t).max_attempts then",
    ),
    _in_script(
        "a failed attempt keeps the snooze reason",
        _set("G10"),
        "a later worker takes an old wait for the current one, and gives up",
        "prelude/transitions",
        "  t.snooze_reason = ''\n",
        "",
    ),
    _in_script(
        "a retry loses the deadline",
        _set("G15"),
        "Celery: a retry has no expiry (#3297)",
        "nack",
        "    t.last_error = ARGV[at + 4]\n",
        "    t.last_error, t.deadline_ms = ARGV[at + 4], 0\n",
    ),
    _in_script(
        "a redrive keeps the old deadline",
        _set("G15"),
        "asyncjobs: a retried task expires at once (#66)",
        "redrive",
        "  t.deadline_ms = deadline_of(t.options, now, now)\n",
        "",
    ),
    _in_script(
        "a task expires a millisecond early",
        _set("G15", "G14"),
        "off by one",
        "prelude/options",
        "t.deadline_ms <= now",
        "t.deadline_ms <= now + 1",
    ),
    _in_script(
        "a key matches longer keys",
        _set("G4"),
        "a range that ends with the last key of that prefix",
        "prelude/options",
        "'(' .. key .. '\\1'",
        "'(' .. key .. '\\255'",
    ),
    _in_script(
        "a task that runs again escapes a cancel by key",
        _set("G4"),
        "a cut by incarnation",
        "cancel_by_key",
        "t.origin <= cut",
        "t.incarnation <= cut",
    ),
    _in_script(
        "a cancel by key takes later enqueues",
        _set("G4", "G13"),
        "a walk without a cut",
        "cancel_by_key",
        " and t.origin <= cut",
        "",
    ),
    _in_script(
        "a finished task stays in the index by key",
        _set("G4"),
        "asynq: one of index and record is trimmed (#730)",
        "prelude/options",
        "HELD[state] and 0)",
        "0)",
    ),
    _in_script(
        "dead tasks are purged before their retention is over",
        _set("G2", "G13"),
        "Bull: the age counts from the enqueue (#2309)",
        "collect",
        "now - control.dead_retention_ms",
        "now",
    ),
    _in_script(
        "a withdrawn retry takes the first offer with it",
        _set("G10", "G13"),
        "a lease that a worker has received is refunded",
        "withdraw",
        "if is_repeat then repeats = math.max(0, repeats - 1) else first = 0 end",
        "first, repeats = 0, 0",
    ),
    _in_script(
        "a lease that is withdrawn after its expiry is not refunded",
        _set("G10"),
        "an outage costs the attempt of a task that no worker has seen",
        "withdraw",
        "  if first + repeats == 0 then refund_if_reaped(token) end\n",
        "",
    ),
    _in_script(
        "a capped pace is not stored",
        _set("G14"),
        "a rate-limited topic stalls after the store's clock was ahead",
        "prelude/limits",
        "(count > 0 or stored_us > taken_until_us)",
        "count > 0",
    ),
    Bug(
        "a walk cuts a shard when it gets there",
        _set("G13"),
        "a deletion of all dead tasks takes tasks that died after its first reply",
        patch=walks.without_cuts,
        searches=(Search.SHARDS,),
    ),
    Bug(
        "a walk ignores its deadline",
        _set("G6"),
        "a limit on steps alone, on a distant store",
        patch=walks.without_deadline,
        searches=(Search.SHARDS,),
    ),
    Bug(
        "a walk works on all shards at once",
        _set("G6"),
        "a large cancel by key stalls other topics",
        patch=walks.all_at_once,
        searches=(Search.SHARDS,),
    ),
    Bug(
        "a walk is forgotten after its call",
        _set("G13"),
        "a retry after an unknown outcome takes later tasks",
        (("prelude/walks", "value, now + control.retention_ms)", "value)"),),
        searches=(Search.SHARDS,),
    ),
    Bug(
        "expiry erases the last failure",
        _set("G15"),
        "a task that failed looks like a task that never ran",
        (("prelude/transitions", "prefix .. t.last_error", "'expired'"),),
        searches=(Search.SHARDS,),
    ),
    Bug(
        "a worker's life is read from an error text",
        _set("G6"),
        "a frozen worker gets tasks again once its task has missed its deadline",
        patch=walks.life_from_text,
        searches=(Search.SHARDS,),
    ),
    Bug(
        "lateness rests on hints",
        _set("G6"),
        "BullMQ: workers stop silently after a failover (#3088); dramatiq stalls (#527)",
        patch=_due_hints_ignored,
        searches=(Search.ONE_NODE,),
    ),
    Bug(
        "a wake-up is dropped",
        _set("G14"),
        "a Retrieve that was woken for a task found it taken, and slept through the next one",
        patch=_wake_ups_dropped,
        searches=(Search.DIRECTED,),
        directed=_first_late_delivery,
    ),
    Bug(
        "a bound on leases is ignored",
        ANY,
        "limits that each worker keeps for itself",
        (
            (
                "retrieve",
                "if control.limits ~= '' then room, take_room = lease_room() end",
                "",
            ),
        ),
        searches=(Search.STEPS,),
    ),
    Bug(
        "a lease that ended makes no room known",
        _set("G14"),
        "a worker waits beside a ready task until the next safety scan",
        (("prelude/control", "  announce_room()\n", ""),),
        searches=(Search.DIRECTED,),
        directed=partial(_first_late_delivery, limits=(1, 0)),
    ),
    *CALL_BUGS,
    Bug(
        "the first due time is not reported",
        _set("G13"),
        "a retry takes its own due time for that of its occurrence",
        patch=_without_first_due_time,
        searches=(Search.STEPS,),
    ),
    *KEY_LIMIT_BUGS,
    Bug(
        "a key's filled slot wakes no worker",
        _set("G14"),
        "a worker waits beside a deliverable task until the next safety scan",
        (("prelude/key_slots", "hint('ready', filled)", ""),),
        searches=(Search.DIRECTED,),
        directed=partial(_first_late_delivery, key_limit=1),
    ),
    *RESULT_BUGS,
    Bug(
        "WAIT left out",
        _set("G2", "G3", "G4", "G9", "G13", "G7"),
        "every Redis queue that we know",
        durability="fast",
        searches=(Search.FAILOVERS,),
    ),
    Bug(
        "WAIT with too few replicas",
        _set("G2", "G3", "G4", "G9", "G13", "G7"),
        "a majority under WAIT alone",
        patch=_one_replica_is_enough,
        searches=(Search.FAILOVERS,),
    ),
    Bug(
        "dedup path does not write",
        _set("G2", "G3", "G4", "G9", "G13", "G7"),
        "WAIT after a script that wrote nothing answers at once",
        (
            (
                "prelude/control",
                "  redis.call('HSET', K.control, unpack(fields))\n  local reply",
                (
                    "  if next(counts) or control.lineage == CALL.lineage then\n"
                    "    redis.call('HSET', K.control, unpack(fields))\n"
                    "  else process_count = process_count - 1 end\n  local reply"
                ),
            ),
        ),
        searches=(Search.FAILOVERS,),
    ),
    Bug(
        "a majority confirms without terms",
        _set("G2"),
        "a master that was paused acknowledges with the replica that is not yet re-pointed",
        patch=_one_replica_is_enough,
        searches=(Search.DIRECTED,),
        directed=partial(lost_enqueue, enqueued_beside_a_promotion),
    ),
    Bug(
        "reads do not wait",
        _set("G2"),
        "a deposed master still knows the task that was cancelled elsewhere",
        patch=_without_barrier("get", "list"),
        searches=(Search.DIRECTED,),
        directed=partial(false_denial, read),
    ),
    Bug(
        "refusals do not wait",
        _set("G4"),
        "a deposed master does not have the task",
        patch=_refusals_do_not_wait,
        searches=(Search.DIRECTED,),
        directed=partial(false_denial, cancel),
    ),
    Bug(
        "no rollback counter",
        _set("G2"),
        "a store that comes back empty, or without its tail, is served as if it were new",
        patch=_no_ledger,
        searches=(Search.LOST_TAIL,),
    ),
)
