"""The model, or specification, of one shard, as a pure function.

    step(shard, request, now_ms) -> (shard, response)

The file is written to be read from top to bottom. A shard is a value; no function here uses a
clock, a network or a source of randomness. Tokens, nonces, jitter and time are parts of the
request, so that two executions of the same requests are equal in every field. The Lua scripts in
ddq/store/lua implement the same on real keys, and tests/stateful compares both after every step.

The states of a task:

    SCHEDULED --due, by the leader--> READY --retrieve--> LEASED --ack--> SUCCEEDED
        ^                                                   |
        +---- nack or expired lease, after a backoff -------+--no attempts left--> DEAD

CANCELLED is reached from SCHEDULED and READY, and from LEASED when the caller revokes the lease.
Any other cancel *marks* a LEASED task: unless an ack ends that lease, the task becomes CANCELLED.
A lease that no server has sent is refunded: the task is SCHEDULED again without using an attempt.
A SCHEDULED or READY task becomes DEAD at its deadline, if it has one.
A task is *held* while it is SCHEDULED, READY, LEASED or DEAD, and any held task can be PURGED.
A finished task leaves a *tombstone*, which answers retries until its retention is over.
The tombstone of a SUCCEEDED task can hold the result of its ack (results.py).
A LEASED task can have one successor: an enqueue of its id that takes effect when the lease ends.
A READY task with a key limit is delivered only once it has a slot of its key (key_limits.py).

An *index* is the sorted set of one state. docs/ARCHITECTURE.md#glossary defines the other terms.
Labels such as G11 name the guarantees in docs/GUARANTEES.md.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from models.calls import function_of, is_occurrence, series_rule
from models.key_limits import WAITING_MS, fill_slots, inherits_turn, is_waiting
from models.operations import (
    HELD,
    Ack,
    Acquire,
    Cancel,
    CancelByKey,
    Collect,
    Configure,
    DeleteDead,
    Enqueue,
    ExpireTasks,
    Extend,
    Get,
    List,
    Nack,
    Policy,
    Promote,
    Purge,
    PurgeDead,
    Reap,
    Redrive,
    Release,
    Request,
    Reschedule,
    Resign,
    Response,
    Retrieve,
    RunAgain,
    Snooze,
    State,
    Survey,
    When,
    Withdraw,
)  # fmt: skip
from models.results import charge, rescale

MAX_SKEW_MS = 1_000
"""The difference between two clocks above which a call is refused."""

BURST_US = 100_000
"""Under a rate limit, the allowance for this much time may be leased at once."""
UNLIMITED = 1 << 60
OFFERS_KEPT_MS = 86_400_000
SKIPPED_MAX_COUNT = 100
"""The maximum number of expired tasks that a Retrieve skips to fill its reply."""
BACKLOG_MS, SHORT_LEASE_MS, NEAR_DEADLINE_MS = 20, 5_000, 60_000
"""The bounds within which a task can afford to wait for a slot; see ``may_wait``."""
EXPIRED_AFTER_FAILURE = "expired; last failure: "
KEEP_PREFIX = "keep:"
"""The records of a request whose id begins with this prefix last as long as a tombstone."""

Result = tuple[Any, ...]

_NOTHING: Mapping[Any, Any] = MappingProxyType({})


class Successor(NamedTuple):
    """An enqueue that waits for the end of a lease. No counter includes it until then."""

    op: Enqueue
    revision: int  # the leased task's revision when the successor was stored
    since_ms: int  # when this lease got its first successor; the debounce limit counts from here
    due_ms: int
    deadline_ms: int


class Task(NamedTuple):
    """The current incarnation of a task id.

    ``at_ms`` is the task's score in the sorted set of its state: the due time while it waits, the
    lease expiry while it is leased, and otherwise the time at which it finished or died. A task
    that a replacement creates overdue has the time of that enqueue until it is promoted.
    key_limits.py defines the score of a READY task with a key limit. A finished occurrence has at
    least its first due time, so that its tombstone outlasts the enqueues that would bring it back.
    """

    id: str
    content: bytes
    policy: Policy
    state: State
    incarnation: int
    revision: int
    due_ms: int
    at_ms: int
    created_ms: int
    promotion: int = 0
    attempt: int = 0
    run: int = 1
    token: bytes = b""  # the latest lease's token; empty once it is settled or superseded
    settled: tuple[bytes, str] = (b"", "")  # the token that was settled last, and its verdict
    cancelled_by: str = ""  # the id of the request that cancelled the task
    last_error: str = ""
    snoozes: int = 0  # the number of snoozes since the enqueue or the last redrive
    snooze_reason: str = ""  # kept until an attempt fails, or the task is redriven or finishes
    expire_after_ms: int = 0
    deadline_ms: int = 0  # 0 means no deadline
    key: str = ""
    # For a task with a key, the sequence number of the producer's enqueue. RunAgain keeps it, so
    # that the next run cannot escape a cancel by key.
    origin: int = 0
    successor: Successor | None = None  # only while LEASED
    key_limit: int = 0
    keeps_turn: bool = False  # see key_limits.inherits_turn
    result_status: str = "NONE"  # or, once SUCCEEDED, "KEPT" or "DROPPED"
    result: bytes | None = None  # only if KEPT
    cancel_requested: bool = False  # the mark; only while LEASED
    first_due_ms: int = 0  # the due time at the task's creation; only while held


class Shard(NamedTuple):
    """The state of a shard.

    As in the store, ``counts`` are kept beside the tasks instead of being computed from them.
    ``conserved`` checks that the two agree.
    """

    tasks: Mapping[str, Task] = _NOTHING
    counts: Mapping[str, int] = _NOTHING
    records: Mapping[tuple[str, str, str], tuple[Any, int]] = _NOTHING
    settings: Configure = Configure()
    sequence: int = 0  # grows with each call and change; the source of revisions and incarnations
    mark_ms: int = 0  # the latest time that a call has seen, so that time never goes back
    purge_watermark: int = 0  # the sequence number at which the latest purge began
    nonce: bytes = b""  # the leading scheduler's random id; empty if there is no leader
    epoch: int = 0
    leader_until_ms: int = 0
    leader_rank: int = 0
    bytes_from: int = 0  # only tasks created after this sequence number count towards max_bytes
    taken_until_us: int = 0  # the time up to which leases have used up the rate limit
    events: Mapping[str, int] = _NOTHING  # counters that are not part of G11
    purge_unreported: int = 0  # tasks that were removed for a purge since its last step
    results_until_us: int = 0  # the time up to which results have used up their budget


class Context(NamedTuple):
    """The time and the request of an operation."""

    now_ms: int
    request_id: str
    not_after_ms: int


# Shared by all transitions -----------------------------------------------------------------


def effective(shard: Shard, task: Task | None) -> Task | None:
    """Return the task as clients see it.

    A purge takes effect at once, but removes its tasks in steps. A held task whose incarnation is
    at or below the purge watermark is therefore PURGED, even while it is still in its old index.
    """
    if task is not None and task.state in HELD and task.incarnation <= shard.purge_watermark:
        return task._replace(
            state=State.PURGED, deadline_ms=0, successor=None, cancel_requested=False,
            first_due_ms=0,
        )  # fmt: skip
    return task


def count(shard: Shard, **changes: int) -> Shard:
    """Adds to counters."""
    counts = dict(shard.counts)
    for name, by in changes.items():
        counts[name] = counts.get(name, 0) + by
    return shard._replace(counts=counts)


def count_event(shard: Shard, name: str) -> Shard:
    """Adds one to the counter of an event."""
    return shard._replace(events={**shard.events, name: shard.events.get(name, 0) + 1})


def move(shard: Shard, task: Task, to: State, at_ms: int, **changes: Any) -> tuple[Shard, Task]:
    """Move a task to a state, give it a new revision, and update the counters."""
    before = shard.tasks[task.id].state
    shard = shard._replace(sequence=shard.sequence + 1)
    task = task._replace(state=to, at_ms=at_ms, revision=shard.sequence, **changes)
    if task.keeps_turn:
        task = task._replace(keeps_turn=False, at_ms=task.due_ms if to == State.READY else at_ms)
    if before in HELD:
        shard = count(shard, **{before.name.lower(): -1})
    shard = count(shard, **{to.name.lower(): 1})
    if to not in HELD:
        if is_occurrence(task.content):
            task = task._replace(at_ms=max(at_ms, task.first_due_ms))
        task = task._replace(
            last_error="", expire_after_ms=0, deadline_ms=0, key="", origin=0, key_limit=0,
            cancel_requested=False, first_due_ms=0, snooze_reason="",
        )  # fmt: skip
    return shard._replace(tasks={**shard.tasks, task.id: task}), task


def index(shard: Shard, state: State) -> list[Task]:
    """Return the sorted set of a state, ordered by time and id. Finished tasks share one set."""
    ended = state not in HELD
    members = [
        task
        for task in shard.tasks.values()
        if (task.state not in HELD if ended else task.state == state)
    ]
    return sorted(members, key=lambda task: (task.at_ms, task.id.encode()))


def deliverable(shard: Shard) -> list[Task]:
    """Return the index of READY without the tasks that wait for a slot of their key."""
    return [task for task in index(shard, State.READY) if not is_waiting(task)]


def of_key(shard: Shard, key: str, after: str) -> list[Task]:
    """Return the tasks that have the key or a successor with it, in id order after ``after``."""
    tasks = sorted(shard.tasks.values(), key=lambda task: task.id.encode())
    tasks = [task for task in tasks if task.id.encode() > after.encode()]
    return [t for t in tasks if t.key == key or (t.successor and t.successor.op.key == key)]


def behind(members: list[Task], after: tuple[int, str] | None) -> list[Task]:
    """Return the entries of an index that follow the cursor ``after``.

    If the cursor's own entry has left the index, continue from the cursor's time.
    """
    if after is None:
        return members
    for position, task in enumerate(members):
        if (task.at_ms, task.id) == after:
            return members[position + 1 :]
    return [task for task in members if task.at_ms >= after[0]]


def recall(shard: Shard, kind: str, context: Context, task_id: str = "") -> Any:
    """Return the stored result of an earlier attempt of this request, or None."""
    record = shard.records.get((kind, context.request_id, task_id))
    return record[0] if record is not None and context.request_id else None


def remember(
    shard: Shard, kind: str, context: Context, value: Any, task_id: str = "", until_ms: int = 0,
    request_id: str | None = None,
) -> Shard:  # fmt: skip
    """Stores the result of a request for as long as it may be repeated."""
    name = context.request_id if request_id is None else request_id
    if not name:
        return shard
    if name.startswith(KEEP_PREFIX):
        until_ms = max(until_ms, context.now_ms + shard.settings.retention_ms)
    keep_ms = max((context.not_after_ms or context.now_ms) + 2 * MAX_SKEW_MS, until_ms)
    return shard._replace(records={**shard.records, (kind, name, task_id): (value, keep_ms)})


def remember_progress(
    shard: Shard, kind: str, context: Context, value: Any, name: str = ""
) -> Shard:
    """Stores the progress of a request of many steps for as long as a tombstone."""
    return remember(shard, kind, context, value, name, context.now_ms + shard.settings.retention_ms)


def refuse(
    shard: Shard, kind: str, context: Context, task_id: str, result: Result
) -> tuple[Shard, Result]:
    """Reject a request and store the rejection, so that a delayed attempt is rejected too."""
    return remember(shard, f"refused {kind}", context, result, task_id), result


def wrong_function(task: Task | None, expected: tuple[str, ...]) -> str:
    """Return the status that refuses to touch a call of an unexpected function, or else ""."""
    if not expected or task is None or task.state not in HELD:
        return ""
    for content in (task.content, task.successor.op.content if task.successor else b""):
        if (name := function_of(content)) not in {None, *expected}:
            return f"WRONG_FUNCTION {name}"
    return ""


def due_ms(when: When, now_ms: int) -> int:
    """Return the requested due time, or now if that time is in the past."""
    return max(when.value_ms, now_ms) if when.absolute else now_ms + when.value_ms


def deadline_ms(expire_after_ms: int, when: When, due: int) -> int:
    """Return a task's deadline, or 0 if the task does not expire.

    If the requested due time is in the past, the deadline counts from that time and not from now.
    """
    start_ms = min(when.value_ms, due) if when.absolute else due
    return start_ms + expire_after_ms if expire_after_ms else 0


def is_overdue(task: Task, now_ms: int) -> bool:
    """Whether a task's deadline has come (G15)."""
    return 0 < task.deadline_ms <= now_ms


