"""Groups the lines of an application's log by task, and finds the calls that concern each task.

Here a *task* is the work that one enqueue requested. Several tasks may use the same id of the
queue, one after another.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from chaos.checker.end_to_end.findings import Calm
from chaos.history import application as lines

UNKNOWN_EFFECT_MS = 20_000
"""A call that ended with an unknown outcome may still take effect this long afterwards. The value
covers the request's timeout plus clock skew."""
SERIES_AHEAD_MS = 55_000
"""When a series (a recurring task) is first set up, its occurrences are enqueued at least this far
ahead."""
SERIES_RUNS = "runs of series"
REVOKING = frozenset({"revoke", "revoke_key", "purge", "delete_topic"})
"""Calls that remove a task even while it is leased."""
_FOLLOW = "DEBOUNCE_OR_FOLLOW"
_REMOVING = REVOKING | {"cancel", "cancel_key", "DEBOUNCE", _FOLLOW, "REPLACE_IF_SCHEDULED"}
_REMOVING_DEAD = frozenset({"delete_dead", "delete_all_dead", "REPLACE_IF_FINISHED"})
_FINAL = (_REMOVING | _REMOVING_DEAD) - {"cancel_key", "delete_all_dead"}
"""Once one of these calls is confirmed, no matching task that was enqueued before it may run."""


@dataclass(eq=False, slots=True)
class Request:
    """An enqueue or another call, with its result.

    Attributes:
        op: the call's operation; for an enqueue, its ``on_conflict``.
        queue_id: the id in the queue; "" for a call on a key or a whole topic.
        position: the index in the log, which lists requests in the order in which they were made.
    """

    name: str
    op: str
    topic: str
    queue_id: str
    sent_ms: float
    delay_ms: int = 0
    client: int = 0
    position: int = 0
    key: str = ""
    expire_after_ms: int = 0
    result: lines.Result | None = None

    @property
    def ok(self) -> bool:
        """Return whether the request was confirmed."""
        return self.result is not None and self.result.outcome == "ok"

    @property
    def failed(self) -> bool:
        """Return whether the request certainly had no effect."""
        return self.result is not None and self.result.outcome == "failed" and not self.marks

    @property
    def marks(self) -> bool:
        """Return whether this cancel found a task running, and so made that attempt its last."""
        return self.op == "cancel" and self.result is not None and self.result.error == "TaskLeased"

    @property
    def may_follow(self) -> bool:
        """Return whether this enqueue may have become the successor of a running task."""
        has_replaced = self.result is not None and self.ok and not self.result.running
        return self.op == _FOLLOW and not has_replaced

    @property
    def answered_ms(self) -> float:
        """Return the time of the result; infinity if there is no result."""
        return self.result.at_ms if self.result is not None else math.inf

    def is_queued_before(self, other: Request) -> bool:
        """Return whether one client was given this request before ``other``, for one id or key."""
        if self.queue_id and other.queue_id:
            same = self.queue_id == other.queue_id
        else:
            same = bool(self.key) and self.key == other.key
        return same and 0 < self.client == other.client and self.position < other.position

    @property
    def deadline_ms(self) -> tuple[float, float]:
        """Return the earliest and the latest time at which the task of an enqueue expires."""
        if not self.expire_after_ms:
            return math.inf, math.inf
        latest_ms = self.answered_ms + (0 if self.ok else UNKNOWN_EFFECT_MS)
        span_ms = self.delay_ms + self.expire_after_ms
        return self.sent_ms + span_ms, latest_ms + span_ms

    def precedes(self, other: Request) -> bool:
        """Return whether this request's effect, if any, certainly preceded that of ``other``."""
        if not (self.ok or self.failed or self.marks):
            return self.answered_ms + UNKNOWN_EFFECT_MS < other.sent_ms
        return self.answered_ms < other.sent_ms or self.is_queued_before(other)


