"""Judges a run: reads it, resolves unknown outcomes, measures gates, and checks the promises."""

from __future__ import annotations

import gc
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain
from pathlib import Path
from types import MappingProxyType
from typing import Any, Literal

import msgspec

from chaos.checker import crashes, end_to_end
from chaos.checker.bounds import Bounds
from chaos.checker.clock_step import ClockStep, doubts
from chaos.checker.cross_checks.links import inconsistent_entries
from chaos.checker.cross_checks.lists import false_lists
from chaos.checker.cross_checks.refusals import false_refusals
from chaos.checker.cross_checks.replies import false_replies
from chaos.checker.cross_checks.unasked import unasked_changes
from chaos.checker.excuses.takeovers import takeovers
from chaos.checker.facts.availability import longest_outages, served
from chaos.checker.facts.spans import Spans
from chaos.checker.gates import Gate, measure, required_gates
from chaos.checker.inference.resolve import Resolution, resolve
from chaos.checker.promises import CHECKERS, Checker, Need
from chaos.checker.promises.g06_bounded_lateness import excused_share, longest_recovery_ms
from chaos.checker.rules.recoveries import round_results, starved_faults
from chaos.checker.search.explained import unexplained
from chaos.checker.search.search import TooLargeError
from chaos.checker.verdict import Anomaly, Found, Verdict
from chaos.checker.view import MS, RunView, seconds
from chaos.history.application import Event, read_events
from chaos.history.journal import Journal, read_journal
from chaos.history.logs import Logs, missing_logs, read_logs
from chaos.history.notes import TopicSettings
from chaos.history.reader import BadHistoryError, History, read_history
from chaos.history.replies import Replies, read_replies
from chaos.history.run_folder import Final, Run
from chaos.history.waits import WaitSample, read_waits
from models.promises import BY_ID

MAX_LISTED_ANOMALIES = 100
"""How many anomalies of one promise a result lists. The counts include all of them."""

_NO_GATES: Mapping[str, float] = MappingProxyType({})
_OF_LATENESS = frozenset({"G6", "G14"})
CHECKS: Mapping[str, tuple[str, str]] = {
    **{each.id: (each.name, each.sentence) for each in BY_ID.values()},
    end_to_end.ID: (end_to_end.NAME, end_to_end.SENTENCE),
    crashes.ID: (crashes.NAME, crashes.SENTENCE),
}
"""The name and the sentence of each promise, and of the two checks that have no number."""


class PromiseResult(msgspec.Struct):
    """The outcome of one promise.

    Attributes:
        anomaly_count: the number of anomalies; one task can cause several.
        broken_count: the number of tasks with an anomaly. An anomaly of a whole shard or topic
            counts as one task.
        lost_lineage_count, broken_in_lost_lineage_count: the same two counts, but only for the
            anomalies that involve a write which a failover lost (``Anomaly.lost_lineage``).
        late_count: the number of anomalies in which ddq only took too long.
    """

    id: str
    name: str
    verdict: Literal["VALID", "UNKNOWN", "INVALID"]
    judged: int = 0
    anomaly_count: int = 0
    lost_lineage_count: int = 0
    anomalies: list[dict[str, Any]] = msgspec.field(default_factory=list)
    unknown: list[str] = msgspec.field(default_factory=list)
    figures: dict[str, Any] = msgspec.field(default_factory=dict)
    broken_count: int = 0
    broken_in_lost_lineage_count: int = 0
    late_count: int = 0


