"""Judges the library's Worker: compares what it did with each lease to the store's journal."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise, takewhile
from typing import NamedTuple

from chaos.history.journal import Entry
from chaos.simulation.outcome import Finding
from chaos.simulation.worker_log import PROMPT_S, TICK_S, Deliveries, Delivery, End, store_s
from ddq.worker import Verdict

RULE = "worker"
MAX_ATTEMPTS = 3
DELAY_MS = 250
"""The delay that a handler asks for in a Retry, a Snooze or a next run."""
SLACK_S = 0.25
"""Covers a pause between two ticks, and a late reply whose age the Worker cannot know."""

_REPORTS = {
    None: {"release", "snooze"},  # The Worker snoozes a suspect that must wait for its round.
    End.RETURNS: {"ack"},
    End.RUNS_AGAIN: {"ack", "run_again"},
    End.RAISES: {"nack"},
    End.RETRIES: {"nack"},
    End.GIVES_UP: {"nack"},
    End.SNOOZES: {"snooze"},
}
_CONFIRMED = {
    Verdict.ACKED: "ack",
    Verdict.NACKED: "nack",
    Verdict.DEAD: "nack",
    Verdict.SNOOZED: "snooze",
    Verdict.RELEASED: "release",
}


class Lease(NamedTuple):
    """The entries that begin and end a lease, and its task's entries up to the next lease."""

    first: Entry
    last: Entry
    later: list[Entry]

    @property
    def report(self) -> Entry | None:
        """Return the entry of the Worker's report. An ack also counts after the expiry."""
        ops = {*_CONFIRMED.values(), "run_again"}
        reports = (each for each in (self.last, *self.later) if each.op in ops)
        return next(reports, None)


def judge(
    entries: Sequence[Entry], deliveries: Deliveries, *, clocks_agree: bool
) -> Iterator[Finding]:
    """Yield the broken rules. A jump of a clock voids those that compare times with the store's."""
    leases = dict(_leases(entries))
    known = {(entry.id, entry.revision) for entry in entries}
    for (task, revision), delivery in deliveries.items():
        at_s, problems = delivery.received_s, []
        if lease := leases.get((task, revision)):
            at_s = store_s(lease.last.at_ms)
            problems += [*_wrong_reports(lease, delivery), *_wrong_verdicts(lease, delivery)]
            problems += _wrong_times(lease, delivery) if clocks_agree else ()
        elif (task, revision) not in known:
            problems.append("the store does not have that lease")
        for problem in problems:
            summary = f"task {task} reached {delivery.life} at {delivery.received_s:.3f} s: "
            yield Finding(at_s, RULE, summary + problem)
    runs = Counter(task for (task, _), each in deliveries.items() if each.is_once)
    for (task, _), each in deliveries.items():
        if each.is_once and runs[task] > 1:
            yield Finding(each.began_s, RULE, f"task {task} has at_most_once, but ran twice")


def _leases(entries: Sequence[Entry]) -> Iterator[tuple[tuple[str, int], Lease]]:
    """Yield each lease that has ended, under each revision that a reply may have shown."""
    by_task: dict[str, list[Entry]] = {}
    for entry in entries:
        by_task.setdefault(entry.id, []).append(entry)
    for task, history in by_task.items():
        held: list[Entry] = []
        for at, entry in enumerate(history, 1):
            if entry.after == "leased":
                held.append(entry)
                continue
            for each in held:
                later = takewhile(lambda following: following.op != "lease", history[at:])
                yield (task, each.revision), Lease(held[0], entry, [*later])
            held = []


