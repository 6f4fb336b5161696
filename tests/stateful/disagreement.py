"""Which promise is broken where the store and the specification disagree (level 2)."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

from models import operations as ops
from models.key_limits import is_waiting
from models.queue import Shard, is_overdue

_PROMISES: dict[type, str] = {
    ops.Enqueue: "G2 no loss",
    ops.Retrieve: "G7 one holder",
    ops.Ack: "G9 ack is final",
    ops.RunAgain: "G13 idempotent",
    ops.Nack: "G8 fenced",
    ops.Extend: "G8 fenced",
    ops.Release: "G8 fenced",
    ops.Snooze: "G8 fenced",
    ops.Cancel: "G4 cancel is final",
    ops.CancelByKey: "G4 cancel is final",
    ops.ExpireTasks: "G15 never stale",
    ops.PurgeDead: "G2 no loss",
    ops.Acquire: "G12 one leader",
    ops.Resign: "G12 one leader",
    ops.Promote: "G3 promote once",
    ops.Reap: "G10 retry bound",
    ops.Withdraw: "G10 retry bound",
}


def disputed_operation(
    operations: Sequence[ops.Operation], expected: ops.Response, answer: ops.Response
) -> ops.Operation:
    """The first operation of a batch whose results differ; the first of all where none do."""
    pairs = zip(operations, expected.results, answer.results, strict=False)
    return next((op for op, want, have in pairs if want != have), operations[0])


def leases_overdue_task(before: Shard, answer: ops.Response, now_ms: int) -> bool:
    """Whether the answer to a Retrieve has a new lease of a task whose deadline had come."""
    result: Any = answer.results[0] if answer.results else ("",)
    tasks = (
        [before.tasks.get(task_id) for task_id, *_ in result[2]] if result[0] == "LEASED" else []
    )
    return any(
        task and task.state == ops.State.READY and is_overdue(task, now_ms) for task in tasks
    )


def promise_of_answer(op: ops.Operation, *answers: ops.Response) -> str:
    """The promise that a wrong answer to an operation endangers."""
    said = {answer.status for answer in answers} | {
        result[0] for results in _disputed(answers) for result in results if result
    }
    moments = {answer.now_ms for answer in answers}
    is_time_only = len(moments) > 1 and len({answer.results for answer in answers}) == 1
    if said & {"NOT_LEADER", "LEASE_LOST"} and not is_time_only:
        return "G8 fenced"
    if "CLOCK_UNSAFE" in said:
        return "G5 never early"
    if "REQUEST_EXPIRED" in said:
        return "G13 idempotent"
    if is_time_only:
        return "G5 never early"
    if isinstance(op, ops.Ack | ops.Get) and len(answers) > 1 and _same_but_for(2, answers):
        return "G17 one result"
    if isinstance(op, ops.Ack) and len(answers) > 1 and _same_but_for(1, answers):
        # The same statuses with another revision: a repeat had an effect of its own.
        return "G13 idempotent"
    if isinstance(op, ops.Enqueue) and _same_but_for(4, answers):
        if op.on_conflict.startswith("debounce") and len(answers) > 1 and _later(4, answers):
            return "G6 bounded lateness"
        return "G5 never early"
    if isinstance(op, ops.Nack) and _same_but_for(3, answers):
        return "G10 retry bound"
    if isinstance(op, ops.Retrieve) and _fewer_leases(answers):
        return "G14 prompt delivery"
    if (
        isinstance(op, ops.Retrieve)
        and (op.is_prefetch or op.extra_tasks)
        and "REPEATED" not in said
    ):
        # A task that waits for a slot can lose an attempt without having started.
        return "G10 retry bound"
    return _PROMISES.get(type(op), "G13 idempotent")


def _fewer_leases(answers: tuple[ops.Response, ...]) -> bool:
    """Whether an answer lacks leases of the expected one, and those that it has are the same."""
    expected, *others = answers
    want: Any = expected.results[0] if expected.results else ("", 0, ())
    for answer in others:
        have: Any = answer.results[0] if answer.results else ("", 0, ())
        if have[0] == want[0] and set(have[2]) < set(want[2]):
            return True
    return False


def _disputed(answers: tuple[ops.Response, ...]) -> list[tuple[Any, ...]]:
    """For each item of a batch the results that the answers give for it, unless these are equal.

    One item that lost its lease says nothing about a wrong due time of another.
    """
    items = list(zip(*(answer.results for answer in answers), strict=False))
    disputed = [results for results in items if len(set(results)) > 1]
    same_count = len({len(answer.results) for answer in answers}) == 1
    return disputed if disputed and same_count else [answer.results for answer in answers]


def _same_but_for(field: int, answers: tuple[ops.Response, ...]) -> bool:
    """Whether answers differ only in ``field``, the last one of each result."""
    return len({tuple(result[:field] for result in answer.results) for answer in answers}) == 1


def _later(field: int, answers: tuple[ops.Response, ...]) -> bool:
    """Whether a due time of the answer lies behind the expected one."""
    expected: Any = answers[0].results
    answer: Any = answers[1].results
    return any(
        have[field] > want[field]
        for want, have in zip(expected, answer, strict=True)
        if len(want) > field < len(have)
    )


def label_of(response: ops.Response) -> str:
    """The status of a response, or that of its first result."""
    if not response.results:
        return response.status
    first = response.results[0]
    return str(first[0]) if first and isinstance(first[0], str) else "OK"


def difference_of(expected: Shard, kept: Shard) -> str:
    """What the two disagree on, and the promise that would break."""
    for task_id in sorted(expected.tasks.keys() | kept.tasks.keys()):
        want, have = expected.tasks.get(task_id), kept.tasks.get(task_id)
        if want != have:
            promise = "G2 no loss" if have is None else _task_promise(want, have)
            return f"{promise}: task {task_id}\n  is        {have}\n  should be {want}"
    for name in ("nonce", "epoch", "leader_until_ms", "leader_rank"):
        if getattr(expected, name) != getattr(kept, name):
            have, want = getattr(kept, name), getattr(expected, name)
            return f"G12 one leader: {name} is {have!r}, not {want!r}"
    if expected.events != kept.events:
        return f"G11 conservation: events are {kept.events}, not {expected.events}"
    if expected.taken_until_us != kept.taken_until_us:
        have, want = kept.taken_until_us, expected.taken_until_us
        return f"G14 prompt delivery: the pace of leases is at {have}, not {want}"
    if expected.results_until_us != kept.results_until_us:
        have, want = kept.results_until_us, expected.results_until_us
        return f"G17 one result: the budget is used until {have}, not {want}"
    if expected.counts != kept.counts:
        return f"G11 conservation: counters are {kept.counts}, not {expected.counts}"
    if expected.mark_ms != kept.mark_ms:
        return (
            f"G5 never early: the clock high-water mark is {kept.mark_ms}, not {expected.mark_ms}"
        )
    if expected.records != kept.records:
        return f"G13 idempotent: records are {kept.records}, not {expected.records}"
    return f"G13 idempotent: the shard is {kept}, not {expected}"


def _task_promise(want: Any, have: Any) -> str:
    """The promise that a task in a wrong state or with a wrong field endangers."""
    if want is None:
        return "G1 no phantom"
    if want.last_error.startswith("expired") != have.last_error.startswith("expired"):
        return "G15 never stale"
    if want.cancel_requested != have.cancel_requested:
        return "G4 cancel is final"
    if want.state > ops.State.DEAD and want._replace(at_ms=have.at_ms) == have:
        return "G4 cancel is final"  # The tombstone goes at another time.
    if (want.successor is None) != (have.successor is None):
        return "G2 no loss" if want.successor else "G4 cancel is final"
    if want.state == have.state and is_waiting(want) != is_waiting(have):
        return "G16 key limit" if is_waiting(want) else "G14 prompt delivery"
    checks = (
        ("incarnation", "G13 idempotent"),
        ("deadline_ms", "G15 never stale"),
        ("origin", "G4 cancel is final"),
        ("promotion", "G3 promote once"),
        ("attempt", "G10 retry bound"),
        ("run", "G10 retry bound"),
        ("snoozes", "G10 retry bound"),
        ("snooze_reason", "G10 retry bound"),
        ("created_ms", "G6 bounded lateness"),
        ("state", {
            ops.State.CANCELLED: "G4 cancel is final",
            ops.State.SUCCEEDED: "G9 ack is final",
            ops.State.LEASED: "G7 one holder",
            ops.State.DEAD: "G10 retry bound",
        }),
        ("content", "G1 no phantom"),
        ("key_limit", "G16 key limit"),
        ("result_status", "G17 one result"),
        ("result", "G17 one result"),
        ("token", "G8 fenced"),
        ("settled", "G13 idempotent"),
        ("policy", "G10 retry bound"),
        ("due_ms", "G5 never early"),
        ("first_due_ms", "G5 never early"),
        ("at_ms", "G5 never early"),
    )  # fmt: skip
    for name, promise in checks:
        if getattr(want, name) != getattr(have, name):
            if isinstance(promise, dict):
                return promise.get(want.state, "G2 no loss")
            return promise
    return _successor_promise(want.successor, have.successor)


def _successor_promise(want: Any, have: Any) -> str:
    """The promise that a wrong field of a successor endangers once the successor is scheduled."""
    checks = (
        ("deadline_ms", "G15 never stale"),
        ("due_ms", "G5 never early"),
        ("since_ms", "G6 bounded lateness"),
        ("op.content", "G1 no phantom"),
        ("op.key_limit", "G16 key limit"),
        ("op.policy", "G10 retry bound"),
    )
    for name, promise in checks if want else ():
        if attrgetter(name)(want) != attrgetter(name)(have):
            return promise
    return "G13 idempotent"