def expire_task(shard: Shard, task: Task, now_ms: int) -> Shard:
    """Dead-letter a task that missed its deadline, and keep its last failure in the error."""
    error = task.last_error or "expired"
    if error != "expired" and not error.startswith(EXPIRED_AFTER_FAILURE):
        error = EXPIRED_AFTER_FAILURE + error
    shard, _ = move(shard, task, State.DEAD, now_ms, token=b"", last_error=error)
    return count_event(shard, "expired_tasks")


def backoff_ms(policy: Policy, attempt: int, random: float) -> int:
    """Return the capped exponential backoff. Jitter only ever lengthens it (G10)."""
    if policy.initial_backoff_ms == 0:
        return 0
    try:
        base = policy.initial_backoff_ms * (policy.multiplier_milli / 1000) ** (attempt - 1)
    except OverflowError:
        base = math.inf
    base = min(base, policy.max_backoff_ms)
    return math.ceil(base + base * policy.jitter_milli / 1000 * random)


def end_attempt(
    shard: Shard, task: Task, now_ms: int, *, delay_ms: int | None, dead: bool, random: float
) -> tuple[Shard, Task]:
    """Ends an attempt without success: SCHEDULED again, or with ``dead``, DEAD."""
    shard, task = count_event(shard, "failed_attempts"), task._replace(snooze_reason="")
    if task.cancel_requested:
        return end_as_cancelled(shard, task, now_ms)
    if dead:
        return move(count_event(shard, "dead_lettered"), task, State.DEAD, now_ms, token=b"")
    if delay_ms is None:
        delay_ms = backoff_ms(task.policy, task.attempt, random)
    return move(shard, task, State.SCHEDULED, now_ms + delay_ms, due_ms=now_ms + delay_ms)


def end_as_cancelled(shard: Shard, task: Task, now_ms: int, **changes: Any) -> tuple[Shard, Task]:
    """Ends the lease of a marked task in any way but an ack (G4). DEAD could be redriven."""
    return move(shard, task, State.CANCELLED, now_ms, token=b"", **changes)


def end_as_purged(shard: Shard, task: Task, now_ms: int) -> Shard:
    """Ends a held task as PURGED, and drops its successor."""
    if task.incarnation <= shard.purge_watermark:
        shard = shard._replace(purge_unreported=shard.purge_unreported + 1)
    return move(shard, task, State.PURGED, now_ms, token=b"", successor=None)[0]


def skip_purged(shard: Shard, task: Task, now_ms: int) -> tuple[Shard, Task | None]:
    """Remove a task that a running purge covers and return None, or else return the task.

    Operations call this before they move an entry of an index, so that no task escapes a purge.
    """
    seen = effective(shard, task)
    if seen is not None and seen.state != task.state:
        return end_as_purged(shard, task, now_ms), None
    return shard, task


# Producers ---------------------------------------------------------------------------------


