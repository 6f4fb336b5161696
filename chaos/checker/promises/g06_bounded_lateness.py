"""G6 bounded lateness: a due task becomes ready soon, according to the journal.

The limit applies to every task, not to a percentile: one task that is five minutes late was
forgotten. An "excuse" is a cause that extends the limit, such as an outage or a paused topic; see
chaos/checker/excuses/. A task that was cancelled or replaced while overdue counts as promoted at
that moment. A wait ends at the task's deadline, if it has one.

Without a journal, the time of delivery stands in for the time at which the task became ready. A
prompt delivery proves that the limit was kept. A late delivery proves nothing, because the task may
have been ready and waiting for a worker.

An expired lease must be requeued within the same limit, because until then no other worker gets the
task of a worker that died.

A debounce (an enqueue with DEBOUNCE or DEBOUNCE_OR_FOLLOW) replaces the waiting task and postpones
it, but not beyond the request's ``debounce_limit_ms``. That time counts from the first enqueue of a
series of replacements in which the task never ran. Past that limit the new task is created overdue,
and its wait begins at its enqueue.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

from chaos.checker.excuses.excuses import ALL_CAUSES
from chaos.checker.excuses.intervals import Cause, Stage
from chaos.checker.excuses.recovery import (
    PROCEDURE_EXTRA_MS,
    recoveries,
    stalls_in_procedures,
)
from chaos.checker.facts import quantiles
from chaos.checker.facts.cases import Case
from chaos.checker.facts.spans import Interval
from chaos.checker.inference.lease_ends import lease_ends_ms
from chaos.checker.rules.chain import PAST
from chaos.checker.rules.overload import may_be_overload, overload_doubt
from chaos.checker.rules.partial_outages import partial_outages
from chaos.checker.rules.recoveries import missed_deadlines
from chaos.checker.rules.successors import broken_successions
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView, seconds
from chaos.history.callers import describe_caller
from chaos.history.journal import Entry
from chaos.history.reader import Op

WORST = 10
"""The maximum number of late tasks to report."""
WAITED = frozenset({"promote", "cancel", "replace", "reschedule", "purge", "refund", "expire_task"})
"""The transitions that end the wait of a scheduled task."""


class Sample(NamedTuple):
    """One measured wait for a scheduler to act on a due task or an expired lease.

    Attributes:
        witness: the journal entry to show as evidence, with its position; None without a journal.
        excused_ms: how late the task may be because of an excuse, such as an outage or a paused
            topic; 0 if none applies.
        waited_ms: how long the scheduler and the store waited for a CPU meanwhile.
    """

    late_ms: float
    excused_ms: float
    due_ms: int
    case: Case
    witness: tuple[int, Entry] | None
    waited_ms: int = 0

    def exceeds(self, bound_ms: int) -> bool:
        """Return whether the wait was longer than the limit and its excuses allow."""
        return self.late_ms > max(bound_ms + self.waited_ms, self.excused_ms)


def check(view: RunView) -> Found:
    """Compare every wait with the limit and its excuses; check recoveries and debounces."""
    found = Found(anomalies=broken_successions(view, "G6"))
    bound_ms = view.bounds.lateness_ms
    samples = judged_waits(view)
    found.looked_at = len(samples)
    healthy = sorted(sample.late_ms for sample in samples if not sample.excused_ms)
    excused = sorted(sample.late_ms for sample in samples if sample.excused_ms)
    for label, late in (("healthy", healthy), ("excused", excused)):
        found.figures[f"lateness {label} (ms)"] = {
            "tasks": len(late),
            "p50": quantile(late, 0.5),
            "p99": quantile(late, 0.99),
            "max": quantile(late, 1.0),
        }
    found.figures["bound (ms)"] = bound_ms
    found.figures["largest share of the run in which a shard was excused"] = excused_share(view)
    slowed = [sample for sample in samples if sample.waited_ms]
    if slowed:
        found.figures["late, and waited for a processor (ms)"] = {
            "tasks": len(slowed),
            "most that was waited": max(sample.waited_ms for sample in slowed),
        }
    beyond = [sample for sample in samples if sample.exceeds(bound_ms)]
    missed_deadlines(view, found)
    partial_outages(view, found)
    if beyond:
        _too_late(view, found, beyond, bound_ms)
    _slow_recoveries(view, found)
    for case in view.cases:
        if any(op.request.debounce_limit_ms for op in case.enqueues):
            _pushed_back(view, found, case)
            _acknowledged_beyond(view, found, case)
    return found


def judged_waits(view: RunView) -> list[Sample]:
    """Return each wait for a scheduler that G6 compares with ``bounds.lateness_ms``."""
    return list(_by_journal(view) if view.journal is not None else _by_delivery(view))


def waits_in_calm(view: RunView) -> int:
    """Return how many waits began and ended in the calm phase, and had no excuse."""
    begin_ns, end_ns = view.calm
    if view.journal is None or begin_ns == end_ns:
        return 0
    return sum(
        begin_ns <= view.store_ns(sample.due_ms) <= end_ns - sample.late_ms * MS
        for sample in _by_journal(view)
        if not sample.excused_ms
    )


def longest_recovery_ms(view: RunView) -> int:
    """Return the longest time from a usable master to the next confirmed write."""
    intervals = (interval for _, interval, _ in recoveries(view.facts))
    return max(((end_ns - begin_ns) // MS for begin_ns, end_ns in intervals), default=0)


def _slow_recoveries(view: RunView, found: Found) -> None:
    """Report shards and servers that confirm no writes for too long although the store is usable.

    The check of lateness alone would miss such a stall if no task became due during it.
    """
    limit_ms = view.bounds.recovery_limit_ms
    found.figures["recovery on a healthy store (ms)"] = _judge_stalls(
        view, found, recoveries(view.facts), limit_ms
    )
    if stalls := list(stalls_in_procedures(view.facts)):
        found.figures["recovery during an operator's procedure (ms)"] = _judge_stalls(
            view, found, stalls, limit_ms + PROCEDURE_EXTRA_MS
        )


def _judge_stalls(
    view: RunView, found: Found, stalls: Iterable[tuple[str, Interval, Op]], limit_ms: int
) -> dict[str, int]:
    """Report each stall that exceeds the limit, and return the figures for the results."""
    longest_ms = 0
    for name, (begin_ns, end_ns), op in stalls:
        took_ms = (end_ns - begin_ns) // MS
        longest_ms = max(longest_ms, took_ms)
        # Recovery is mostly idle waiting, which a busy CPU does not slow down. CPU waits therefore
        # add at most half of the usual limit, unless the run is too overloaded to be VALID anyway.
        waited_ms = view.waits.delivery_ms(begin_ns, end_ns)
        if not view.waits.is_overloaded:
            waited_ms = min(view.bounds.recovery_limit_ms // 2, waited_ms)
        if took_ms > limit_ms + waited_ms:
            summary = (
                f"{name} confirmed no write from {seconds(begin_ns)} to "
                f"{seconds(end_ns)}, although the store was usable; the limit is {limit_ms} ms; "
                f"waiting: {describe_caller(op.process)}"
            )
            found.anomalies.append(
                Anomaly("G6", summary, op.request.topic, events=(op.index,), is_late=True)
            )
    return {"longest": longest_ms, "limit": limit_ms}


def judged_shards(view: RunView) -> list[tuple[str, int]]:
    """Return the topic and number of each shard that has a task in the journal."""
    return sorted({(c.topic, entry.shard) for c in view.cases for _, entry in c.entries[:1]})


def excused_share(view: RunView) -> float:
    """Return the largest share of the run for which any one shard's lateness was excused."""
    shares = (view.excuses.share(*shard) for shard in judged_shards(view))
    # Without a journal no shard is known, but the rounds of a storm excuse all shards alike.
    return round(max(shares, default=view.excuses.share("", 0) if view.excuses.rounds else 0.0), 3)


