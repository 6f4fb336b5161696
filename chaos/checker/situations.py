"""Finds which rare situations occurred in a run while the application used each feature.

Most bugs need a pair of a feature and a situation, for example a snooze whose reply is lost. A pair
that no run reaches is untested, however many runs are VALID.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from chaos.checker.end_to_end.log import Log, Run, Task
from chaos.checker.view import MS, RunView
from chaos.history.application import Event, Signalled

IDLE_MS = 2_000
"""A topic is idle after this long without an enqueue or a delivery. The value is the harness's
default ``leader_lease_ms``."""
TOGETHER_MS = 300
"""When deciding whether a request found its topic idle, activity this shortly before the request is
ignored. Otherwise only the first request of a burst would count."""


class Situation(StrEnum):
    """A rare event during the use of a feature."""

    RETRY = "a retry after its effect"
    WORKER_STOP = "a worker's stop"
    LEADER_CHANGE = "a change of leader"
    IDLE_SHARD = "an idle shard"


class Use(NamedTuple):
    """One use of a feature; ``task`` is empty for a call on a key or a topic."""

    topic: str
    task: str
    begin_ms: float
    end_ms: float


Uses = Callable[[Log], Iterable[Use]]


class Feature(NamedTuple):
    """A feature: how to find its uses in the log, and which situations can occur during a use.

    Attributes:
        rpcs: the RPCs whose lost reply makes the feature retry; each includes its batch form.
    """

    uses: Uses
    rpcs: tuple[str, ...]
    situations: tuple[Situation, ...] = tuple(Situation)


def _tasks(fits: Callable[[Log, Task], object]) -> Uses:
    """Select the tasks that ``fits`` accepts. A use lasts from enqueue to the last run's end."""

    def uses(log: Log) -> Iterator[Use]:
        for task in log.tasks.values():
            if (own := task.request) is not None and own.ok and fits(log, task):
                ends_ms = [run.over_ms for run in task.runs if run.verdict]
                end_ms = max(ends_ms, default=own.answered_ms + own.delay_ms)
                yield Use(task.topic, own.queue_id, own.sent_ms, end_ms)

    return uses


def _runs(fits: Callable[[Run], object]) -> Uses:
    return _tasks(lambda _, task: any(run.end is not None and fits(run) for run in task.runs))


def _ended(outcome: str) -> Uses:
    return _runs(lambda run: run.end is not None and run.end.outcome == outcome)


def _enqueued(*on_conflict: str) -> Uses:
    return _tasks(lambda _, task: task.request is not None and task.request.op in on_conflict)


def _changed(*ops: str) -> Uses:
    return _tasks(lambda _, task: any(call.ok for call in task.reached_by(ops)))


def _calls(*ops: str) -> Uses:
    """Select the confirmed calls on a whole topic."""
    return lambda log: (
        Use(call.topic, "", call.sent_ms, call.answered_ms)
        for calls in log.requests.values()
        for call in calls
        if call.op in ops and call.ok
    )


def _is_limited(log: Log, task: Task) -> bool:
    topic = log.topics.get(task.topic)
    return topic is not None and bool(topic.max_leased or topic.max_leases_per_second)


_RETRY_ONLY = (Situation.RETRY,)
_ON_BUSY_TOPICS = (Situation.RETRY, Situation.WORKER_STOP, Situation.LEADER_CHANGE)