def enqueue(shard: Shard, op: Enqueue, context: Context) -> tuple[Shard, Result]:
    """Create a task. If the id is taken, ``on_conflict`` decides.

    By default, an enqueue with the same content is a retry, and returns the existing task. If that
    task has not succeeded and will not run, the enqueue is rejected as STOPPED.

    Saving a series again neither drops nor repeats an occurrence. An equal series is kept, and a
    replacement with the same function and rule takes over the occurrence that was next.
    """
    replacing = op.on_conflict not in {"fail", "existing"}
    task = effective(shard, shard.tasks.get(op.id))
    if replacing and (done := recall(shard, "replace", context, op.id)):
        return shard, recall(shard, "kept", context, op.id) or done
    if task is not None and not replacing:
        return shard, (_status_of_taken_id(task, op), *_identity(task))
    if op.expected_functions and (said := recall(shard, "refused replace", context, op.id)):
        return shard, (said[0], 0, 0, 0, 0)
    if status := wrong_function(task, op.expected_functions):
        return refuse(shard, "replace", context, op.id, (status, 0, 0))[0], (status, 0, 0, 0, 0)
    if task is not None:
        if status := _status_against_replacing(task, op):
            return shard, (status, *_identity(task))
        if _rule_in_force(task) and op.content == task.content:
            return _keep(shard, task, context)
        if task.state == State.LEASED:
            return _follow(shard, task, op, context)
    return _admit(shard, task, op, context)


def _admit(shard: Shard, task: Task | None, op: Enqueue, context: Context) -> tuple[Shard, Result]:
    """Create the task of an enqueue, in place of ``task``, if the topic has room."""
    replacing = op.on_conflict not in {"fail", "existing"}
    bound = shard.settings.max_tasks
    held = sum(shard.counts.get(state.name.lower(), 0) for state in HELD)
    takes_room = task is None or shard.tasks[op.id].state not in HELD
    others = [each for each in shard.tasks.values() if each.id != op.id]
    if (bound and held >= bound and takes_room) or _exceeds_max_bytes(shard, op, others):
        return shard, ("FULL", 0, 0, 0, 0)
    if task is None and replacing and op.expected_revision is not None:
        return shard, ("REVISION", 0, 0, 0, 0)
    due, since_ms = due_ms(op.when, context.now_ms), context.now_ms
    if op.on_conflict in {"debounce", "debounce_or_follow"}:
        since_ms = _debounced_since(task, context.now_ms)
        due = _debounced_due_ms(op, since_ms, context.now_ms)
    if task is not None:
        shard = _make_room(shard, shard.tasks[op.id], context)
    shard, new = _create(shard, op, due, since_ms)
    due = _kept_due_ms(task, new, op.limit_ms, context.now_ms)
    if task is not None and (rule := _rule_in_force(task)) and rule == series_rule(op.content):
        # A worker derives the occurrence from these two times, which no retry or reschedule moves.
        due, since_ms = task.first_due_ms, task.created_ms
    new = new._replace(
        due_ms=due, first_due_ms=due, at_ms=max(due, context.now_ms), created_ms=since_ms
    )
    new = new._replace(keeps_turn=inherits_turn(task, new, context.now_ms))
    shard = shard._replace(tasks={**shard.tasks, new.id: new})
    result = ("CREATED", *_identity(new))
    if replacing:
        shard = remember(shard, "replace", context, result, op.id)
    return shard, result


def _status_of_taken_id(task: Task, op: Enqueue) -> str:
    """Return the status of an enqueue that finds a task under its id, and does not replace it."""
    if op.on_conflict == "existing":
        return "EXISTS"
    if op.content != task.content:
        return "CONFLICT"
    return "STOPPED" if task.state > State.SUCCEEDED or task.cancel_requested else "EXISTS"


def _status_against_replacing(task: Task, op: Enqueue) -> str:
    """Return the status that says why an enqueue may not replace a task, or "" if it may."""
    if op.expected_revision not in (None, task.revision):
        return "REVISION"
    finished = task.state >= State.SUCCEEDED
    wanted = {
        "replace_finished": finished,
        "replace_scheduled": task.state == State.SCHEDULED,
        "debounce": task.state != State.LEASED,
        "debounce_or_follow": True,
    }
    if wanted[op.on_conflict]:
        return ""
    return "FINISHED" if finished else task.state.name


def _rule_in_force(task: Task) -> bytes | None:
    """Return the function and rule of a series that will go on, or None for any other task."""
    goes_on = task.state <= State.LEASED and not task.cancel_requested
    return series_rule(task.content) if goes_on else None


def _keep(shard: Shard, task: Task, context: Context) -> tuple[Shard, Result]:
    """Keep a series that is saved again. The newest call wins, so its successor is removed.

    The record "replace" stops a retry, also in a release that knows no series. The record "kept"
    corrects the reply.
    """
    if task.successor:
        shard, task = _unfollow(shard, task)
    is_new = task.revision == task.incarnation
    status = ("CREATED", State.SCHEDULED) if is_new else ("FOLLOWS", State.LEASED)
    shard = remember(shard, "replace", context, (*status, *_identity(task)[1:]), task.id)
    result = ("EXISTS", *_identity(task))
    return remember(shard, "kept", context, result, task.id), result


def _follow(shard: Shard, task: Task, op: Enqueue, context: Context) -> tuple[Shard, Result]:
    """Stores an enqueue as the one successor of a leased task; the lease stays as it is."""
    staying = {**shard.tasks, task.id: task._replace(successor=None)}
    if _exceeds_max_bytes(shard, op, staying.values()):
        return shard, ("FULL", 0, 0, 0, 0)
    since_ms = task.successor.since_ms if task.successor else context.now_ms
    due = _debounced_due_ms(op, since_ms, context.now_ms)
    deadline = deadline_ms(op.expire_after_ms, op.when, due)
    successor = Successor(op, shard.sequence + 1, since_ms, due, deadline)
    shard, task = move(shard, task, State.LEASED, task.at_ms, successor=successor)
    result = ("FOLLOWS", task.state, task.revision, task.incarnation, due)
    return remember(shard, "replace", context, result, op.id), result


def _unfollow(shard: Shard, task: Task) -> tuple[Shard, Task]:
    """Removes the successor of a leased task."""
    return move(shard, task, State.LEASED, task.at_ms, successor=None)


def _mark(shard: Shard, task: Task) -> tuple[Shard, Task]:
    """Makes the attempt of a leased task its last."""
    if task.cancel_requested:
        return shard, task
    return move(shard, task, State.LEASED, task.at_ms, cancel_requested=True)


def schedule_successor(shard: Shard, successor: Successor | None, context: Context) -> Shard:
    """Replace a task whose lease has just ended with its successor, if there is a successor.

    The topic's limits are not checked, because the successor's enqueue was already confirmed.
    """
    if successor is None:
        return shard
    shard = _make_room(shard, shard.tasks[successor.op.id], context)
    due = max(successor.due_ms, context.now_ms)
    shard, new = _create(shard, successor.op, due, successor.since_ms, successor.revision)
    new = new._replace(deadline_ms=successor.deadline_ms)
    return shard._replace(tasks={**shard.tasks, new.id: new})


def _exceeds_max_bytes(shard: Shard, op: Enqueue, staying: Iterable[Task]) -> bool:
    """Whether max_bytes has no room for an enqueue beside these tasks and their successors."""
    size_bytes = len(op.content)
    for task in staying:
        if task.state in HELD and task.incarnation > shard.bytes_from:
            size_bytes += len(task.content)
        if task.successor and task.successor.revision > shard.bytes_from:
            size_bytes += len(task.successor.op.content)
    return 0 < shard.settings.max_bytes < size_bytes


def _create(
    shard: Shard, op: Enqueue, due: int, since_ms: int, origin: int = 0
) -> tuple[Shard, Task]:
    """Creates a new incarnation of an id that no held task has."""
    shard = count(shard._replace(sequence=shard.sequence + 1), enqueued=1, scheduled=1)
    new = Task(
        op.id, op.content, op.policy, State.SCHEDULED, shard.sequence, shard.sequence, due, due,
        created_ms=since_ms, first_due_ms=due, expire_after_ms=op.expire_after_ms,
        deadline_ms=deadline_ms(op.expire_after_ms, op.when, due),
        key=op.key, origin=(origin or shard.sequence) if op.key else 0, key_limit=op.key_limit,
    )  # fmt: skip
    return shard._replace(tasks={**shard.tasks, op.id: new}), new


