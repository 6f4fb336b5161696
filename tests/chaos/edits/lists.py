"""Edits of lists: all tasks of a topic in one state."""

from __future__ import annotations

from functools import partial

from tests.chaos.edits.base import Edited
from tests.chaos.edits.registry import edit, legal

SEEN = ("revision", "incarnation", "promotion", "attempt", "run", "due_ms")


def _dead(run: Edited, *, lacks: int = 0, state: str = "dead", twice: bool = False) -> None:
    """A list of the dead tasks, long after the last one died, without so many of them."""
    topic = "mixed1"
    tasks = [
        {"id": task_id, "state": "dead"}
        | {name: run.tasks[topic, task_id].entries[-1][name] for name in SEEN}
        for task_id in run.final["topics"][topic]["held"]["dead"]
    ]
    request = {"topic": topic, "state": state}
    reply = {"tasks": tasks[lacks:] + tasks[:twice]}
    run.insert(run.end_ns + 3_000_000_000, "list", request, reply)


legal("All dead tasks are on the list.", "a_list_of_dead_tasks")(_dead)
edit("G2", "The list of scheduled tasks has dead ones on it.", "a_list_of_another_state")(
    partial(_dead, state="scheduled")
)
edit("G2", "A dead task is twice on a list, and nothing moved.", "a_list_with_one_twice")(
    partial(_dead, twice=True)
)
edit("G2", "A list lacks a task that had been dead for seconds.", "a_list_that_lacks_one")(
    partial(_dead, lacks=1)
)
edit("G2", "The list of dead tasks was empty, and there were five.", "a_list_that_is_empty")(
    partial(_dead, lacks=5)
)


def _beside_a_death(run: Edited, *, times: int) -> None:
    nack = next(entry for entry in run.journal if entry["to"] == "dead")
    task = run.tasks[nack["topic"], nack["id"]]
    call = task.answered("nack")[-1]
    begin_ns, end_ns = call.begin["time_ns"], call.end["time_ns"]
    request = {"topic": task.topic, "state": "dead"}
    seen = {"id": task.id, "state": "dead"} | {name: nack[name] for name in SEEN}
    run.insert(begin_ns, "list", request, {"tasks": [seen] * times}, took_ns=end_ns - begin_ns)


for name, times in (("lacks_it", 0), ("has_it_twice", 2)):
    legal("A task that dies during the call may be missed, or found twice.",
          f"a_list_beside_a_death_that_{name}")(partial(_beside_a_death, times=times))  # fmt: skip