@dataclass(eq=False, slots=True)
class Run:
    """One run of a handler.

    Attributes:
        verdict, settled_ms: how and when the delivery was settled; "" and infinity if not logged.
        killed_ms: when the process was killed, if that happened before the delivery was settled.
        prefetched_ms: how long the task waited for a slot in its worker; set by Holdups.
    """

    start: lines.Start
    end: lines.End | None = None
    verdict: str = ""
    settled_ms: float = math.inf
    killed_ms: float = math.inf
    prefetched_ms: float = 0.0

    @property
    def ended_ms(self) -> float:
        """Return when the handler stopped running."""
        return self.end.at_ms if self.end is not None else self.killed_ms

    @property
    def over_ms(self) -> float:
        """Return when the worker was done with the delivery, as far as the log says."""
        return self.settled_ms if self.verdict else self.ended_ms

    @property
    def transfers_ms(self) -> list[tuple[float, float]]:
        """Return the intervals in which the lease, and later the result, were in flight."""
        delivery = self.start.leased_ms or self.start.at_ms, self.start.at_ms - self.prefetched_ms
        return [delivery, (self.ended_ms, self.settled_ms)] if self.verdict else [delivery]

    @property
    def asked_delay_ms(self) -> int | None:
        """Return the delay that the handler requested, if its nack or snooze was confirmed."""
        is_confirmed = self.verdict in {"nacked", "snoozed"}
        return self.end.delay_ms if self.end is not None and is_confirmed else None


@dataclass(eq=False, slots=True)
class Task:
    """One task.

    Attributes:
        calls: the other requests on its id, and the calls on its key and on its whole topic.
        optional: whether the queue may drop or skip the task.
        unstarted: the deliveries that were settled without a run of the handler.
    """

    name: str
    request: Request | None = None
    crc: int = 0
    optional: bool = False
    at_most_once: bool = False
    runs: list[Run] = field(default_factory=list)
    ends: list[lines.End] = field(default_factory=list)
    acks: list[lines.Acked] = field(default_factory=list)
    calls: list[Request] = field(default_factory=list)
    unstarted: list[lines.Settled] = field(default_factory=list)

    @property
    def acknowledged(self) -> bool:
        """Return whether the queue confirmed that it has this task."""
        request = self.request
        if request is None or request.result is None or not request.ok:
            return False
        # With on_conflict RETURN_EXISTING, "not created" may mean that another task has the id. In
        # the other modes, it means that an earlier attempt of this request created the task.
        return request.result.created or request.op != "RETURN_EXISTING"

    @property
    def successes(self) -> int:
        """Return how often the task's handler succeeded."""
        return sum(end.outcome == "ok" for end in self.ends)

    @property
    def topic(self) -> str:
        """Return the task's topic; "" if neither its producer nor a worker logged it."""
        if self.runs:
            return self.runs[0].start.topic
        result = self.request.result if self.request is not None else None
        return result.topic if result is not None else ""

    def reached_by(self, ops: Iterable[str]) -> list[Request]:
        """Return the calls of these kinds that may have affected the task."""
        return [
            call
            for call in self.calls
            if call.op in ops
            and not call.failed
            and not (self.request is not None and call.precedes(self.request))
        ]