def _identity(task: Task) -> Result:
    return (task.state, task.revision, task.incarnation, task.due_ms)


def _debounced_since(task: Task | None, now_ms: int) -> int:
    """Return the time from which the debounce limit counts.

    That is the first enqueue of a series of debounces. The series restarts once the task has run.
    """
    if task is None or task.state > State.READY:
        return now_ms
    if task.attempt or task.run > 1 or task.settled[1] == "snoozed":
        return now_ms
    return task.created_ms


def _debounced_due_ms(op: Enqueue, since_ms: int, now_ms: int) -> int:
    """The requested due time, but no later than the debounce limit allows."""
    due = due_ms(op.when, now_ms)
    return max(now_ms, min(due, since_ms + op.limit_ms)) if op.limit_ms else due


def _kept_due_ms(old: Task | None, new: Task, limit_ms: int, now_ms: int) -> int:
    """Return a new task's due time, which stays in the past once its debounce limit has passed.

    Each debounce would otherwise send the task to the back of the ready tasks. The deadline still
    counts from now, so that the new content can run.
    """
    if old is None or not limit_ms or new.created_ms >= now_ms:
        return new.due_ms
    return min(new.due_ms, max(old.due_ms, new.created_ms + limit_ms))


def _make_room(shard: Shard, task: Task, context: Context) -> Shard:
    """Finish the old incarnation of an id, so that a new task can take the id.

    If a request cancelled the old task, store that result. Otherwise a retry of that request would
    cancel the new task.
    """
    now_ms = context.now_ms
    seen = effective(shard, task)
    assert seen is not None
    if task.state in HELD and (seen.state == State.PURGED or task.state == State.DEAD):
        shard = end_as_purged(shard, task, now_ms)
    elif task.state in {State.SCHEDULED, State.READY}:
        shard, _ = move(shard, task, State.CANCELLED, now_ms)
    elif task.state == State.CANCELLED and task.cancelled_by:
        shard = remember(
            shard, "cancel", context, (task.revision, task.incarnation), task.id,
            now_ms + shard.settings.retention_ms, request_id=task.cancelled_by,
        )  # fmt: skip
    return shard


def cancel(shard: Shard, op: Cancel, context: Context) -> tuple[Shard, Result]:
    """Cancel a scheduled or ready task, or a leased task if the caller revokes the lease.

    A rejection says why the cancel is too late. If the lease stays, the task is marked and its
    successor is removed.
    """
    task = effective(shard, shard.tasks.get(op.id))
    if done := recall(shard, "cancel", context, op.id):
        return shard, ("ALREADY", *done)
    if said := recall(shard, "refused cancel", context, op.id):
        return shard, said
    if task is None:
        return refuse(shard, "cancel", context, op.id, ("NOT_FOUND", 0, 0))
    if task.state == State.CANCELLED:
        result = ("ALREADY", task.revision, task.incarnation)
        if task.cancelled_by == context.request_id:
            return shard, result
        return refuse(shard, "cancel", context, op.id, result)
    status = wrong_function(task, op.expected_functions)
    if not status and task.state > State.LEASED:
        status = "FINISHED"
    elif not status and op.expected_revision not in (None, task.revision):
        status = "REVISION"
    if status:
        return refuse(shard, "cancel", context, op.id, (status, task.revision, task.incarnation))
    status = "UNFOLLOWED" if task.successor else "LEASED"
    if task.successor:
        shard, task = _unfollow(shard, task)
    if task.state == State.LEASED and not op.revoke:
        shard, task = _mark(shard, task)
        result = (status, task.revision, task.incarnation)
        until_ms = context.now_ms + shard.settings.retention_ms
        return remember(shard, "refused cancel", context, result, op.id, until_ms), result
    shard, task = move(
        shard, task, State.CANCELLED, context.now_ms,
        token=b"", settled=(b"", ""), cancelled_by=context.request_id,
    )  # fmt: skip
    return shard, ("CANCELLED", task.revision, task.incarnation)


def cancel_by_key(shard: Shard, op: CancelByKey, context: Context) -> tuple[Shard, Result]:
    """Cancels the tasks of a key that were enqueued before the first step; returns the totals.

    The next run of such a task is cancelled too: else it could escape between two steps. A
    successor is judged by its own key and its own enqueue.
    """
    name = f"key {op.key}"
    progress = recall(shard, "cancel key", context, name) or (shard.sequence, 0, 0, 0, "")
    watermark, cancelled, running, done, after = progress
    page = [] if done else of_key(shard, op.key, after)[: max(op.limit, 1)]
    for entry in page[: op.limit]:
        task, after = effective(shard, entry), entry.id
        if task is None or task.state > State.LEASED:
            continue
        successor = task.successor
        if successor and successor.op.key == op.key and successor.revision <= watermark:
            shard, task = _unfollow(shard, task)
            cancelled += 1
        if task.key != op.key or task.origin > watermark:
            continue
        if task.state == State.LEASED and not op.revoke:
            shard, _ = _mark(shard, task)
            running += 1
        else:
            shard, _ = move(
                shard, task, State.CANCELLED, context.now_ms, token=b"", settled=(b"", "")
            )
            shard = schedule_successor(shard, task.successor, context)
            cancelled += 1
    done = int(len(page) < max(op.limit, 1))
    progress = (watermark, cancelled, running, done, after)
    shard = remember_progress(shard, "cancel key", context, progress, name)
    return shard, (cancelled, running, done)


def reschedule(shard: Shard, op: Reschedule, context: Context) -> tuple[Shard, Result]:
    """Changes the due time. A ready task is scheduled again, and will be promoted again."""
    if done := recall(shard, "reschedule", context, op.id):
        return shard, ("OK", *done)
    if said := recall(shard, "refused reschedule", context, op.id):
        return shard, said
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return refuse(shard, "reschedule", context, op.id, ("NOT_FOUND", 0, 0))
    if status := wrong_function(task, op.expected_functions):
        return refuse(shard, "reschedule", context, op.id, (status, task.revision, task.due_ms))
    if task.state > State.LEASED:
        status = "FINISHED"
    elif task.state == State.LEASED:
        status = "LEASED"
    elif op.expected_revision not in (None, task.revision):
        status = "REVISION"
    if status:
        result = (status, task.revision, task.due_ms)
        return refuse(shard, "reschedule", context, op.id, result)
    due = due_ms(op.when, context.now_ms)
    shard, task = move(
        shard, task, State.SCHEDULED, due, due_ms=due, token=b"",
        deadline_ms=deadline_ms(task.expire_after_ms, op.when, due),
    )  # fmt: skip
    shard = remember(shard, "reschedule", context, (task.revision, due), op.id)
    return shard, ("OK", task.revision, due)


# Workers -----------------------------------------------------------------------------------


def retrieve(shard: Shard, op: Retrieve, context: Context) -> tuple[Shard, Result]:
    """Leases ready tasks, each under its own token."""
    granted = recall(shard, "retrieve", context)
    if granted is not None:
        # A retry returns the first attempt's live leases, and leases no other task.
        tasks = [(effective(shard, shard.tasks.get(task_id)), token) for task_id, token in granted]
        still = tuple(
            (task.id, token, task.at_ms)
            for task, token in tasks
            if task and task.state == State.LEASED and task.token == token
            and task.at_ms > context.now_ms
        )  # fmt: skip
        for _, token, _ in still:
            first, repeats = offers_of(shard, token)
            shard = _set_offers(shard, token, (first, repeats + 1), context)
        if still and op.tokens:
            offered = tuple((task_id, token) for task_id, token, _ in still)
            shard = _note(shard, "repeat", op.tokens[0], offered, context)
        return shard, ("REPEATED", 0, still)
    leases: list[tuple[str, bytes, int]] = []
    status = "LEASED"
    if not shard.settings.paused and not op.recall_only:
        shard, status, leases = _lease_ready(shard, op, context.now_ms)
    if leases:
        record, expiry_ms = tuple((task_id, token) for task_id, token, _ in leases), leases[0][2]
        shard = remember(shard, "retrieve", context, record, until_ms=expiry_ms)
        if not context.request_id:
            shard = _note(shard, "anonymous", op.tokens[0], record, context, expiry_ms)
    taken_us, interval_us = _taken_until_us(shard, context.now_ms), shard.settings.interval_us
    # Store a capped time even without a lease. Otherwise each call would cap the old value anew,
    # and the shard would stay blocked.
    if interval_us and (leases or shard.taken_until_us > taken_us):
        shard = shard._replace(taken_until_us=taken_us + len(leases) * interval_us)
    # The reply counts only the ready tasks that the limits would allow a worker to lease.
    ready = min(len(deliverable(shard)), lease_room(shard, context.now_ms))
    return shard, (status, 0 if shard.settings.paused else ready, tuple(leases))