FEATURES: Mapping[str, Feature] = {
    "enqueue": Feature(_enqueued("FAIL"), ("Enqueue",)),
    "delivery": Feature(_ended("ok"), ("Retrieve", "StreamRetrieve")),
    "ack": Feature(_ended("ok"), ("Ack",)),
    "retry": Feature(_ended("failed"), ("Nack",)),
    "snooze": Feature(_ended("snoozed"), ("Snooze",)),
    "dead letter": Feature(_ended("dead"), ("Nack",)),
    "run again": Feature(_runs(lambda run: run.end and run.end.next_id), ("RunAgain",)),
    "cancel": Feature(_changed("cancel", "revoke"), ("Cancel",)),
    "reschedule": Feature(_changed("reschedule"), ("Reschedule",)),
    "replacement": Feature(
        _enqueued("DEBOUNCE", "REPLACE_IF_SCHEDULED", "REPLACE_IF_FINISHED"), ("Enqueue",)
    ),
    "deadline": Feature(
        _tasks(lambda _, task: task.request and task.request.expire_after_ms), ("Enqueue",)
    ),
    "cancel by key": Feature(_changed("cancel_key", "revoke_key"), ("CancelByKey",)),
    "lease extension": Feature(
        _runs(lambda run: 0 < run.start.lease_ms < run.ended_ms - run.start.at_ms),
        ("Extend",),
        _ON_BUSY_TOPICS,
    ),
    "task function": Feature(
        _tasks(lambda _, task: task.topic == "functions"), ("Enqueue",), _ON_BUSY_TOPICS
    ),
    "delivery limit": Feature(_tasks(_is_limited), ("Ack",)),
    # An operator's call takes milliseconds, and leaves nothing that a stop could interrupt.
    "pause": Feature(_calls("pause", "resume"), ("PauseTopic", "ResumeTopic"), _RETRY_ONLY),
    "purge": Feature(_calls("purge"), ("PurgeTopic",), _RETRY_ONLY),
    "redrive": Feature(_calls("redrive"), ("RedriveDeadTasks",), _RETRY_ONLY),
    "deletion of dead tasks": Feature(
        _calls("delete_dead", "delete_all_dead"), ("DeleteDeadTask", "DeleteDeadTasks"), _RETRY_ONLY
    ),
    "deletion of a topic": Feature(_calls("delete_topic"), ("DeleteTopic",), _RETRY_ONLY),
}

PAIRS = tuple(
    f"{name} and {situation}" for name, each in FEATURES.items() for situation in each.situations
)
"""The name of every combination of a feature and a situation that can occur."""


def reached_pairs(view: RunView, events: Iterable[Event]) -> list[str]:
    """Return the pairs of ``PAIRS`` that occurred in a run, given its application's log."""
    log = Log(events, None)
    moments = _Moments(view, log)
    found = []
    for name, feature in FEATURES.items():
        uses = list(feature.uses(log))
        found += [
            f"{name} and {situation}"
            for situation in feature.situations
            if any(moments.meets(use, situation, feature.rpcs) for use in uses)
        ]
    return found


class _Moments:
    """The times at which each situation occurred, by the wall clock."""

    def __init__(self, view: RunView, log: Log) -> None:
        self._lost = view.replies.lost if view.replies else []
        changes_ns = [w.begin_ns for w in view.timeline.faults if w.target == "scheduler-leader"]
        changes_ns += [
            note.time_ns
            for note in view.history.notes
            if note.op == "stop" and note.process.startswith("scheduler")
        ]
        notes = (note for notes in log.processes.values() for note in notes)
        self._at_ms = {
            Situation.LEADER_CHANGE: [view.run.wall_ms + at_ns / MS for at_ns in changes_ns],
            Situation.WORKER_STOP: [
                note.at_ms
                for note in notes
                if isinstance(note, Signalled) and note.process != "producer"
            ],
        }
        self._active_ms: defaultdict[str, list[float]] = defaultdict(list)
        for task in log.tasks.values():
            self._active_ms[task.topic] += [run.start.at_ms for run in task.runs]
            self._active_ms[task.topic] += [task.request.sent_ms] if task.request else []
        for times_ms in self._active_ms.values():
            times_ms.sort()

    def meets(self, use: Use, situation: Situation, rpcs: tuple[str, ...]) -> bool:
        """Return whether the situation occurred during the use."""
        if situation is Situation.RETRY:
            return any(
                lost.name.removeprefix("Batch") in rpcs
                and use.begin_ms - 1 <= lost.at_ms <= use.end_ms
                and (use.task in lost.ids or not (use.task and lost.ids))
                for lost in self._lost
            )
        if situation is Situation.IDLE_SHARD:
            active_ms = self._active_ms[use.topic]
            earlier = bisect_left(active_ms, use.begin_ms - TOGETHER_MS)
            return earlier > 0 and active_ms[earlier - 1] < use.begin_ms - IDLE_MS
        return any(use.begin_ms <= at_ms <= use.end_ms for at_ms in self._at_ms[situation])
