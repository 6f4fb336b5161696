"""Edits that give tasks a key with a limit, and then keep or break G16."""

from __future__ import annotations

from tests.chaos.edits.base import Edited, TaskTrace
from tests.chaos.edits.registry import edit, legal


def _leased_together(run: Edited, *limits: int, keys: str = "kkk") -> list[TaskTrace]:
    """Give these limits to tasks that one shard had leased at once, in the order of the leases."""
    by_shard: dict[tuple[str, int], dict[str, TaskTrace]] = {}
    for entry in run.journal:
        task = run.tasks[entry["topic"], entry["id"]]
        leased = by_shard.setdefault((task.topic, entry["shard"]), {})
        leased.pop(task.id, None)
        if entry["to"] == "leased" and [call.op for call in task.calls] == ["enqueue", "ack"]:
            leased[task.id] = task
        if len(leased) == len(limits):
            break
    for task, limit, key in zip(leased.values(), limits, keys[: len(limits)], strict=True):
        for told in (task.calls[0].request, *(lease for _, lease in task.leases)):
            told.update(key=key, key_limit=limit)
    return list(leased.values())


@legal("A key may have as many leases as its limit.")
def three_leases_with_a_limit_of_three(run: Edited) -> None:
    _leased_together(run, 3, 3, 3)


@legal("The largest limit counts.")
def a_second_lease_with_a_larger_limit(run: Edited) -> None:
    _leased_together(run, 1, 2)


@legal("A task without a limit takes no slot.")
def a_second_lease_without_a_limit(run: Edited) -> None:
    _leased_together(run, 1, 0)


@legal("Each key has its own slots.")
def one_lease_for_each_of_two_keys(run: Edited) -> None:
    _leased_together(run, 1, 1, keys="kl")


@edit("G16", "The key has one slot.")
def two_leases_with_a_limit_of_one(run: Edited) -> None:
    _leased_together(run, 1, 1)


@edit("G16", "The key has two slots.")
def three_leases_with_a_limit_of_two(run: Edited) -> None:
    _leased_together(run, 2, 2, 2)


@edit("G16", "The limits of a key's tasks do not add up.")
def three_leases_with_limits_of_one_and_two(run: Edited) -> None:
    _leased_together(run, 1, 2, 2)


@edit("G16", "An enqueue without a reply sets a limit too.")
def a_second_lease_of_an_unconfirmed_enqueue(run: Edited) -> None:
    enqueue = _leased_together(run, 1, 1)[1].calls[0]
    enqueue.end.update(type="info", reply={"error": "OUTCOME_UNKNOWN"})


@edit("G16", "The enqueue asked for a limit, and the task has none.")
def a_key_limit_that_was_dropped(run: Edited) -> None:
    del _leased_together(run, 1)[0].leases[0][1]["key_limit"]


@edit("G16", "The task has a larger limit than its enqueue asked for.")
def a_key_limit_that_grew(run: Edited) -> None:
    _leased_together(run, 1)[0].leases[0][1]["key_limit"] = 256


@edit("G16", "No task is ready or leased after the drain.")
def a_slot_after_the_drain(run: Edited) -> None:
    next(iter(run.final["topics"].values()))["slots"] = ["\x02k\x00a"]


@edit("G16", "A damaged task blocks its key.")
def a_slot_that_a_damaged_task_keeps(run: Edited) -> None:
    run.final["damaged_slots"] = {"unreadable-state": True, "unreadable-payload": False}
