"""The coverage of the short search: which transitions of a task have run with which options.

Transitions and options are read from the shards before and after a request, never from the plan
of a case.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from models.key_limits import has_slot, is_waiting
from models.operations import HELD, Policy, State
from models.queue import Shard, Task, effective
from tests.stateful.dump import HEADERS_MARK

DEBOUNCED = b"debounced"
"""The payload that only a debounce before the transition writes."""
OPTIONS = (
    "no options", "headers", "policy", "deadline", "key", "debounced", "snoozed", "result",
    "key_limit", "slot and waiter", "full key", "waiting",
)  # fmt: skip
"""``options_of`` defines these."""
NEEDS = {
    "expire": "deadline", "lease overdue": "deadline", "cancel key": "key", "revoke key": "key",
}  # fmt: skip
"""The actions that find a task only by one of its options."""


class Transition(NamedTuple):
    """A change of a task. ``state`` is the task's state before, or None for a free id."""

    state: State | None
    source: str
    action: str
    outcome: str

    def __str__(self) -> str:
        return f"{self.source}: {self.action} -> {self.outcome}"


def transition_of(action: str, task_id: str, before: Shard, after: Shard) -> Transition | None:
    """Return how an action has changed a task, or None if the task is unchanged."""
    old, new = before.tasks.get(task_id), after.tasks.get(task_id)
    if old == new:
        return None
    outcome = [_describe(after, new)]
    if old and new and old.incarnation != new.incarnation:
        outcome.append("new task")
    outcome += sorted(name for name, by in after.events.items() if by > before.events.get(name, 0))
    return Transition(old and old.state, _describe(before, old), action, ", ".join(outcome))


def _describe(shard: Shard, task: Task | None) -> str:
    if task is None:
        return "absent"
    marks = {
        "followed": task.successor,
        "marked": task.cancel_requested,
        "under a purge": effective(shard, task) != task,
        f"result {task.result_status.lower()}": task.result_status != "NONE",
    }
    return ", ".join([task.state.name.lower(), *(mark for mark in marks if marks[mark])])


def options_of(task_id: str, before: Shard, after: Shard) -> set[str]:
    """Return the options of a transition's task. A new task stands in for a tombstone."""
    found = {"result"} if any(task.result for task in before.tasks.values()) else set()
    candidates = (before.tasks.get(task_id), after.tasks.get(task_id))
    task = next((each for each in candidates if each and each.state in HELD), None)
    if task is None:
        return found
    peers = [each for each in before.tasks.values() if each.id != task_id and each.key == task.key]
    has_waiter = any(map(is_waiting, peers))
    holds = {
        "no options": not task.key and not task.expire_after_ms,
        "headers": task.content.startswith(HEADERS_MARK),
        "policy": task.policy != Policy(),
        "deadline": task.deadline_ms,
        "key": task.key and not task.key_limit,
        "debounced": task.content.endswith(DEBOUNCED),
        "snoozed": task.snoozes,
        "key_limit": task.key_limit and not peers,
        "slot and waiter": has_slot(task) and has_waiter,
        "full key": task.key_limit and has_waiter and any(map(has_slot, peers)),
        "waiting": is_waiting(task),
    }
    return found | {option for option in holds if holds[option]}


def why_impossible(transition: Transition, option: str) -> str:
    """Return why no task can make this transition with this option, or "" if a task can."""
    state, _, action, outcome = transition
    uses_token = action.startswith(("ack", "run again", "withdraw"))
    rules = {
        "a tombstone keeps only a result": outcome == "absent"
        and state not in HELD
        and option != "result",
        "a new task has no history": state not in HELD and option in {"debounced", "snoozed"},
        "the action needs an option": action in NEEDS and option == "no options",
        "only a ready task waits": state != State.READY and option == "waiting",
        "a leased task has a slot": state == State.LEASED and option == "full key",
        "a retrieve passes over a waiting task": action in {"lease", "lease overdue"}
        and option in {"full key", "waiting"},
        "a task that has ended has no slot": (state is None or state > State.LEASED)
        and option == "slot and waiter",
        "a scheduled task with a slot was never leased": state == State.SCHEDULED
        and uses_token
        and option == "slot and waiter",
    }
    return next((reason for reason in rules if rules[reason]), "")


class Coverage:
    """The options with which each transition has run."""

    def __init__(self) -> None:
        self.reached: defaultdict[Transition, set[str]] = defaultdict(set)

    def add(self, transition: Transition, options: Iterable[str] = ()) -> None:
        """Record a transition that the specification allows, and the options that it ran with."""
        self.reached[transition].update(options)

    def missing(self) -> list[str]:
        """Name the possible pairs that have not run."""
        return [
            f"{transition} with {option}"
            for transition, reached in self.reached.items()
            for option in OPTIONS
            if option not in reached and not why_impossible(transition, option)
        ]

    def report(self) -> str:
        """Return a table with a row for each transition and a column for each option."""
        lines, reasons = ["  ".join([*OPTIONS, "transition"])], {}
        for transition, reached in sorted(self.reached.items(), key=lambda item: str(item[0])):
            cells = []
            for option in OPTIONS:
                cell = "x" if option in reached else "MISSING"
                if option not in reached and (reason := why_impossible(transition, option)):
                    cell = str(reasons.setdefault(reason, len(reasons) + 1))
                cells.append(cell.center(len(option)))
            lines.append("  ".join([*cells, str(transition)]))
        lines += ["x: reached", *(f"{n}: impossible, as {reason}" for reason, n in reasons.items())]
        count = sum(map(len, self.reached.values()))
        lines.append(
            f"{len(self.reached)} transitions, {len(OPTIONS)} options: "
            f"reached {count} of {count + len(self.missing())} possible pairs"
        )
        return "\n".join(lines)