def _acknowledged_beyond(view: RunView, found: Found, case: Case) -> None:
    """Report a debounce whose reply has a due time more than ``debounce_limit_ms`` ahead."""
    for op in case.enqueues:
        limit_ms = op.request.debounce_limit_ms
        if not limit_ms:
            continue
        if op.ok and op.reply.created and op.reply.due_ms > op.reply.store_ms + limit_ms:
            summary = (
                f"was debounced at {view.at(op)}, {op.reply.store_ms} ms by the store's clock, and "
                f"is due at {op.reply.due_ms} ms, beyond its limit of {limit_ms} ms"
            )
            found.anomalies.append(view.anomaly("G6", summary, case, op))
            return


def _pushed_back(view: RunView, found: Found, case: Case) -> None:
    """Report a debounced task whose due time in the journal exceeds ``debounce_limit_ms``.

    That limit counts from the first enqueue (``since_ms``) of a series of debounces that replaced
    each other. This check begins a new series after a lease or a redrive, and at an enqueue whose
    reply was lost, since its request is then unknown. The store may count from an earlier enqueue,
    so the check can miss a violation but never reports a false one.
    """
    asked = {op.reply.incarnation: op.request for op in case.enqueues if op.ok and op.reply.created}
    since_ms, before, ran = 0, None, True
    for witness in case.entries:
        entry = witness[1]
        if entry.op in {"lease", "redrive"}:
            ran = True
        elif entry.op == "enqueue":
            request = asked.get(entry.incarnation)
            debounced = request is not None and bool(request.debounce_limit_ms)
            if ran or not debounced or before is None or before.op != "replace":
                since_ms = entry.at_ms
            ran = False
            limit_ms = request.debounce_limit_ms or 0 if request is not None else 0
            if debounced and entry.due_ms > max(entry.at_ms, since_ms + limit_ms):
                summary = (
                    f"is due at {entry.due_ms} ms by a debounce, {entry.due_ms - since_ms} ms "
                    f"after the first enqueue at {since_ms} ms; its limit is {limit_ms} ms"
                )
                found.anomalies.append(view.of_entries("G6", summary, witness))
                return
        before = entry