class Results(msgspec.Struct):
    """The verdict on a run and its evidence, as saved in ``results.json``."""

    verdict: Literal["VALID", "UNKNOWN", "INVALID"]
    promises: list[PromiseResult]
    gates: list[Gate] = msgspec.field(default_factory=list)
    problems: list[str] = msgspec.field(default_factory=list)
    bounds: Bounds = msgspec.field(default_factory=Bounds)
    events: int = 0
    operations: dict[str, int] = msgspec.field(default_factory=dict)
    unknowns: dict[str, int] = msgspec.field(default_factory=dict)
    failovers: int = 0
    outage_ms: dict[str, float] = msgspec.field(default_factory=dict)
    tasks: int = 0
    seconds: float = 0.0
    excused_share: float = 0.0
    recovery_ms: int = 0
    rounds: list[dict[str, Any]] = msgspec.field(default_factory=list)
    left_out: list[str] = msgspec.field(default_factory=list)

    @property
    def exit_code(self) -> int:
        """Return the exit code for the verdict."""
        return Verdict[self.verdict].exit_code

    @property
    def late(self) -> list[str]:
        """Return the ids of the promises that ddq broke by taking too long."""
        return [each.id for each in self.promises if each.late_count]

    @property
    def lost_or_wrong(self) -> list[str]:
        """Return the ids of the promises that have an anomaly other than lateness."""
        wrong = (each.id for each in self.promises if each.anomaly_count > each.late_count)
        return [each for each in wrong if each != crashes.ID]

    @property
    def harm(self) -> str:
        """Summarize the anomalies, as in ``lost or wrong: G2; late: G6``; "" if there are none."""
        late, wrong = ", ".join(self.late), ", ".join(self.lost_or_wrong)
        has_crashed = any(each.id == crashes.ID and each.anomaly_count for each in self.promises)
        graver = [f"lost or wrong: {wrong}"] * bool(wrong) + [
            f"crashed: {crashes.ID}"
        ] * has_crashed
        return "; ".join(graver + [f"{'' if graver else 'only '}late: {late}"] * bool(late))


def write_results(run: Run, results: Results) -> None:
    """Write ``results.json`` into the run's folder."""
    run.results.write_bytes(msgspec.json.format(msgspec.json.encode(results)))


class Judgement(msgspec.Struct):
    """The results, and the view of the run from which a report is drawn."""

    results: Results
    view: RunView


def judge(
    run: Run, bounds: Bounds | None = None, checkers: Iterable[Checker] = CHECKERS
) -> Judgement:
    """Judge the run that is saved in a folder.

    Raises:
        BadHistoryError: one of its files cannot be read, so there is no verdict.
    """
    with _collector_off():
        started, limited = time.perf_counter(), run.limited_journal
        history, final = read_history(run.history), run.read_final()
        phases = {note.value.phase for note in history.notes if note.op == "phase"}
        if final is not None and "load" in phases and "end" not in phases:
            # Judged against the store's final state, the missing requests would look like losses.
            raise BadHistoryError(
                f"{run.history.name} stops before the end of the run; copy the whole file again"
            )
        judgement = judge_history(
            history,
            read_journal(run.journal) if run.journal.exists() else None,
            final,
            bounds=bounds or Bounds(),
            checkers=checkers,
            required=required_gates(run.schedule),
            problems=[*run.read_problems(), *missing_logs(run)],
            waits=read_waits(run.waits),
            application=read_events(run.application) if run.application.exists() else None,
            limited_journal=read_journal(limited) if limited.exists() else None,
            replies=read_replies(run.replies),
            logs=read_logs(run, history.run.wall_ms),
        )
        judgement.results.seconds = round(time.perf_counter() - started, 3)
    return judgement


