"""Edits of what operators asked for: redrives, purges and lists of dead tasks."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from tests.chaos.edits.base import Call, Edited, Json, TaskTrace
from tests.chaos.edits.clients import MS
from tests.chaos.edits.registry import edit, legal

TOPIC = "mixed1"
LOST = {"error": "DEADLINE_EXCEEDED", "message": ""}


def _dead(run: Edited) -> list[TaskTrace]:
    """The tasks that the drain left dead."""
    return [run.tasks[TOPIC, task_id] for task_id in run.final["topics"][TOPIC]["held"]["dead"]]


def _end_with(run: Edited, op: str, tasks: Sequence[TaskTrace], count: int) -> Call:
    """After the end of the run these tasks are redriven or purged, and the reply counts so many."""
    answered = [call for call in run.calls() if call.ok and call.reply.get("store_ms")]
    last = max(answered, key=lambda call: int(call.reply["store_ms"]))
    at_ns = run.end_ns
    end_ms = last.reply["store_ms"] + (at_ns - last.end["time_ns"]) // MS
    topic = run.final["topics"][TOPIC]
    after = {"redrive": "scheduled", "purge": "purged"}[op]
    for number, task in enumerate(tasks, 1):
        died = task.entries[-1]
        change = died | {
            "op": op, "from": "dead", "to": after, "at_ms": end_ms + 10,
            "revision": 1_000_000 + number, "lineage": "b" * 16, "owner": "",
            "epoch": max(
                e["epoch"] for e in run.journal
                if (e["topic"], e["shard"]) == (TOPIC, died["shard"])
            ),
        }  # fmt: skip
        if op == "redrive":
            change |= {"run": died["run"] + 1, "attempt": 0, "due_ms": change["at_ms"]}
        run.journal.append(change)
        topic["held"]["dead"].pop(task.id)
        counts = topic["shards"][died["shard"]]
        counts["dead"] -= 1
        counts[after] = counts.get(after, 0) + 1
        if after == "scheduled":
            topic["held"].setdefault(after, {})[task.id] = died["incarnation"]
    request: Json = {"topic": TOPIC}
    return run.insert(at_ns, op, request, {"count": count}, took_ns=20 * MS)


def all_dead(run: Edited, *, op: str, by: int) -> None:
    """All dead tasks; the reply counts so many more."""
    tasks = _dead(run)
    _end_with(run, op, tasks, len(tasks) + by)


for op in ("redrive", "purge"):
    legal(f"The {op} counts what it did.", f"a_{op}_of_all_dead_tasks")(
        partial(all_dead, op=op, by=0)
    )
    edit("G2", f"The {op} counts one task fewer than it changed.", f"a_{op}_that_counts_fewer")(
        partial(all_dead, op=op, by=-1)
    )
    edit("G2", f"The {op} counts one task more than it changed.", f"a_{op}_that_counts_more")(
        partial(all_dead, op=op, by=1)
    )


@edit("G2", "An acknowledged redrive of all dead tasks left one of them as it was.")
def a_redrive_that_leaves_one(run: Edited) -> None:
    _, *others = _dead(run)
    _end_with(run, "redrive", others, len(others))


@edit("G2", "An acknowledged redrive did nothing, and there were dead tasks.")
def a_redrive_of_nothing(run: Edited) -> None:
    _end_with(run, "redrive", (), 0)


@legal("Another purge at the same time may have ended the tasks, and counted them.")
def two_purges_of_which_one_counts(run: Edited) -> None:
    tasks = _dead(run)
    purge = _end_with(run, "purge", tasks, len(tasks))
    run.insert(purge.begin["time_ns"], "purge", purge.request, {"count": 0}, took_ns=20 * MS)


def _seen_purged(run: Edited, task: TaskTrace, entry: Json, at_ns: int) -> None:
    """A read reports the task as purged, and otherwise as this journal entry has it."""
    names = ("revision", "incarnation", "promotion", "attempt", "run", "due_ms")
    reply = {"state": "purged", **{name: entry[name] for name in names}}
    run.insert(at_ns, "get", {"topic": TOPIC, "id": task.id}, reply)


@legal("A task reads as purged, with its old revision, before the purge has removed it.")
def seen_purged_before_its_removal(run: Edited) -> None:
    tasks = _dead(run)
    died = tasks[0].entries[-1]
    purge = _end_with(run, "purge", tasks, len(tasks))
    _seen_purged(run, tasks[0], died, purge.begin["time_ns"] + 2 * MS)


@edit("G2", "A task reads as purged before any purge has begun.")
def seen_purged_before_the_purge(run: Edited) -> None:
    tasks = _dead(run)
    died = tasks[0].entries[-1]
    purge = _end_with(run, "purge", tasks, len(tasks))
    _seen_purged(run, tasks[0], died, purge.begin["time_ns"] - 5 * MS)


@edit("G2", "A task reads as purged during a purge without a reply, and is then redriven.")
def seen_purged_and_then_redriven(run: Edited) -> None:
    tasks = _dead(run)
    died = tasks[0].entries[-1]
    at_ns = _end_with(run, "redrive", tasks, len(tasks)).begin["time_ns"]
    run.insert(at_ns - 9 * MS, "purge", {"topic": TOPIC}, LOST, type="info")
    _seen_purged(run, tasks[0], died, at_ns - 5 * MS)


@legal("A redrive without a reply may have been carried out, or not.")
def a_redrive_without_a_reply(run: Edited) -> None:
    redrive = _end_with(run, "redrive", (), 0)
    redrive.end |= {"type": "info", "reply": LOST}


@legal("In a fault the reply to a part of the request may be lost, and is not counted.")
def a_purge_in_a_fault_that_counts_fewer(run: Edited) -> None:
    tasks = _dead(run)
    purge = _end_with(run, "purge", tasks, 0)
    fault = next(event for event in reversed(run.events) if event["op"] == "fault")
    fault["time_ns"] = purge.begin["time_ns"] - MS
    run.events.sort(key=lambda event: event["time_ns"])