def _lease_ready(
    shard: Shard, op: Retrieve, now_ms: int
) -> tuple[Shard, str, list[tuple[str, bytes, int]]]:
    """Lease ready tasks in due order. Dead-letter and skip those that are past their deadline."""
    leases: list[tuple[str, bytes, int]] = []
    most, size_bytes, skipped = min(len(op.tokens), lease_room(shard, now_ms)), 0, 0
    for position, entry in enumerate(deliverable(shard)):
        # Checked before the task is leased: an oversized reply would use up an attempt.
        size_bytes += len(entry.content)
        if position >= most + skipped or (size_bytes > op.max_bytes and leases):
            break
        shard, task = skip_purged(shard, entry, now_ms)
        if task is not None and is_overdue(task, now_ms):
            shard = expire_task(shard, task, now_ms)
            size_bytes -= len(entry.content)
            skipped = min(skipped + 1, SKIPPED_MAX_COUNT)
        elif task is not None:
            is_extra = len(leases) >= len(op.tokens) - op.extra_tasks
            if (op.is_prefetch or is_extra) and not may_wait(
                shard, task, op.lease_ms, now_ms, is_extra=is_extra
            ):
                # Skipping the task would break the order, and starve it under a backlog.
                return shard, "LEASED" if is_extra else "LAST_ATTEMPT", leases
            token = op.tokens[len(leases)]
            shard, task = move(
                shard, task, State.LEASED, now_ms + op.lease_ms,
                attempt=task.attempt + 1, token=token, settled=(b"", ""),
            )  # fmt: skip
            leases.append((task.id, token, task.at_ms))
    return shard, "LEASED", leases


def may_wait(shard: Shard, task: Task, lease_ms: int, now_ms: int, *, is_extra: bool) -> bool:
    """Return whether a task may wait for a slot in a worker, where a crash costs it an attempt.

    A last attempt never may. A worker that sets ``is_prefetch`` judges the other risks itself.
    """
    if task.attempt + 1 >= task.policy.max_attempts:
        return False
    return not is_extra or (
        task.attempt == 0
        and now_ms - task.due_ms >= BACKLOG_MS
        and lease_ms >= SHORT_LEASE_MS
        and not (shard.settings.max_leased or shard.settings.interval_us or task.key_limit)
        and not is_overdue(task, now_ms + lease_ms + NEAR_DEADLINE_MS)
    )


def withdraw(shard: Shard, op: Withdraw, context: Context) -> tuple[Shard, Result]:
    """Record that a server never sent the reply of a Retrieve, which its first token identifies.

    Each reply that contains a lease is an *offer* of that lease, and a retry makes another offer.
    If all offers are withdrawn, no worker has seen the lease, so its attempt is refunded. ``reap``
    does that when the lease expires. If ``reap`` has already run, this function does.
    """
    name = op.tokens[0]
    repeated = _noted(shard, "repeat", name)
    granted = recall(shard, "retrieve", context) or _noted(shard, "anonymous", name)
    status = "OK"
    if repeated is not None:
        tokens = [token for _, token in repeated]
        shard = _note(shard, "repeat", name, (), context)
    elif granted and granted[0][1] == name:
        tokens = [token for _, token in granted]
    else:
        # The Retrieve leased nothing, has not run yet, or its record was collected.
        tokens = [token for token in op.tokens if _noted(shard, "expired", token)]
        unreaped = any(task.at_ms <= context.now_ms for task in index(shard, State.LEASED))
        status = "AGAIN" if unreaped or context.now_ms <= op.not_after_ms else "OK"
    for token in tokens:
        first, repeats = offers_of(shard, token)
        offers = (0, repeats) if repeated is None else (first, max(0, repeats - 1))
        shard = _set_offers(shard, token, offers, context)
        if offers == (0, 0):
            shard = _refund_if_reaped(shard, token, context.now_ms)
    return shard, (status,)


def offers_of(shard: Shard, token: bytes) -> tuple[int, int]:
    """Count the offers of a lease that are not withdrawn, as (first reply, replies to retries)."""
    return _noted(shard, "offers", token) or (1, 0)


def refund(shard: Shard, task: Task, now_ms: int) -> tuple[Shard, Task]:
    """Gives back the attempt of a lease that no server has sent; the task is due at once."""
    if task.cancel_requested:
        return end_as_cancelled(shard, task, now_ms, attempt=task.attempt - 1)
    return move(
        shard, task, State.SCHEDULED, now_ms, due_ms=now_ms, attempt=task.attempt - 1, token=b""
    )


def _refund_if_reaped(shard: Shard, token: bytes, now_ms: int) -> Shard:
    """Refund a reaped lease, unless its task has since been leased again or otherwise changed.

    A promotion does not count as such a change.
    """
    revision, task_id = _noted(shard, "expired", token) or (0, "")
    task = effective(shard, shard.tasks.get(task_id))
    if task is None:
        return shard
    is_dead = task.state == State.DEAD and task.revision == revision
    if is_dead or (task.state < State.LEASED and task.token == token):
        return refund(shard, task._replace(last_error=""), now_ms)[0]
    return shard


def _set_offers(shard: Shard, token: bytes, offers: tuple[int, int], context: Context) -> Shard:
    return _note(shard, "offers", token, offers, context, context.now_ms + OFFERS_KEPT_MS)


def _note(
    shard: Shard, kind: str, token: bytes, value: Any, context: Context, until_ms: int = 0
) -> Shard:
    """Stores a record under a token; without ``until_ms``, for as long as a tombstone."""
    until_ms = until_ms or context.now_ms + shard.settings.retention_ms
    return remember(shard, kind, context, value, until_ms=until_ms, request_id=token.hex())


def _noted(shard: Shard, kind: str, token: bytes) -> Any:
    """The record under a token; None if there is none."""
    return recall(shard, kind, Context(0, token.hex(), 0))