class Log:
    """The log of one run.

    Attributes:
        requests: the requests by topic and queue id, in the order in which they were made.
        key_calls: the calls on keys, by topic and key.
        processes: for each producer or worker process, the events of its start and of its signals.
        lease_ms: each topic's lease duration, which is the longest that a delivery had left.
    """

    def __init__(self, events: Iterable[lines.Event], calm: Calm | None) -> None:
        self.tasks: dict[str, Task] = {}
        self.topics: dict[str, lines.Topic] = {}
        self.series: list[lines.Series] = []
        self.occurrences: list[lines.Occurrence] = []
        self.requests: defaultdict[tuple[str, str], list[Request]] = defaultdict(list)
        self.key_calls: defaultdict[tuple[str, str], list[Request]] = defaultdict(list)
        self.processes: defaultdict[str, list[lines.Ready | lines.Signalled]] = defaultdict(list)
        self.lease_ms: defaultdict[str, float] = defaultdict(float)
        self.inventory: lines.Inventory | None = None
        self.counts: Counter[str] = Counter()
        self._calm = calm
        self._unanswered: defaultdict[tuple[str, str], list[Request]] = defaultdict(list)
        for position, event in enumerate(events):
            self._read_request(position, event)
            self._read_run(event)
            self._read_other(event)
            if isinstance(event, lines.Start):
                self.lease_ms[event.topic] = max(self.lease_ms[event.topic], event.lease_ms)
        for task in list(self.tasks.values()):
            task.runs.sort(key=lambda run: run.start.at_ms)
            self._add_next_run(task)
        for series in self.series:
            self._add_occurrences(series)
        for task in self.tasks.values():
            if (own := task.request) is not None:
                on_id = self.requests.get((own.topic, own.queue_id), [])
                on_topic = self.requests.get((own.topic, ""), [])
                on_key = self.key_calls.get((own.topic, own.key), [])
                task.calls = [call for call in (*on_id, *on_key, *on_topic) if call is not own]

    def is_in_calm(self, task: Task) -> bool:
        """Return whether a task was enqueued in the calm phase."""
        return bool(self._calm and task.request and task.request.sent_ms in self._calm)

    def was_stopping(self, run: Run) -> bool:
        """Return whether a run's worker got a signal between the lease and the end of the run."""
        begun_ms = run.start.leased_ms or run.start.at_ms
        return any(
            isinstance(note, lines.Signalled) and begun_ms <= note.at_ms <= run.ended_ms
            for note in self.processes[run.start.process]
        )

    def may_return(self, task: Task) -> bool:
        """Return whether a retried enqueue may have recreated the task after a topic deletion."""
        return not self.is_in_calm(task) and bool(task.reached_by({"delete_topic"}))

    def may_have_died(self, task: Task) -> bool:
        """Return whether a task may have been a dead letter."""
        died = any(run.verdict in {"dead", "lost", "unknown", ""} for run in task.runs)
        expires = task.request is not None and task.request.expire_after_ms > 0
        # Outside the calm phase, lost replies can use up the attempts without any run.
        return died or expires or not self.is_in_calm(task)

    def removers(self, task: Task) -> list[Request]:
        """Return the calls that may have cancelled, replaced or deleted a task."""
        ops = _REMOVING | _REMOVING_DEAD if self.may_have_died(task) else _REMOVING
        return task.reached_by(ops)

    def final_calls(self, task: Task) -> list[Request]:
        """Return the confirmed calls after which a task must not run.

        Each of these calls either removed the task or found it already gone.
        """
        own = task.request
        if own is None or self.may_return(task):
            return []
        # A cancel succeeds only if it finds a task. If no other enqueue used this id, the cancel
        # found this task, even if the order of the two requests is unknown. Enqueues are told apart
        # by their op, which is their on_conflict mode in upper case.
        is_alone = not any(call.op.isupper() for call in task.calls)
        return [
            call
            for call in task.reached_by(_FINAL)
            if not call.may_follow
            if call.ok and ((own.ok and own.precedes(call)) or (is_alone and call.op == "cancel"))
        ]

    def _task(self, name: str) -> Task:
        if name not in self.tasks:
            self.tasks[name] = Task(name)
        return self.tasks[name]

    def _read_request(self, position: int, event: lines.Event) -> None:
        match event:
            case lines.Enqueue():
                kind, op, queue_id = "enqueue", event.on_conflict or "FAIL", event.task or event.id
                request = Request(event.id, op, event.topic, queue_id, event.at_ms, event.delay_ms)
                request.client, request.key = event.client, event.key
                request.expire_after_ms = event.expire_after_ms
                task = self._task(event.id)
                task.request, task.crc, task.at_most_once = request, event.crc, event.at_most_once
            case lines.Cancel():
                kind, request = "cancel", Request(event.id, "cancel", "", event.id, event.at_ms)
            case lines.Call():
                kind = "call"
                request = Request(event.id, event.op, event.topic, event.task, event.at_ms)
                request.delay_ms, request.client = event.delay_ms, event.client
                request.key = event.key
            case lines.Result() if waiting := self._unanswered[event.op, event.id]:
                request = waiting.pop(0)
                request.result = event
                if event.op == "call" and request.ok:
                    self.counts[f"calls of {request.op}"] += 1
                    self.counts["cancels by key"] += bool(request.key)
                return
            case _:
                return
        request.position = position
        if kind == "call" and request.key:
            self.key_calls[request.topic, request.key].append(request)
        else:
            self.requests[request.topic, request.queue_id].append(request)
        self._unanswered[kind, request.name].append(request)

    def _read_run(self, event: lines.Event) -> None:
        if not isinstance(event, lines.Start | lines.End | lines.Acked | lines.Settled):
            return
        task = self._task(event.id)
        if isinstance(event, lines.Start):
            task.runs.append(Run(event))
            return
        key = event.process, event.run
        run = next((r for r in task.runs[::-1] if (r.start.process, r.start.run) == key), None)
        if isinstance(event, lines.End):
            task.ends.append(event)
            if run is not None:
                run.end = event
            return
        if isinstance(event, lines.Acked):
            task.acks.append(event)
            self.counts[f"acks of the {event.process}"] += 1
        if run is not None:
            run.verdict = event.verdict if isinstance(event, lines.Settled) else "acked"
            run.settled_ms = event.at_ms
        elif isinstance(event, lines.Settled):
            task.unstarted.append(event)

    def _read_other(self, event: lines.Event) -> None:
        match event:
            case lines.Topic():
                self.topics[event.name] = event
            case lines.Series():
                self.series.append(event)
            case lines.Occurrence():
                self.occurrences.append(event)
                self.counts[SERIES_RUNS] += 1
            case lines.Count():
                self.counts[event.name] += 1
            case lines.Inventory(error=""):
                self.inventory = event
                self.counts["dead letters"] = len(event.exhausted) + len(event.dead)
                self.counts["tasks expired"] = len(event.expired)
            case lines.Ready() | lines.Signalled():
                self.processes[event.process].append(event)
        if isinstance(event, lines.Signalled) and event.signal == "SIGKILL":
            for run in (run for task in self.tasks.values() for run in task.runs):
                if run.start.process == event.process and not run.verdict:
                    run.killed_ms = min(run.killed_ms, event.at_ms)

    def _add_next_run(self, task: Task) -> None:
        """If the task's handler returned ``RunAgain``, add the follow-up run as a task of its own.

        The queue enqueues the follow-up together with the ack, so a confirmed ack confirms both.
        """
        end = next((end for end in task.ends if end.next_id), None)
        if end is None or task.request is None:
            return
        own, following = task.request, self._task(end.next_id)
        following.crc = end.next_crc
        following.request = Request(end.next_id, "FAIL", own.topic, own.queue_id, end.at_ms)
        following.request.delay_ms = end.delay_ms or 0
        if task.acks:
            following.request.result = _confirmed(following.request, task.acks[0].at_ms)

    def _add_occurrences(self, series: lines.Series) -> None:
        """Add a task for each occurrence of a series that ran or was certainly enqueued.

        The occurrences within ``SERIES_AHEAD_MS`` of the first one that ran were enqueued together
        with it, so they count as confirmed.
        """
        named = (name.partition("@") for name in self.tasks)
        seen_ms = {int(due) for name, _, due in named if name == series.name}
        seen_ms = {due_ms for due_ms in seen_ms if due_ms % series.every_ms == 0}
        first_ms = min(seen_ms, default=0)
        certain_ms = range(first_ms, first_ms and first_ms + SERIES_AHEAD_MS, series.every_ms)
        for due_ms in {*seen_ms, *certain_ms}:
            task = self._task(f"{series.name}@{due_ms}")
            task.request = Request(task.name, "FAIL", series.topic, "", due_ms)
            task.optional = series.skips_stale
            self.counts["occurrences handled"] += min(1, task.successes)
            if due_ms in certain_ms:
                task.request.result = _confirmed(task.request, due_ms)


def _confirmed(request: Request, at_ms: float) -> lines.Result:
    return lines.Result("enqueue", request.name, "ok", topic=request.topic, at_ms=at_ms)
