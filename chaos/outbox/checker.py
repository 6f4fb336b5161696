"""Checks the evidence of an outbox run. The checker is pure, and shares no code with ddq."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from enum import StrEnum

from chaos.checker.end_to_end import ROUNDING_MS
from chaos.checker.verdict import Anomaly, Found
from chaos.outbox.evidence import FAR_MS, LEASE_MS, TOPIC, Evidence, Fault, Request

MIN_COUNT = 5
"""How often a run must meet each situation that a rule needs."""


class Violation(StrEnum):
    """The kinds of violation."""

    LOST = "lost"
    ROLLED_BACK = "effect without a commit"
    INVISIBLE = "ran before its row was visible"
    EARLY = "early"
    TWICE = "took effect twice"
    STALE = "an older debounce won"
    NOT_CANCELLED = "not cancelled"
    LEFT = "left in the outbox"
    CRASHED = "crashed"


_Violations = Iterator[tuple[Violation, str]]


class _Facts:
    """Indexes of the evidence.

    Attributes:
        tasks: the committed enqueues and debounces, in order.
        removers: for a task's name, the first later request that cancels or replaces the task.
        incarnations: for a request's name, the incarnations that ran or were ever listed.
        relayed_ms: for a request's name, a time by which the request had taken effect.
        overtaken_ms: for a task's name, when a later task of its id first ran or was listed.
    """

    def __init__(self, evidence: Evidence) -> None:
        self.requests = {each.name: each for each in evidence.requests}
        self.tasks: list[Request] = []
        self.removers: dict[str, Request] = {}
        live: dict[str, Request] = {}
        for request in (self.requests[name] for name in evidence.committed):
            ids = [request.task_id]
            if request.kind == "cancel by key":
                ids = [each.task_id for each in live.values() if each.key == request.key]
            self.removers |= {live.pop(each).name: request for each in ids if each in live}
            if request.kind in {"enqueue", "debounce"}:
                live[request.task_id] = request
                self.tasks.append(request)
        self.incarnations: defaultdict[str, set[int]] = defaultdict(set)
        for run in evidence.runs:
            self.incarnations[run.request].add(run.incarnation)
        for name, incarnation in (evidence.held or {}).items():
            self.incarnations[name].add(incarnation)
        for sample in evidence.samples or ():
            for name, incarnation in sample.scheduled.items():
                self.incarnations[name].add(incarnation)
        self.relayed_ms = dict(self._relayed_ms(evidence))
        self.overtaken_ms = dict(self._overtaken_ms(evidence))

    def _relayed_ms(self, evidence: Evidence) -> Iterator[tuple[str, int]]:
        pending: set[Request] = set()
        for sample in evidence.samples or ():
            pending |= {self.requests[name] for name in sample.committed if name in self.requests}
            # A relay drops a row that a later row overrides, so the later row must be gone too.
            waiting = set(sample.waiting)
            done = {each for each in pending if waiting.isdisjoint((each.task_id, each.key))}
            yield from ((each.name, sample.begin_ms) for each in done)
            pending -= done

    def _overtaken_ms(self, evidence: Evidence) -> Iterator[tuple[str, float]]:
        seen = [(run.at_ms, run.request) for run in evidence.runs]
        seen += [(each.end_ms, name) for each in evidence.samples or () for name in each.scheduled]
        first_ms = {name: at_ms for at_ms, name in sorted(seen, reverse=True)}
        by_id: dict[str, float] = {}
        for task in reversed(self.tasks):
            later_ms = by_id.get(task.task_id, math.inf)
            yield task.name, later_ms
            by_id[task.task_id] = min(later_ms, first_ms.get(task.name, math.inf))


def check(evidence: Evidence) -> Found:
    """Return the violations, and the reasons why the run proves too little."""
    facts = _Facts(evidence)
    anomalies = [
        Anomaly(kind, detail, TOPIC)
        for rule in (_wrong_starts, _wrong_effects, _survivors, _missing_timers, _wrong_end)
        for kind, detail in rule(evidence, facts)
    ]
    anomalies += (Anomaly(Violation.CRASHED, each) for each in evidence.crashes)
    counts = _situations(evidence, facts)
    unknown = [
        *evidence.problems,
        *(["the drain did not finish"] if evidence.held is None else []),
        *(f"this fault did not happen: {each}" for each in Fault if each not in evidence.faults),
        *(
            f"{name}: {n}, but {MIN_COUNT} are needed"
            for name, n in counts.items()
            if n < MIN_COUNT
        ),
    ]
    counts["runs that were a later attempt"] = sum(run.attempt > 1 for run in evidence.runs)
    return Found(anomalies, unknown, counts, len(evidence.requests))


def has_met_all_situations(evidence: Evidence) -> bool:
    """Return whether the traffic so far is enough for a verdict."""
    return min(_situations(evidence, _Facts(evidence)).values()) >= MIN_COUNT


def _wrong_starts(evidence: Evidence, facts: _Facts) -> _Violations:
    tasks = {task.name: task for task in facts.tasks}
    for run in evidence.runs:
        if task := tasks.get(run.request):
            if not run.is_visible:
                yield Violation.INVISIBLE, f"attempt {run.attempt} of {_named(task)}"
            if (early_ms := task.at_ms + task.delay_ms - run.at_ms) > ROUNDING_MS:
                yield Violation.EARLY, f"{_named(task)} ran {early_ms} ms before its due time"


def _wrong_effects(evidence: Evidence, facts: _Facts) -> _Violations:
    for name in sorted(facts.incarnations.keys() - set(evidence.committed)):
        yield Violation.ROLLED_BACK, f"{name} ran or is scheduled, but is not in the database"
    previous: dict[str, Request] = {}
    for task in facts.tasks:
        if not (found := facts.incarnations.get(task.name)):
            continue
        # A redelivery is another attempt of the same incarnation.
        if len(found) > 1:
            yield Violation.TWICE, f"{_named(task)} has the incarnations {sorted(found)}"
        older, previous[task.task_id] = previous.get(task.task_id), task
        if older and max(facts.incarnations[older.name]) >= min(found):
            yield Violation.STALE, f"{_named(older)} did not take effect before {task.name}"


def _survivors(evidence: Evidence, facts: _Facts) -> _Violations:
    """Yield the tasks that ran or were scheduled when a later request must have removed them."""
    for name, remover in facts.removers.items():
        task = facts.requests[name]
        if name in facts.incarnations and _has_survived(evidence, facts, task, remover):
            kind = Violation.STALE if remover.kind == "debounce" else Violation.NOT_CANCELLED
            yield kind, f"{_named(task)} survived {_named(remover)}"


def _has_survived(evidence: Evidence, facts: _Facts, task: Request, remover: Request) -> bool:
    if task.name in (evidence.held or ()) or remover.transaction == task.transaction:
        return True
    runs = [run for run in evidence.runs if run.request == task.name]
    due_ms, overtaken_ms = task.at_ms + task.delay_ms, facts.overtaken_ms[task.name]
    removed_ms = min(overtaken_ms, facts.relayed_ms.get(remover.name, math.inf))
    if removed_ms + ROUNDING_MS < due_ms:
        later = (each for each in evidence.samples or () if each.begin_ms >= removed_ms)
        return bool(runs) or any(task.name in sample.scheduled for sample in later)
    # The task may have been leased before its remover was relayed. Its handler can then start after
    # a later task of the id only if the worker stalled until the lease had expired.
    return any(
        overtaken_ms + ROUNDING_MS < min(run.at_ms, run.expire_ms or due_ms + LEASE_MS)
        for run in runs
    )


def _missing_timers(evidence: Evidence, facts: _Facts) -> _Violations:
    """Yield long timers that were absent between their relay and the request that removes them."""
    may_be_leased: set[str] = set()
    for task in facts.tasks:
        if task.delay_ms != FAR_MS:
            may_be_leased.add(task.task_id)
        # The successor of a leased task is not listed. _wrong_end checks the last task of an id.
        if task.task_id in may_be_leased or not (remover := facts.removers.get(task.name)):
            continue
        since_ms = facts.relayed_ms.get(task.name, math.inf)
        if any(
            task.name not in sample.scheduled
            for sample in evidence.samples or ()
            if since_ms <= sample.begin_ms and sample.end_ms < remover.at_ms
        ):
            yield Violation.LOST, f"{_named(task)} was gone before {_named(remover)}"


def _wrong_end(evidence: Evidence, facts: _Facts) -> _Violations:
    for row in evidence.outbox:
        yield Violation.LEFT, row
    if evidence.held is None:
        return
    explained = {*facts.removers, *evidence.held, *(run.request for run in evidence.runs)}
    for task in facts.tasks:
        if task.name not in explained:
            yield Violation.LOST, f"{_named(task)} has neither run nor is it scheduled"


def _situations(evidence: Evidence, facts: _Facts) -> dict[str, int]:
    removals = Counter(
        remover.kind
        for name, remover in facts.removers.items()
        if facts.requests[name].delay_ms == FAR_MS
        and facts.requests[name].transaction != remover.transaction
    )
    sampled = {name for sample in evidence.samples or () for name in sample.scheduled}
    listed = {"tasks listed before their removal": len(sampled & facts.removers.keys())}
    return {
        "requests committed": len(evidence.committed),
        "requests rolled back": len(evidence.requests) - len(evidence.committed),
        "handler runs": len(evidence.runs),
        "long timers debounced": removals["debounce"],
        "long timers cancelled by id": removals["cancel"],
        "long timers cancelled by key": removals["cancel by key"],
        **({} if evidence.samples is None else listed),
    }


def _named(request: Request) -> str:
    return f"{request.name} ({request.kind} {request.task_id or request.key})"