def judge_history(
    history: History,
    journal: Journal | None,
    final: Final | None,
    *,
    bounds: Bounds,
    checkers: Iterable[Checker] = CHECKERS,
    required: Mapping[str, float] = _NO_GATES,
    problems: Iterable[str] = (),
    waits: Iterable[WaitSample] = (),
    application: Iterable[Event] | None = None,
    limited_journal: Journal | None = None,
    replies: Replies | None = None,
    logs: Logs | None = None,
) -> Judgement:
    """Judge a history that is already in memory.

    Args:
        journal: the journal of the surviving shards, or None.
        final: the store's contents after the drain; None if there was no drain.
        required: the minimum for each coverage gate, by name.
        problems: failures of the run itself; any of them rules out VALID.
        waits: samples of how long the run's processes waited for a CPU.
        application: the log of the end-to-end application; None if the run had none.
        limited_journal: the journal of the application's topics with delivery limits, or None.
        replies: the log of the replies that were lost and the leases that servers sent, or None.
        logs: the lines that the run's processes logged, or None.
    """
    view = RunView(history, journal, final, bounds, waits=waits)
    view.limited_journal, view.replies, view.logs = limited_journal, replies, logs or {}
    if application is not None:
        # If a fault shifted a clock, it may be behind at the enqueue and ahead at the delivery, so
        # a task may appear early by twice the allowed clock error.
        wall_ms, spells = view.run.wall_ms, view.wrong_clocks.intervals
        shifted_ms = Spans((wall_ms + begin // MS, wall_ms + end // MS) for begin, end in spells)
        early_ms = 2 * bounds.clock_error_ms if spells else end_to_end.ROUNDING_MS
        calm = _calm_of_application(view)
        view.application = end_to_end.check(
            application, early_ms, calm, shifted_ms, old_release=view.run.old_release
        )
    unknowns = resolve(view)
    gates = measure(view, unknowns, dict(required))
    return Judgement(_results(view, unknowns, gates, checkers, problems), view)


def _calm_of_application(view: RunView) -> end_to_end.Calm | None:
    """Return the calm phase in wall-clock time, as in the application's log; None if absent."""
    (begin_ns, end_ns), wall_ms = view.calm, view.run.wall_ms
    if begin_ns == end_ns:
        return None

    def waits_of(
        begin_ms: float, end_ms: float, kinds: Sequence[str], workers: Collection[str]
    ) -> float:
        since_ns, until_ns = round((begin_ms - wall_ms) * MS), round((end_ms - wall_ms) * MS)
        return view.waits.start_ms(since_ns, until_ns, kinds, workers)

    begin_ms, end_ms = wall_ms + begin_ns / MS, wall_ms + end_ns / MS
    excused = [
        (wall_ms + since // MS, wall_ms + till // MS) for since, till in takeovers(view.history)
    ]
    return end_to_end.Calm(
        begin_ms, end_ms, view.bounds.lateness_ms, takeovers_ms=excused, waits_of=waits_of
    )


def judge_journal(path: Path, max_attempts: int | None = None) -> Judgement:
    """Judge a journal without a history, for example one from production.

    Args:
        max_attempts: the limit in every task's retry policy. If None, attempts are not checked.

    Raises:
        BadHistoryError: the journal cannot be read.
    """
    with _collector_off():
        journal = read_journal(path)
        view = RunView(History([], [], []), journal, None, Bounds(), journal_alone=True)
        if not journal.entries:
            journal.problems.append(f"{path.name}: the journal has no entries")
        if max_attempts is not None:
            for topic in {entry.topic for entry in journal.entries}:
                view.run.topics[topic] = TopicSettings(journal=True)
                view.run.topics[topic].policy.max_attempts = max_attempts
        readers = [checker for checker in CHECKERS if checker.reads_journal]
        return Judgement(_results(view, Resolution(), [], readers), view)


def _results(
    view: RunView,
    unknowns: Resolution,
    gates: list[Gate],
    checkers: Iterable[Checker],
    of_the_run: Iterable[str] = (),
) -> Results:
    found = {checker.promise: _run(view, checker) for checker in checkers}
    if view.history.ops:
        _cross_check(view, found)
    history, step = view.history, ClockStep(view)
    for one in found.values():
        step.set_aside(one)
    problems = [*step.problems, *history.problems, *of_the_run, *starved_faults(view)]
    if view.journal is not None:
        problems += view.journal.problems
    if not view.journal_alone and all(served(op) is not True for op in history.ops):
        problems.append("no operation succeeded: nothing was proved")
    promises = [_promise(promise, one) for promise, one in found.items()]
    if view.application is not None:
        promises.append(_end_to_end(view, view.application, step))
    if view.logs:
        promises.append(_promise(crashes.ID, crashes.check(view)))
    verdict = max([Verdict.VALID, *(Verdict[promise.verdict] for promise in promises)])
    if problems or not all(gate.met for gate in gates):
        verdict = max(verdict, Verdict.UNKNOWN)
    outcomes: dict[str, int] = {}
    for op in history.ops:
        outcomes[op.outcome] = outcomes.get(op.outcome, 0) + 1
    rounds = round_results(view, Spans(each for one in found.values() for each in one.late_spans))
    return Results(
        verdict=_name(verdict),
        promises=promises,
        gates=gates,
        problems=problems,
        bounds=view.bounds,
        events=history.events,
        operations=outcomes,
        unknowns={
            "all": unknowns.unknown,
            "applied": unknowns.applied,
            "absent": unknowns.absent,
            "open": unknowns.open,
        },
        failovers=len(view.timeline.failovers_ns),
        outage_ms={kind: ns / 1e6 for kind, ns in sorted(longest_outages(history.ops).items())},
        tasks=len(view.grouped.cases),
        excused_share=excused_share(view),
        recovery_ms=max([longest_recovery_ms(view), *map(_recovery_ms, rounds)]),
        rounds=rounds,
        left_out=[note.value.what for note in history.notes if note.op == "left_out"],
    )


def _recovery_ms(row: Mapping[str, Any]) -> int:
    if row["writes_s"] is None:
        return int(row["ended_ns"] - row["healed_ns"]) // MS
    return int(row["writes_s"] * 1_000)


def _run(view: RunView, checker: Checker) -> Found:
    missing = []
    if Need.REPLIES in checker.needs and not view.history.ops and not view.journal_alone:
        missing.append(Need.REPLIES)
    if Need.JOURNAL in checker.needs and view.journal is None:
        missing.append(Need.JOURNAL)
    if Need.DRAIN in checker.needs and view.final is None:
        missing.append(Need.DRAIN)
    if missing:
        return Found(unknown=[f"needs {need.value}, which this run lacks" for need in missing])
    try:
        found = checker.check(view)
    except Exception as error:  # noqa: BLE001 - a checker's crash is not a verdict
        return Found(unknown=[f"the checker crashed: {type(error).__name__}: {error}"])
    if Need.JOURNAL in checker.needs and view.journal is not None:
        found.unknown += view.journal.problems
    found.unknown += view.history.problems
    return found


def _cross_check(view: RunView, found: dict[str, Found]) -> None:
    """Check the tasks for which the promises' own rules found nothing, and add to ``found``.

    The cross-checks (chaos/checker/cross_checks) compare replies with the journal. The search
    (chaos/checker/search) looks for an order of a task's operations that explains its replies.

    A task that already has an anomaly is skipped, unless it was only late: lateness does not
    explain a false reply. These checks can report under any promise, so they do not run if the
    caller selected only some promises.
    """
    if len(found) < len(CHECKERS):
        return
    anomalies = [anomaly for one in found.values() for anomaly in one.anomalies]
    named = {(a.topic, a.task) for a in anomalies if a.promise not in _OF_LATENESS}

    def tell(anomaly: Anomaly) -> None:
        if (anomaly.topic, anomaly.task) not in named:
            named.add((anomaly.topic, anomaly.task))
            found[anomaly.promise].anomalies.append(anomaly)

    unasked = list(unasked_changes(view))
    _name_rejected_requests(unasked, found)
    for anomaly in chain(
        false_replies(view),
        false_refusals(view),
        unasked,
        inconsistent_entries(view),
        false_lists(view),
    ):
        tell(anomaly)
    for case in view.cases:
        if (case.topic, case.id) in named:
            continue
        try:
            wrong = unexplained(view, case)
        except TooLargeError:
            found["G4"].unknown.append(
                f"task {case.name}: the search for a valid order of its replies gave up after "
                f"{view.bounds.search_nodes} tries"
            )
        else:
            if wrong is not None:
                tell(wrong)


def _name_rejected_requests(unasked: Iterable[Anomaly], found: dict[str, Found]) -> None:
    """Add to a task's anomalies that a request took effect although it got a definite error.

    The promises' own rules see only the consequence, such as a second delivery after a failed nack.
    """
    # An unasked change has an event only if a rejected request explains it.
    causes = {(each.topic, each.task): each for each in unasked if each.events}
    for one in found.values():
        for position, anomaly in enumerate(one.anomalies):
            cause = causes.get((anomaly.topic, anomaly.task))
            if cause is not None and not set(cause.events) <= set(anomaly.events):
                summary = f"{anomaly.summary}; {cause.summary}"
                one.anomalies[position] = replace(anomaly, summary=summary)


def _promise(promise: str, found: Found) -> PromiseResult:
    return PromiseResult(
        id=promise,
        name=CHECKS[promise][0],
        verdict=_name(found.verdict),
        judged=found.looked_at,
        anomaly_count=len(found.anomalies),
        lost_lineage_count=sum(anomaly.lost_lineage for anomaly in found.anomalies),
        anomalies=[format_anomaly(anomaly) for anomaly in found.anomalies[:MAX_LISTED_ANOMALIES]],
        unknown=found.unknown,
        figures=found.figures,
        broken_count=_broken_count(found.anomalies),
        broken_in_lost_lineage_count=_broken_count(a for a in found.anomalies if a.lost_lineage),
        late_count=sum(anomaly.is_late for anomaly in found.anomalies),
    )


def _broken_count(anomalies: Iterable[Anomaly]) -> int:
    return len({(each.topic, each.task) if each.task else each for each in anomalies})


def _end_to_end(view: RunView, found: end_to_end.Findings, step: ClockStep) -> PromiseResult:
    """Convert the end-to-end findings to a ``PromiseResult``, with times from the run's start."""
    anomalies, violations, doubted = [], [], []
    for violation in found.violations:
        at_ms, kind, task, detail = violation
        at_ns = round((at_ms - view.run.wall_ms) * MS)
        summary = f"{end_to_end.ID} {kind} at {seconds(at_ns)}: {task} {detail}"
        if step.affects(at_ns):
            doubted.append(summary)
            continue
        violations.append(violation)
        witnesses = {"events": [], "entries": [], "lost_lineage": False}
        anomalies.append(
            {"summary": summary, "topic": "", "task": task, "at_ns": at_ns} | witnesses
        )
    unknown = [] if found.complete else ["the application's queue was not inspected at the end"]
    unknown += doubts(doubted)
    kinds = Counter(violation.kind for violation in violations)
    return PromiseResult(
        id=end_to_end.ID,
        name=end_to_end.NAME,
        verdict="INVALID" if anomalies else "UNKNOWN" if unknown else "VALID",
        judged=found.counts["tasks acknowledged"],
        anomaly_count=len(violations),
        late_count=kinds[end_to_end.Kind.LATE],
        broken_count=len({violation.task for violation in violations}),
        anomalies=anomalies[:MAX_LISTED_ANOMALIES],
        unknown=unknown,
        figures={
            "violations": {kind.value: kinds[kind] for kind in end_to_end.Kind},
            "counts": dict(sorted(found.counts.items())),
        },
    )


def format_anomaly(anomaly: Anomaly) -> dict[str, Any]:
    """Return an anomaly in the form that ``results.json`` and the reports use."""
    name, _ = CHECKS[anomaly.promise]
    return {
        "summary": f"{anomaly.promise} {name}: {anomaly.summary}",
        "topic": anomaly.topic,
        "task": anomaly.task,
        "events": list(anomaly.events),
        "entries": list(anomaly.entries),
        "lost_lineage": anomaly.lost_lineage,
        **({"at_ns": anomaly.at_ns} if anomaly.at_ns else {}),
    }


def _name(verdict: Verdict) -> Literal["VALID", "UNKNOWN", "INVALID"]:
    names: dict[Verdict, Literal["VALID", "UNKNOWN", "INVALID"]] = {
        Verdict.VALID: "VALID",
        Verdict.UNKNOWN: "UNKNOWN",
        Verdict.INVALID: "INVALID",
    }
    return names[verdict]


@contextmanager
def _collector_off() -> Iterator[None]:
    """Turn off garbage collection: a history has no cycles, and scanning it wastes time."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


__all__ = [
    "CHECKS",
    "BadHistoryError",
    "Judgement",
    "PromiseResult",
    "Results",
    "judge",
    "judge_history",
    "judge_journal",
    "write_results",
]