def _wrong_reports(lease: Lease, delivery: Delivery) -> Iterator[str]:
    """The request that ends a lease must say how the handler ended."""
    last, end, life = lease.report, delivery.end, delivery.life
    if last is None:
        return
    allowed = {*_REPORTS.get(end, ())} if end or delivery.began_s == math.inf else set()
    if end is End.IS_STOPPED and delivery.told_s >= delivery.began_s + life.max_run_s:
        allowed.add("nack")
    # An error at the instant of the stop request may be the handler's reaction to that request.
    if end in {End.IS_STOPPED, End.RAISES} and delivery.told_s >= life.overtime_s:
        allowed.add("nack" if delivery.is_once else "release")
    what = f"its handler {end or ('still ran' if delivery.began_s < math.inf else 'never began')}"
    if last.op not in allowed:
        yield f"{what}, but the Worker sent '{last.op}'"
        return
    if last.after == "cancelled":
        return
    is_final = end is End.GIVES_UP or delivery.is_once or lease.first.attempt >= MAX_ATTEMPTS
    # A retry whose backoff ends after the task's deadline makes the task dead too.
    may_expire = bool(lease.first.deadline_ms) and not is_final
    if last.op == "nack" and (last.after == "dead") != is_final and not may_expire:
        yield f"{what} in attempt {lease.first.attempt}, and the task became {last.after}"
    if end is End.RUNS_AGAIN and all(each.op != "enqueue" for each in lease.later):
        yield f"{what}, which was not enqueued"
    is_delayed = end in {End.RETRIES, End.SNOOZES} and last.after == "scheduled"
    if is_delayed and abs(last.due_ms - last.at_ms - DELAY_MS) > 1:
        yield f"{what} with a delay of {DELAY_MS} ms, but got {last.due_ms - last.at_ms} ms"


def _wrong_verdicts(lease: Lease, delivery: Delivery) -> Iterator[str]:
    """The application must be told the truth."""
    verdict, op = delivery.verdict, (lease.report or lease.last).op
    if verdict is None:
        return
    is_denied = verdict is Verdict.LOST and op == "ack" and delivery.end is End.RETURNS
    if is_denied or _CONFIRMED.get(verdict, op) not in {op, "ack" if op == "run_again" else op}:
        yield f"the Worker's verdict was {verdict.name}, but the lease ended by '{op}'"


def _wrong_times(lease: Lease, delivery: Delivery) -> Iterator[str]:
    """A handler runs only within its lease and its limits, and a healthy Worker keeps its lease."""
    life, last, began_s = delivery.life, lease.last, delivery.began_s
    leased_s, ended_s = store_s(lease.first.at_ms), store_s(last.at_ms)
    is_healthy = life.was_healthy(leased_s, ended_s + life.lease_s)
    if last.reaps and is_healthy and delivery.received_s <= leased_s + PROMPT_S:
        yield f"its lease expired by {ended_s:.3f} s, although all calls got prompt replies"
    if began_s == math.inf:
        return
    grants, told_s = delivery.grants, min(delivery.told_s, life.process.loop.now_s)
    expiry_s = max(expiry_s for at_s, expiry_s in grants if at_s <= began_s)
    deadline_s = store_s(lease.first.deadline_ms) if lease.first.deadline_ms else math.inf
    if began_s > min(expiry_s, deadline_s) + SLACK_S:
        yield f"its handler began at {began_s:.3f} s, after its lease or its deadline"
    limits_s = [
        ("max_run was over", began_s + life.max_run_s, told_s),
        ("the grace period was over", life.overtime_s, told_s),
    ]
    for (_, expiry_s), (renewed_s, _) in pairwise([*grants, (math.inf, math.inf)]):
        limits_s.append(("its lease had expired", expiry_s, min(renewed_s, told_s)))
    for why, limit_s, until_s in limits_s:
        if life.awake_s(limit_s + SLACK_S) + SLACK_S < until_s:
            yield f"its handler was not asked to stop when {why}, at {limit_s:.3f} s"
    if life.awake_s(delivery.refused_s + TICK_S) + 2 * TICK_S < told_s:
        yield f"its handler continued after a heartbeat was refused at {delivery.refused_s:.3f} s"
    is_early = delivery.told_s < min(began_s + life.max_run_s, life.overtime_s)
    if delivery.end is End.IS_STOPPED and is_early and not (last.reaps or last.op == "cancel"):
        yield f"its handler was stopped at {delivery.told_s:.3f} s without a cause"