def lease_room(shard: Shard, now_ms: int) -> int:
    """Return how many more leases the shard's concurrency and rate limits allow now."""
    room, settings = UNLIMITED, shard.settings
    if settings.max_leased:
        room = max(0, settings.max_leased - shard.counts.get("leased", 0))
    if settings.interval_us:
        ahead_us = now_ms * 1_000 + BURST_US - _taken_until_us(shard, now_ms)
        room = min(room, ahead_us // settings.interval_us + 1)
    return room


def _taken_until_us(shard: Shard, now_ms: int) -> int:
    """Return the time up to which earlier leases have used up the rate limit.

    Each lease moves that time forward by one interval. The result is never in the past, so an idle
    shard saves up no allowance. It is also capped, so that a wrong clock or an earlier, lower rate
    cannot block the shard.
    """
    now_us = now_ms * 1_000
    most_us = now_us + BURST_US + shard.settings.interval_us
    return min(max(shard.taken_until_us, now_us), most_us)


def _settle(
    shard: Shard, kind: str, task: Task, context: Context, result: Result
) -> tuple[Shard, Result]:
    """Completes a request that ended a lease: the task's successor, if any, is scheduled.

    The new task replaces the state that identifies a retry, so the result is kept under the token.
    """
    if task.successor:
        by_token = context._replace(request_id=task.settled[0].hex())
        until_ms = context.now_ms + shard.settings.retention_ms
        shard = remember(shard, kind, by_token, result, task.id, until_ms)
    return schedule_successor(shard, task.successor, context), result


def _settled(shard: Shard, kind: str, op: Ack | Nack | Release | RunAgain | Snooze) -> Any:
    """The result that _settle has kept for this request; None if there is none."""
    return recall(shard, kind, Context(0, op.token.hex(), 0), op.id)


def ack(shard: Shard, op: Ack, context: Context) -> tuple[Shard, Result]:
    """Finishes a task; the token holds until it is superseded, also after the lease has expired.

    The first accepted ack decides the task's result (G17). A successor leaves no tombstone for it.
    """

    def reply(revision: int, result_status: str) -> Result:
        return ("OK", revision, result_status) if op.reports_result else ("OK", revision)

    if done := _settled(shard, "ack", op):
        return shard, reply(done[1], "NONE")
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0)
    if op.token and task.token == op.token and task.state <= State.LEASED:
        if op.reports_result and not task.successor:
            retention_ms = shard.settings.retention_ms
            kept, until_us = charge(op, shard.results_until_us, context.now_ms, retention_ms)
            shard = shard._replace(results_until_us=until_us)
            task = task._replace(result=kept, result_status="DROPPED" if kept is None else "KEPT")
        shard, task = move(
            shard, task, State.SUCCEEDED, context.now_ms, token=b"", settled=(op.token, "acked")
        )
        shard, _ = _settle(shard, "ack", task, context, ("OK", task.revision))
    if task.settled == (op.token, "acked"):
        return shard, reply(task.revision, task.result_status)
    return shard, ("LEASE_LOST", task.revision)


def run_again(shard: Shard, op: RunAgain, context: Context) -> tuple[Shard, Result]:
    """Ack the attempt and create the next run atomically. The token identifies a retry.

    A marked task has no next run: the reply is CANCELLED, its revision and its incarnation.
    """
    by_token = context._replace(request_id=op.token.hex())
    if done := recall(shard, "next", by_token, op.id):
        return shard, ("OK", *done)
    if done := _settled(shard, "last", op):
        return shard, done
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0, 0)
    if task.settled == (op.token, "last"):
        return shard, ("CANCELLED", task.revision, task.incarnation)
    if not op.token or task.token != op.token or task.state > State.LEASED:
        return shard, ("LEASE_LOST", 0, 0)
    if task.cancel_requested:
        shard, task = end_as_cancelled(shard, task, context.now_ms, settled=(op.token, "last"))
        return _settle(shard, "last", task, context, ("CANCELLED", task.revision, task.incarnation))
    content = task.content if op.content is None else op.content
    due = due_ms(op.when, context.now_ms)
    shard, _ = move(shard, task, State.SUCCEEDED, context.now_ms)
    run = Enqueue(
        op.id, content, op.when, task.policy, expire_after_ms=task.expire_after_ms, key=task.key,
        key_limit=task.key_limit,
    )  # fmt: skip
    shard, new = _create(shard, run, due, context.now_ms, task.origin)
    shard = remember(shard, "next", by_token, (new.incarnation, due), op.id)
    return schedule_successor(shard, task.successor, context), ("OK", new.incarnation, due)


def nack(shard: Shard, op: Nack, context: Context) -> tuple[Shard, Result]:
    """Ends the attempt without success: SCHEDULED after a backoff, DEAD or CANCELLED."""
    if done := _settled(shard, "nack", op):
        return shard, done
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0, 0, 0)
    if task.state == State.LEASED and task.token == op.token:
        dead = op.dead or task.attempt >= (op.max_attempts or task.policy.max_attempts)
        task = task._replace(
            token=b"", last_error=op.error,
            settled=(op.token, "dead" if dead else "retried"),
        )  # fmt: skip
        shard, task = end_attempt(
            shard, task, context.now_ms, delay_ms=op.delay_ms, dead=dead, random=op.random
        )
        return _settle(shard, "nack", task, context, ("OK", task.state, task.revision, task.due_ms))
    if task.state == State.CANCELLED and task.settled in {
        (op.token, "retried"),
        (op.token, "dead"),
    }:
        return shard, ("OK", State.CANCELLED, task.revision, task.due_ms)
    if task.settled == (op.token, "retried"):
        return shard, ("OK", State.SCHEDULED, task.revision, task.due_ms)
    if task.settled == (op.token, "dead"):
        return shard, ("OK", State.DEAD, task.revision, task.due_ms)
    return shard, ("LEASE_LOST", task.state, task.revision, 0)


def extend(shard: Shard, op: Extend, context: Context) -> tuple[Shard, Result]:
    """Prolongs a lease from now; never shortens it."""
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0, 0)
    if task.state != State.LEASED or task.token != op.token:
        return shard, ("LEASE_LOST", task.revision, 0)
    expiry_ms = max(task.at_ms, context.now_ms + op.lease_ms)
    shard, task = move(shard, task, State.LEASED, expiry_ms)
    return shard, ("OK", task.revision, expiry_ms)


def release(shard: Shard, op: Release, context: Context) -> tuple[Shard, Result]:
    """Makes the task READY again under its old due time; the attempt does not count."""
    if done := _settled(shard, "release", op):
        return shard, done
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0)
    if task.state == State.LEASED and task.token == op.token:
        task = task._replace(attempt=task.attempt - 1, settled=(op.token, "released"))
        if task.cancel_requested:
            shard, task = end_as_cancelled(shard, task, context.now_ms)
        else:
            shard, task = move(shard, task, State.READY, task.due_ms, token=b"")
        return _settle(shard, "release", task, context, ("OK", task.revision))
    return shard, ("OK" if task.settled == (op.token, "released") else "LEASE_LOST", task.revision)


def snooze(shard: Shard, op: Snooze, context: Context) -> tuple[Shard, Result]:
    """Makes the task SCHEDULED again after the delay; the attempt does not count.

    The reply for a marked task has the due time 0.
    """
    if done := _settled(shard, "snooze", op):
        return shard, done
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0, 0)
    if task.state == State.LEASED and task.token == op.token:
        if task.cancel_requested:
            shard, task = end_as_cancelled(
                shard, task, context.now_ms, attempt=task.attempt - 1, settled=(op.token, "snoozed")
            )
            return _settle(shard, "snooze", task, context, ("OK", task.revision, 0))
        if task.snoozes >= op.limit:
            return shard, ("SNOOZED_OUT", task.revision, 0)
        due = context.now_ms + op.delay_ms
        shard, task = move(
            shard, task, State.SCHEDULED, due, due_ms=due, attempt=task.attempt - 1,
            snoozes=task.snoozes + 1, token=b"", settled=(op.token, "snoozed"),
            snooze_reason=op.reason,
        )  # fmt: skip
        return _settle(shard, "snooze", task, context, ("OK", task.revision, due))
    if task.settled == (op.token, "snoozed"):
        return shard, ("OK", task.revision, 0 if task.state == State.CANCELLED else task.due_ms)
    return shard, ("LEASE_LOST", task.revision, 0)


# Readers -----------------------------------------------------------------------------------


def get(shard: Shard, op: Get, context: Context) -> tuple[Shard, Result]:
    """Returns the effective view of a task, and its result if its ack reported a result."""
    task = effective(shard, shard.tasks.get(op.id))
    if task is not None and task.result_status != "NONE":
        return shard, ("OK", _view(task), task.result_status, task.result)
    return shard, ("NOT_FOUND",) if task is None else ("OK", _view(task))