def _too_late(view: RunView, found: Found, late: list[Sample], bound_ms: int) -> None:
    late.sort(key=lambda sample: sample.excused_ms - sample.late_ms)
    if view.journal is None:
        found.unknown.append(
            f"{len(late)} deliveries were later than {bound_ms} ms; without a journal, it is "
            "unknown whether ddq or the workers were late"
        )
        return
    found.late_spans += (_span(view, sample) for sample in late)
    blamed = without_overload(view, found, late)
    for sample in blamed[:WORST]:
        assert sample.witness is not None
        was_due, became = _wait(sample.witness[1])
        excuse = f", of which {sample.excused_ms:.0f} ms are excused" if sample.excused_ms else ""
        if sample.waited_ms:
            excuse += f", {sample.waited_ms} ms of it waiting for a CPU"
        summary = (
            f"{was_due} {sample.due_ms} ms and {became} {sample.late_ms:.0f} ms later{excuse}; "
            f"the limit is {bound_ms} ms, exceeded in {len(blamed)} case(s)"
        )
        found.anomalies.append(view.of_entries("G6", summary, sample.witness).as_late())


def without_overload(view: RunView, found: Found, late: list[Sample]) -> list[Sample]:
    """Return the late waits that no overload explains. The others become a doubt in ``found``."""
    blamed = [one for one in late if not may_be_overload(view, Stage.PROMOTION, *_span(view, one))]
    if doubted := len(late) - len(blamed):
        found.unknown.append(overload_doubt(f"{doubted} task(s) waited too long for a scheduler"))
    return blamed


def _span(view: RunView, sample: Sample) -> Interval:
    due_ns = view.store_ns(sample.due_ms)
    return due_ns, due_ns + round(sample.late_ms * MS)


def _wait(entry: Entry) -> tuple[str, str]:
    """Return the phrases that describe a wait's start and end, given its last journal entry."""
    if entry.reaps:
        return "had a lease until", "was requeued"
    if entry.after == "leased":
        return "had a lease until", "was still leased"
    if entry.after == "scheduled":
        return "was due at", "not ready"
    done = PAST.get(entry.op, entry.op)
    became = "ready" if entry.op == "promote" else f"not ready when it was {done}"
    return "was due at", became


