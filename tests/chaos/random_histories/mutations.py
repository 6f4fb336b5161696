"""Mutations of the specification, each with the promise that it breaks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest import mock

from chaos.history.synthetic import SyntheticHistory
from models import operations as spec
from models import queue
from models.operations import State
from models.queue import Context, Shard

Step = Callable[[Shard, Any, Context], tuple[Shard, Any]]


HOUR_MS = 3_600_000


def set_task(shard: Shard, task_id: str, **changes: Any) -> Shard:
    task = shard.tasks[task_id]._replace(**changes)
    return shard._replace(tasks={**shard.tasks, task_id: task})


def enqueue_is_dropped(shard: Shard, op: spec.Enqueue, context: Context) -> tuple[Shard, Any]:
    """An enqueue is answered and never kept."""
    after, result = queue.enqueue(shard, op, context)
    return (shard if context.now_ms % 3 == 0 else after), result


def enqueue_ignores_tombstones(shard: Shard, op: spec.Enqueue, context: Context) -> Any:
    """A plain repeat recreates a task whose id is finished."""
    task = shard.tasks.get(op.id)
    if task is not None and task.state in {State.SUCCEEDED, State.CANCELLED}:
        tasks = {key: value for key, value in shard.tasks.items() if key != op.id}
        shard = shard._replace(tasks=tasks)
    return queue.enqueue(shard, op, context)


def cancel_is_forgotten(shard: Shard, op: spec.Cancel, context: Context) -> tuple[Shard, Any]:
    """A cancel is answered and has no effect."""
    after, result = queue.cancel(shard, op, context)
    return (shard if result[0] == "CANCELLED" else after), result


def cancel_of_leased_is_done(shard: Shard, op: spec.Cancel, context: Context) -> Any:
    """A task that a worker holds is said to be cancelled."""
    after, result = queue.cancel(shard, op, context)
    if result[0] == "LEASED":
        return shard, ("CANCELLED", *result[1:])
    return after, result


def cancel_is_always_late(shard: Shard, op: spec.Cancel, context: Context) -> Any:
    """A task that waits is said to have finished."""
    task = shard.tasks.get(op.id)
    if task is not None and task.state == State.SCHEDULED:
        return shard, ("FINISHED", task.revision, task.incarnation)
    return queue.cancel(shard, op, context)


def promote_is_early(shard: Shard, op: spec.Promote, context: Context) -> tuple[Shard, Any]:
    """What is due within 90 ms is ready now."""
    return queue.promote(shard, op, context._replace(now_ms=context.now_ms + 90))


def promote_takes_ready_ones(shard: Shard, op: spec.Promote, context: Context) -> Any:
    """Read, then removed in two steps: what is ready is promoted once more."""
    shard, result = queue.promote(shard, op, context)
    for task in queue.index(shard, State.READY)[:1]:
        shard, _ = queue.move(shard, task, State.READY, task.due_ms, promotion=task.promotion + 1)
    return shard, result


def retrieve_shares(shard: Shard, op: spec.Retrieve, context: Context) -> tuple[Shard, Any]:
    """What is leased is leased to another."""
    for task in queue.index(shard, State.LEASED)[:1]:
        shard, _ = queue.move(shard, task, State.READY, task.due_ms)
    return queue.retrieve(shard, op, context)


def retrieve_forgets_its_requests(shard: Shard, op: spec.Retrieve, context: Context) -> Any:
    """A repeat of a Retrieve leases something else."""
    return queue.retrieve(shard, op, context._replace(request_id=""))


def with_its_token(step: Step) -> Step:
    def any_token(shard: Shard, op: Any, context: Context) -> tuple[Shard, Any]:
        task = shard.tasks.get(op.id)
        if task is not None and task.state == State.LEASED:
            op = replace(op, token=task.token)
        return step(shard, op, context)

    any_token.__name__ = f"{step.__name__}_needs_no_token"
    return any_token


def nack_revives(shard: Shard, op: spec.Nack, context: Context) -> tuple[Shard, Any]:
    """A late nack brings a finished task back."""
    task = shard.tasks.get(op.id)
    if task is not None and task.state == State.SUCCEEDED and task.settled[0] == op.token:
        shard, task = queue.move(
            shard, task, State.SCHEDULED, context.now_ms, due_ms=context.now_ms, settled=(b"", "")
        )
        return shard, ("OK", task.state, task.revision, task.due_ms)
    return queue.nack(shard, op, context)


def ack_is_forgotten(shard: Shard, op: spec.Ack, context: Context) -> tuple[Shard, Any]:
    """An ack is answered and has no effect."""
    return shard, queue.ack(shard, op, context)[1]


def reap_forgets_the_attempt(shard: Shard, op: spec.Reap, context: Context) -> tuple[Shard, Any]:
    """A lease that expired does not count."""
    after, result = queue.reap(shard, op, context)
    for task in after.tasks.values():
        if task.revision != shard.tasks[task.id].revision and task.attempt:
            after = set_task(after, task.id, attempt=task.attempt - 1)
    return after, result


def nack_without_backoff(shard: Shard, op: spec.Nack, context: Context) -> tuple[Shard, Any]:
    """A nack is tried again at once."""
    return queue.nack(shard, replace(op, delay_ms=op.delay_ms or 0), context)


def snooze_is_early(shard: Shard, op: spec.Snooze, context: Context) -> tuple[Shard, Any]:
    """A snoozed task says when it is due, and stands in the index as due at once."""
    after, result = queue.snooze(shard, op, context)
    if result[0] == "OK" and after.tasks[op.id].state == State.SCHEDULED:
        after = set_task(after, op.id, at_ms=context.now_ms)
    return after, result


def snooze_burns_an_attempt(shard: Shard, op: spec.Snooze, context: Context) -> Any:
    """A snoozed lease counts."""
    after, result = queue.snooze(shard, op, context)
    task = after.tasks.get(op.id)
    if task is not None and task.revision != shard.tasks[op.id].revision:
        after = set_task(after, op.id, attempt=task.attempt + 1)
    return after, result


def run_again_makes_two(shard: Shard, op: spec.RunAgain, context: Context) -> tuple[Shard, Any]:
    """A repeat of what was answered makes another run."""
    kept = {key: value for key, value in shard.records.items() if key[0] != "next"}
    task = shard.tasks.get(op.id)
    known = ("next", op.token.hex(), op.id) in shard.records
    if known and task is not None and task.state in {State.SCHEDULED, State.READY}:
        shard = set_task(shard._replace(records=kept), op.id, token=op.token)
    return queue.run_again(shard, op, context)


def ack_counts_nothing(shard: Shard, op: spec.Ack, context: Context) -> tuple[Shard, Any]:
    """The counter of what succeeded is not moved."""
    after, result = queue.ack(shard, op, context)
    counts = {**after.counts, "succeeded": shard.counts.get("succeeded", 0)}
    return after._replace(counts=counts), result


MUTATIONS: list[tuple[type, Step, str]] = [
    (spec.Enqueue, enqueue_is_dropped, "G2"),
    (spec.Promote, promote_takes_ready_ones, "G3"),
    (spec.Cancel, cancel_is_forgotten, "G4"),
    (spec.Cancel, cancel_of_leased_is_done, "G4"),
    (spec.Cancel, cancel_is_always_late, "G4"),
    (spec.Promote, promote_is_early, "G5"),
    (spec.Retrieve, retrieve_shares, "G7"),
    (spec.Ack, with_its_token(queue.ack), "G8"),
    (spec.Extend, with_its_token(queue.extend), "G8"),
    (spec.Nack, nack_revives, "G8"),
    (spec.Ack, ack_is_forgotten, "G9"),
    (spec.Reap, reap_forgets_the_attempt, "G10"),
    (spec.Nack, nack_without_backoff, "G10"),
    (spec.Snooze, with_its_token(queue.snooze), "G8"),
    (spec.Snooze, snooze_is_early, "G5"),
    (spec.Snooze, snooze_burns_an_attempt, "G10"),
    (spec.RunAgain, with_its_token(queue.run_again), "G8"),
    (spec.RunAgain, run_again_makes_two, "G13"),
    (spec.Ack, ack_counts_nothing, "G11"),
    (spec.Enqueue, enqueue_ignores_tombstones, "G13"),
    (spec.Retrieve, retrieve_forgets_its_requests, "G13"),
]


def explanation(step: Step, history: SyntheticHistory) -> str:
    """Why a history is VALID although a mutation had an effect that replies show; "" if it is not.

    Each leaves the judge no way to tell.
    """
    if step is enqueue_ignores_tombstones and history.settings.retention_ms < HOUR_MS:
        return "once its retention is over, an id may be used again"
    promoted = [entry for entry in history.journal if entry["op"] == "promote"]
    if step is snooze_is_early and all(each["at_ms"] >= each["due_ms"] for each in promoted):
        return "it was promoted when it was due, only in another order within its batch"
    if step is retrieve_forgets_its_requests:
        return "which Retrieve has made a lease is open, or the shard was in trouble"
    if step.__name__.endswith("_needs_no_token"):
        return "a request with the right token followed sooner than clocks can be compared"
    return ""


@contextmanager
def mutated(
    kind: type, step: Step, effects: Callable[[bool], None] | None = None
) -> Iterator[None]:
    """The specification with another step for one kind of operation.

    Args:
        effects: called where the other step has another outcome, with whether it did nothing.
    """
    right = queue.TRANSITIONS[kind]

    def watched(shard: Shard, op: Any, context: Context) -> tuple[Shard, Any]:
        after, result = step(shard, op, context)
        if effects is not None and (after, result) != right(shard, op, context):
            effects(after.tasks == shard.tasks)
        return after, result

    with mock.patch.dict(queue.TRANSITIONS, {kind: watched}):
        yield