def listing(shard: Shard, op: List, context: Context) -> tuple[Shard, Result]:
    """Return one page of the tasks in a state.

    The finished states share an index, so a page can have fewer tasks than the limit.
    """
    if op.key:
        page = of_key(shard, op.key, op.after[1] if op.after else "")[: op.limit]
    else:
        after_ms, after_id = op.after or (-1, "")
        page = [
            task
            for task in index(shard, op.state)
            if (task.at_ms, task.id.encode()) > (after_ms, after_id.encode())
        ][: op.limit]
    after = (page[-1].at_ms, page[-1].id) if page else op.after
    seen = [effective(shard, task) for task in page if op.key in {"", task.key}]
    views = tuple(_view(task) for task in seen if task is not None and task.state == op.state)
    return shard, ("OK", int(len(page) == op.limit), after, views)


def _view(task: Task) -> Result:
    return (
        task.id, task.state, task.revision, task.incarnation, task.promotion, task.attempt,
        task.run, task.due_ms, task.last_error, task.deadline_ms, task.successor is not None,
        task.cancel_requested, 0 if task.first_due_ms == task.due_ms else task.first_due_ms,
    )  # fmt: skip


def survey(shard: Shard, op: Survey, context: Context) -> tuple[Shard, Result]:
    """Returns the counters of tasks and of events, without those at zero."""
    counts = {**shard.counts, **shard.events}
    return shard, ("OK", {name: value for name, value in counts.items() if value})


# Operators ---------------------------------------------------------------------------------


def redrive(shard: Shard, op: Redrive, context: Context) -> tuple[Shard, Result]:
    """Starts a new run of dead tasks, but not of those that died after the request began."""

    def again(shard: Shard, task: Task) -> Shard:
        return move(
            shard, task, State.SCHEDULED, context.now_ms, run=task.run + 1, attempt=0, snoozes=0,
            due_ms=context.now_ms, token=b"", settled=(b"", ""), snooze_reason="",
            deadline_ms=deadline_ms(task.expire_after_ms, When(), context.now_ms),
        )[0]  # fmt: skip

    return _each_dead(shard, op, context, ("redrive", "redriven"), again)


def purge_dead(shard: Shard, op: PurgeDead, context: Context) -> tuple[Shard, Result]:
    """Ends dead tasks as PURGED, but not those that died after the request began."""
    return _each_dead(
        shard, op, context, ("purge dead", "purged dead"),
        lambda shard, task: end_as_purged(shard, task, context.now_ms),
    )  # fmt: skip


def _each_dead(
    shard: Shard, op: Redrive | PurgeDead, context: Context, kinds: tuple[str, str],
    act: Callable[[Shard, Task], Shard],
) -> tuple[Shard, Result]:  # fmt: skip
    """Apply ``act`` to the named dead tasks, or to the next page of all dead tasks.

    ``kinds`` names two kinds of request record: the request's progress, and the ids that are done.
    """
    kind, done_kind = kinds
    watermark, began_ms, state, after = _walk(shard, kind, context, State.DEAD)
    acted, done, statuses = 0, 1, []
    for task_id in op.ids:
        task = effective(shard, shard.tasks.get(task_id))
        if task is None:
            statuses.append("NOT_FOUND")
        elif recall(shard, done_kind, context, task_id):
            statuses.append("OK")
        elif task.state != State.DEAD or task.revision > watermark:
            statuses.append("NOT_DEAD")
        else:
            shard = remember(act(shard, task), done_kind, context, "1", task_id)
            acted += 1
            statuses.append("OK")
    if not op.ids:
        page = behind(index(shard, State.DEAD), after)[: max(op.limit, 1)]
        done = int(len(page) < max(op.limit, 1))
        for entry in page:
            if entry.at_ms > began_ms:
                done = 1
            if entry.at_ms > began_ms or not op.limit:
                break
            shard, task = skip_purged(shard, entry, context.now_ms)
            if task is not None and task.revision > watermark:
                after = (task.at_ms, task.id)
            elif task is not None:
                shard = act(shard, task)
                acted += 1
    shard = remember_progress(shard, kind, context, (watermark, began_ms, state, after))
    return shard, (acted, done, tuple(statuses))


def _walk(shard: Shard, kind: str, context: Context, first: State) -> Result:
    """Return the stored progress of a request that takes several steps, or its starting point.

    The progress is (watermark, start time, state, cursor). The first two are fixed at the first
    step, and exclude later tasks. The other two are the index and entry at which to continue.
    """
    return recall(shard, kind, context) or (shard.sequence, context.now_ms, first, None)


def delete_dead(shard: Shard, op: DeleteDead, context: Context) -> tuple[Shard, Result]:
    """Ends a dead task as PURGED."""
    task = effective(shard, shard.tasks.get(op.id))
    if task is None:
        return shard, ("NOT_FOUND", 0)
    if task.state == State.PURGED:
        return shard, ("OK", task.revision)
    if task.state != State.DEAD:
        return shard, ("NOT_DEAD", task.revision)
    if op.expected_revision not in (None, task.revision):
        return shard, ("REVISION", task.revision)
    shard = end_as_purged(shard, task, context.now_ms)
    return shard, ("OK", shard.sequence)


def purge(shard: Shard, op: Purge, context: Context) -> tuple[Shard, Result]:
    """Ends the held tasks as PURGED, in bounded steps.

    The first step sets the purge watermark to the sequence: no task at or below it moves again. The
    steps then remove those tasks, index by index; each continues where the last one ended. A step
    also counts the tasks that other operations have removed since the previous step.

    READY takes two passes, of which the first covers the tasks that wait for their key. In a single
    pass, a task that gets a slot between two steps could move to a place that the cursor has left.
    """
    watermark, began_ms, state, after = _walk(shard, "purge", context, State.SCHEDULED)
    if watermark > shard.purge_watermark:
        shard = shard._replace(purge_watermark=watermark, purge_unreported=0)
    was_done, limit = state == 0, op.limit
    while limit > 0 and state != 0:
        in_waiting = after is not None and after[0] >= WAITING_MS
        entries = [task for task in index(shard, state) if is_waiting(task) == in_waiting]
        page = behind(entries, after)[:limit]
        limit -= len(page)
        for entry in page:
            shard, task = skip_purged(shard, entry, context.now_ms)
            if task is not None:
                after = (task.at_ms, task.id)
        if limit > 0 and in_waiting:
            after = None
        elif limit > 0:
            following = {State.SCHEDULED: State.READY, State.READY: State.LEASED,
                         State.LEASED: State.DEAD, State.DEAD: 0}  # fmt: skip
            state = following[state]
            after = (WAITING_MS, "") if state == State.READY else None
    shard = remember_progress(shard, "purge", context, (watermark, began_ms, state, after))
    if was_done:
        return shard, (0, 1)
    return shard._replace(purge_unreported=0), (shard.purge_unreported, int(state == 0))


def configure(shard: Shard, op: Configure, context: Context) -> tuple[Shard, Result]:
    """Replaces the settings."""
    bytes_from = shard.bytes_from
    if op.max_bytes and not shard.settings.max_bytes:
        # Bytes are not counted without a limit, so existing tasks are exempt from the new limit.
        bytes_from = shard.sequence
    until_us = rescale(
        shard.results_until_us, context.now_ms, shard.settings.retention_ms, op.retention_ms
    )
    return shard._replace(settings=op, bytes_from=bytes_from, results_until_us=until_us), ("OK",)


# Schedulers --------------------------------------------------------------------------------


def _leads(shard: Shard, nonce: bytes, epoch: int) -> bool:
    """Return whether the nonce and epoch are those of the current leader.

    The leader's lease is not checked: an expired leadership lasts until another scheduler takes it.
    """
    return bool(shard.nonce) and (shard.nonce, shard.epoch) == (nonce, epoch)