def _by_journal(view: RunView) -> Iterator[Sample]:
    """Yield a sample for each wait for a scheduler that the journal shows.

    A wait ends when the task is promoted, changed while overdue, or requeued after its lease
    expired. Tasks and leases that are still overdue at the end of the run are included.
    """
    assert view.journal is not None
    last_ms = max((entry.at_ms for entry in view.journal.entries), default=0)
    for case in view.cases:
        due_ms = deadline_ms = before = created_ms = 0
        for witness in case.entries:
            entry = witness[1]
            if entry.reaps:
                _, expire_ms = lease_ends_ms(view, case).get(before, (0, 0))
                if expire_ms:
                    yield timed(view, case, witness, (expire_ms, entry.at_ms))
            before = entry.revision
            if entry.op == "enqueue":
                created_ms = entry.at_ms
            if entry.op in WAITED and entry.before == "scheduled":
                # A reschedule or refund entry has the task's new due time. The wait that it ends
                # began at the old due time, which is in the previous entry.
                waited_ms = due_ms if entry.op in {"reschedule", "refund"} else entry.due_ms
                waited_ms = max(waited_ms, created_ms)
                over_ms = min(entry.at_ms, deadline_ms or entry.at_ms)
                if entry.op == "promote" or over_ms > waited_ms:
                    yield timed(view, case, witness, (waited_ms, over_ms))
            due_ms = max(entry.due_ms, created_ms)
            deadline_ms = entry.deadline_ms if entry.after == "scheduled" else 0
        if not case.entries:
            continue
        witness = case.entries[-1]
        if witness[1].after == "leased" and _is_left_leased(view, case):
            _, due_ms = lease_ends_ms(view, case).get(before, (0, 0))
        elif witness[1].after != "scheduled":
            continue
        if due_ms:
            over_ms = max(last_ms, end_of_run_ms(view, due_ms))
            sample = timed(view, case, witness, (due_ms, min(over_ms, deadline_ms or over_ms)))
            if sample.late_ms > view.bounds.lateness_ms:
                yield sample


def end_of_run_ms(view: RunView, since_ms: int) -> int:
    """Return the store's time at the end of the history, extrapolated from ``since_ms``.

    The time of the last journal entry is no substitute, because a stuck scheduler writes no
    entries.
    """
    return int(since_ms + (view.history.end_ns - view.store_span_ns(since_ms)[1]) / MS)


def _is_left_leased(view: RunView, case: Case) -> bool:
    """Return whether the store still has the task as leased after the drain.

    If not, the journal merely lacks the end of the lease, which is not lateness.
    """
    topic = view.final.topics.get(case.topic) if view.final else None
    return topic is not None and case.id in topic.held.get("leased", {})


def timed(
    view: RunView,
    case: Case,
    witness: tuple[int, Entry],
    wait_ms: tuple[int, int],
    causes: frozenset[Cause] = ALL_CAUSES,
) -> Sample:
    """Measure one wait: how late it ended, and how much an outage or other excuse allows.

    Args:
        wait_ms: the store times at which the wait began and ended.
        causes: the kinds of excuse that apply.
    """
    due_ms, over_ms = wait_ms
    late_ms = max(0, over_ms - due_ms)
    due_ns = view.store_ns(due_ms)
    excused_ns = waited_ms = 0
    if late_ms > view.bounds.lateness_ms:
        ready_ns = due_ns + late_ms * MS

        def waited_since_ms(since_ns: int) -> int:
            until_ns = min(ready_ns, view.excuses.round_end_ns(since_ns))
            return view.waits.promotion_ms(since_ns, until_ns)

        waited_ms = waited_since_ms(due_ns)
        shard, limit_ns = witness[1].shard, view.bounds.lateness_ms * MS
        deadline_ns = due_ns + limit_ns + waited_ms * MS
        extend = partial(view.excuses.deadline_ns, case.topic, shard, causes=causes)
        while (extended_ns := extend(deadline_ns)) > deadline_ns:
            deadline_ns = extended_ns
            if deadline_ns < ready_ns:
                # An excuse ends with the usual limit, in which CPU waits do not count either.
                deadline_ns += waited_since_ms(deadline_ns - limit_ns) * MS
            excused_ns = deadline_ns - due_ns
    return Sample(late_ms, excused_ns / MS, due_ms, case, witness, waited_ms)


def _by_delivery(view: RunView) -> Iterator[Sample]:
    for case in view.cases:
        for delivery in case.deliveries:
            lease = delivery.lease
            if lease.attempt == lease.promotion == 1:
                late_ms = max(0, delivery.at_ms - lease.due_ms)
                yield Sample(late_ms, 0.0, lease.due_ms, case, None)


def quantile(ordered: list[float], share: float) -> float:
    """Return a quantile rounded for the results; 0 if there are no values."""
    return round(quantiles.quantile(ordered, share, default=0.0), 1)