def acquire(shard: Shard, op: Acquire, context: Context) -> tuple[Shard, Result]:
    """Gives leadership, under a fresh nonce and the next epoch.

    The lease of the last leader must be over, or the challenger must have a higher rank. A repeat
    by the same nonce gets what the first attempt got.
    """
    status = "TAKEN"
    outranks = op.challenge and op.rank > shard.leader_rank
    if _leads(shard, op.held_nonce, op.held_epoch):
        status = "KEPT"
    elif shard.nonce == op.nonce:
        status = "ACQUIRED"
    elif not shard.nonce or shard.leader_until_ms <= context.now_ms or outranks:
        status = "ACQUIRED"
        shard = shard._replace(nonce=op.nonce, epoch=shard.epoch + 1, leader_rank=op.rank)
    if status != "TAKEN":
        shard = shard._replace(leader_until_ms=context.now_ms + op.lease_ms)
    return shard, (status, shard.epoch, shard.leader_until_ms - context.now_ms)


def resign(shard: Shard, op: Resign, context: Context) -> tuple[Shard, Result]:
    """Ends a leadership; the next scheduler that acquires it leads."""
    if not _leads(shard, op.nonce, op.epoch):
        return shard, ("NOT_LEADER",)
    return shard._replace(nonce=b"", leader_until_ms=0, leader_rank=0), ("RESIGNED",)


def promote(shard: Shard, op: Promote, context: Context) -> tuple[Shard, Result]:
    """Make due tasks READY. A promoted task leaves SCHEDULED, so no retry promotes it again."""
    if not _leads(shard, op.nonce, op.epoch):
        return shard, ("NOT_LEADER", 0, None)
    shard = shard._replace(leader_until_ms=context.now_ms + op.lease_ms)
    moved, late_ms = 0, None
    due = [task for task in index(shard, State.SCHEDULED) if task.at_ms <= context.now_ms]
    for entry in [] if shard.settings.paused else due[: op.limit]:
        shard, task = skip_purged(shard, entry, context.now_ms)
        if task is not None:
            at_ms = task.due_ms + (WAITING_MS if task.key_limit else 0)
            shard, _ = move(shard, task, State.READY, at_ms, promotion=task.promotion + 1)
            late_ms = context.now_ms - task.at_ms if moved == 0 else late_ms
            moved += 1
    return shard, ("OK", moved, late_ms)


def reap(shard: Shard, op: Reap, context: Context) -> tuple[Shard, Result]:
    """Take back expired leases, as failed attempts or as refunds.

    After a failed attempt, the token can still ack the task until the task is leased again,
    cancelled, rescheduled, replaced or dead.
    """
    if not _leads(shard, op.nonce, op.epoch):
        return shard, ("NOT_LEADER", 0)
    shard = shard._replace(leader_until_ms=context.now_ms + op.lease_ms)
    moved = 0
    expired = [task for task in index(shard, State.LEASED) if task.at_ms <= context.now_ms]
    for entry, random in zip(expired, op.randoms, strict=False):
        shard, task = skip_purged(shard, entry, context.now_ms)
        if task is None:
            continue
        if offers_of(shard, task.token) == (0, 0):
            shard, _ = refund(shard, task, context.now_ms)
        else:
            task = task._replace(last_error=f"the lease of attempt {task.attempt} expired")
            is_last = task.attempt >= task.policy.max_attempts
            shard, after = end_attempt(
                shard, task, context.now_ms, delay_ms=None, dead=is_last, random=random
            )
            shard = _note(shard, "expired", task.token, (after.revision, task.id), context)
        shard = schedule_successor(shard, task.successor, context)
        moved += 1
    return shard, ("OK", moved)


def expire_tasks(shard: Shard, op: ExpireTasks, context: Context) -> tuple[Shard, Result]:
    """Dead-letter waiting tasks whose deadline has passed, even while the topic is paused."""
    if not _leads(shard, op.nonce, op.epoch):
        return shard, ("NOT_LEADER", 0)
    shard = shard._replace(leader_until_ms=context.now_ms + op.lease_ms)
    waiting = index(shard, State.SCHEDULED) + index(shard, State.READY)
    overdue = [task for task in waiting if is_overdue(task, context.now_ms)]
    moved = 0
    for entry in sorted(overdue, key=lambda task: (task.deadline_ms, task.id.encode()))[: op.limit]:
        shard, task = skip_purged(shard, entry, context.now_ms)
        if task is not None:
            shard = expire_task(shard, task, context.now_ms)
            moved += 1
    return shard, ("OK", moved)


def collect(shard: Shard, op: Collect, context: Context) -> tuple[Shard, Result]:
    """Removes tombstones, request records and dead tasks whose retention is over."""
    old_ms = context.now_ms - shard.settings.retention_ms
    tombstones = [t for t in index(shard, State.SUCCEEDED) if t.at_ms <= old_ms][: op.limit]
    expired = sorted(
        (keep_ms, key) for key, (_, keep_ms) in shard.records.items() if keep_ms <= context.now_ms
    )[: op.limit]
    gone = {task.id for task in tombstones}
    keys = {key for _, key in expired}
    shard = shard._replace(
        tasks={key: task for key, task in shard.tasks.items() if key not in gone},
        records={key: record for key, record in shard.records.items() if key not in keys},
    )
    retention_ms = shard.settings.dead_retention_ms
    dead = index(shard, State.DEAD) if retention_ms else []
    dead = [task for task in dead if task.at_ms + retention_ms <= context.now_ms][: op.limit]
    for entry in dead:
        shard, kept = skip_purged(shard, entry, context.now_ms)
        if kept is not None:
            shard = count_event(end_as_purged(shard, kept, context.now_ms), "retention_purged")
    return shard, (len(tombstones), len(expired), len(dead))


# The step ----------------------------------------------------------------------------------

TRANSITIONS: Mapping[type, Callable[[Shard, Any, Context], tuple[Shard, Result]]] = {
    Enqueue: enqueue, Retrieve: retrieve, Ack: ack, RunAgain: run_again, Nack: nack,
    Extend: extend, Release: release, Snooze: snooze, Cancel: cancel,
    Reschedule: reschedule, Get: get, List: listing, Redrive: redrive, DeleteDead: delete_dead,
    Purge: purge, Configure: configure, Survey: survey, Acquire: acquire, Resign: resign,
    Promote: promote, Reap: reap, Collect: collect, Withdraw: withdraw, PurgeDead: purge_dead,
    ExpireTasks: expire_tasks, CancelByKey: cancel_by_key,
}  # fmt: skip


def step(shard: Shard, request: Request, now_ms: int) -> tuple[Shard, Response]:
    """Executes one call at one time.

    Args:
        now_ms: the store's clock; within the shard time never runs backwards.

    Returns:
        The shard afterwards, and the response. A refused call returns the shard unchanged.
    """
    if abs(now_ms - request.caller_ms) > MAX_SKEW_MS or shard.mark_ms - now_ms > MAX_SKEW_MS:
        return shard, Response("CLOCK_UNSAFE")
    now_ms = max(now_ms, shard.mark_ms)
    if request.not_after_ms and now_ms > request.not_after_ms:
        return shard, Response("REQUEST_EXPIRED")
    # A call advances the sequence even if it changes nothing else: on real keys, WAIT has no
    # effect after a call that did not write.
    shard = shard._replace(mark_ms=now_ms, sequence=shard.sequence + 1)
    context = Context(now_ms, request.request_id, request.not_after_ms)
    results = []
    for operation in request.operations:
        shard, result = TRANSITIONS[type(operation)](shard, operation, context)
        results.append(result)
    return fill_slots(shard, now_ms), Response("OK", now_ms, tuple(results))


def conserved(shard: Shard) -> bool:
    """Return whether G11 holds: the counters add up, and agree with the tasks that are held."""
    counts = dict(shard.counts)
    held = {state.name.lower(): len(_in_state(shard.tasks.values(), state)) for state in HELD}
    exact = all(counts.get(name, 0) == number for name, number in held.items())
    ended = sum(counts.get(name, 0) for name in ("succeeded", "cancelled", "purged"))
    return exact and counts.get("enqueued", 0) == sum(held.values()) + ended


def _in_state(tasks: Iterable[Task], state: State) -> list[Task]:
    return [task for task in tasks if task.state == state]
