"""The input of every checker: a run grouped by task, with helpers to build anomalies."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Any

import msgspec

from chaos.checker.bounds import Bounds
from chaos.checker.end_to_end import Findings
from chaos.checker.excuses.bystanders import Bystanders
from chaos.checker.excuses.calm import calm_span
from chaos.checker.excuses.excuses import Excuses
from chaos.checker.excuses.faults import LOST_REPLIES, wrong_clocks
from chaos.checker.excuses.intervals import RunFacts
from chaos.checker.excuses.rounds import rounds_of
from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.excuses.writes import SLOW_NS
from chaos.checker.facts.cases import Case, Grouped
from chaos.checker.facts.store_clock import StoreClock, clock_error_ms
from chaos.checker.facts.timeline import MS, Quiet, Timeline, timeline
from chaos.checker.verdict import Anomaly
from chaos.history.journal import Entry, Journal
from chaos.history.logs import Logs
from chaos.history.notes import TopicSettings
from chaos.history.operations import (
    RetrySettings,
)
from chaos.history.reader import History, Op
from chaos.history.replies import Replies
from chaos.history.run_folder import Final
from chaos.history.waits import WaitSample

DEFAULT_POLICY = RetrySettings(5, 1_000, 600_000, 2.0, 0.1)
"""The retry policy of a topic that sets none, as the API documents it."""


class RunView:
    """One run, prepared for the checks.

    Attributes:
        journal: the store's own log of task transitions; None if missing or unusable.
        final: the store's contents after the drain; None if missing or unusable.
        journal_alone: there is no history, only a journal (from production, for example), which may
            begin in the middle of a task's life.
        calm: begin and end of the calm phase; equal if the run had none.
        lineages: the lineage tags in the surviving journal. Each change of a shard gets a random
            tag, so a reply with a tag that is missing here came from a change that was lost.
        unreported: index of an unanswered Retrieve → the journal's leases that no other Retrieve
            can have made; filled by chaos/checker/inference/resolve.py.
        application: findings of the end-to-end check; None if the run had no application.
        limited_journal: the journal of the application's topics with delivery limits, or None.
        replies: the replies that were lost and the leases that servers sent; None if ddq's
            processes did not log them.
        logs: the lines that the run's processes logged.
        known_orders: the search's cache of valid orders of operations, which tasks with the same
            requests and replies share (chaos/checker/search/known_orders.py).
    """

    def __init__(
        self,
        history: History,
        journal: Journal | None,
        final: Final | None,
        bounds: Bounds,
        *,
        journal_alone: bool = False,
        waits: Iterable[WaitSample] = (),
    ) -> None:
        self.journal_alone = journal_alone
        self.history = history
        self.journal = journal
        self.final = final
        self._allowed_error_ms = bounds.clock_error_ms
        error_ms = clock_error_ms(history, bounds.clock_error_ms)
        self.bounds = msgspec.structs.replace(bounds, clock_error_ms=error_ms)
        self.run = history.run
        self.grouped = Grouped(history, journal)
        self.timeline: Timeline = timeline(history)
        self.wrong_clocks = wrong_clocks(self.timeline)
        self.calm = calm_span(history, self.timeline)
        self.clock = StoreClock(history)
        bystanders = Bystanders(history, self.timeline)
        self.waits = ProcessorWaits.of_run(list(waits), self.run.wall_ms, self.calm, bystanders)
        self.facts = RunFacts(history, self.grouped, self.timeline, self.bounds, self.clock)
        self.excuses = Excuses(self.facts, rounds_of(self.facts, self.waits), self.waits)
        self.application: Findings | None = None
        self.limited_journal: Journal | None = None
        self.replies: Replies | None = None
        self.logs: Logs = {}
        self.order_breaks: dict[str, list[Anomaly]] | None = None
        self.chain_breaks: dict[str, list[Anomaly]] | None = None
        self.successor_breaks: list[Anomaly] | None = None
        self.known_orders: dict[tuple[Any, ...], tuple[int, ...]] = {}
        self.unreported: dict[int, list[Entry]] = {}
        self._policies: dict[str, RetrySettings] = {}
        self.lineages = {entry.lineage for entry in journal.entries} if journal else set()

    @cached_property
    def lost_retrieves(self) -> list[Op]:
        """Return the Retrieves with an unknown outcome, which may have leased tasks."""
        return [op for op in self.grouped.retrieves if op.outcome == "info"]

    @cached_property
    def partial_retrieves(self) -> list[Op]:
        """Return the successful Retrieves over several shards that may lack one shard's reply.

        Such a call overlapped a fault, returned fewer tasks than it asked for, and was slow enough
        to have waited for the missing reply. The fault ``lost-replies`` fails a reply at once, so a
        call that overlaps that fault need not be slow.

        An empty reply qualifies if the call has a ``request_id``: a retry that cannot reach the
        shard of its first attempt returns no tasks (ADR 020).
        """
        faults = self.timeline.quiet(0)
        lossy = [(w.begin_ns, w.end_ns) for w in self.timeline.windows if w.kind == LOST_REPLIES]
        losses = Quiet(sorted(lossy), 0)
        return [
            op
            for op in self.grouped.retrieves
            if op.ok
            and len(op.reply.leases) < op.request.max_tasks
            and (op.reply.leases or op.request.request_id)
            and (op.end_ns - op.begin_ns > SLOW_NS or losses.troubled(op.begin_ns, op.end_ns))
            and sum(self.settings(topic).shards for topic in op.request.topics) > 1
            and faults.troubled(op.begin_ns, op.end_ns)
        ]

    @cached_property
    def journal_complete(self) -> bool:
        """Return whether the journal begins with the first task, that is, was not trimmed.

        The store's stream that holds a shard's journal reports how many entries it has dropped. If
        that number is missing, the journal counts as trimmed when it has fewer enqueues than the
        shard's ``enqueued`` counter.
        """
        if self.journal is None or self.journal_alone:
            return False
        if self.final is None:
            return True
        trimmed = [self.final.topics[name].trimmed for name in self.final.topics]
        if all(counts is not None for counts in trimmed):
            return not any(count for counts in trimmed for count in counts or ())
        begun: dict[tuple[str, int], int] = {}
        for entry in self.journal.entries:
            if entry.op == "enqueue":
                key = (entry.topic, entry.shard)
                begun[key] = begun.get(key, 0) + 1
        return all(
            begun.get((name, shard), 0) >= counts.enqueued
            for name, topic in self.final.topics.items()
            if self.journaled(name)
            for shard, counts in enumerate(topic.shards)
        )

    @property
    def cases(self) -> Iterable[Case]:
        """Return one ``Case``, the operations and journal entries of a task id, for each id."""
        return self.grouped.cases.values()

    def settings(self, topic: str) -> TopicSettings:
        """Return the settings with which the run created a topic, or the defaults."""
        return self.run.topics.get(topic) or TopicSettings()

    def durability(self, topic: str) -> str:
        """Return a topic's durability level in lower case, or "" if it was not recorded."""
        return (self.settings(topic).durability or self.run.durability).lower()

    def journaled(self, topic: str) -> bool:
        """Return whether the journal records this topic's transitions."""
        if self.journal is None or topic in self.grouped.created:
            return False
        known = self.run.topics.get(topic)
        return known is None or known.journal

    def policy_of_enqueue(self, op: Op) -> RetrySettings:
        """Return the retry policy that an enqueue gives its task, with defaults filled in."""
        if op.request.policy is None:
            return self.policy_of_topic(op.request.topic)
        return _fill(op.request.policy, self.settings(op.request.topic).policy)

    def policy_of_topic(self, topic: str) -> RetrySettings:
        """Return the retry policy of a topic's tasks that have no policy of their own."""
        policy = self._policies.get(topic)
        if policy is None:
            policy = self._policies[topic] = _fill(None, self.settings(topic).policy)
        return policy

    def store_ns(self, at_ms: int) -> int:
        """Convert a time of the store's clock to the controller's time."""
        if self.clock.known:
            return self.clock.ns_of(at_ms)
        return (at_ms - self.run.wall_ms) * MS

    def store_span_ns(self, at_ms: int) -> tuple[int, int]:
        """Convert a store time to a range of controller times: the store's clock can stall."""
        if not self.clock.known:
            return (self.store_ns(at_ms),) * 2
        first_ns, last_ns = self.clock.span_ns(at_ms)
        if not self.wrong_clocks.troubled(first_ns, last_ns):
            return first_ns, last_ns
        # The clock may have been wrong only while no reply was quick enough to show its offset.
        # In an outage, no reply shows the size of the error either.
        is_shown = self.clock.has_reading_near(at_ms)
        error_ms = self.bounds.clock_error_ms if is_shown else self._allowed_error_ms
        true_ns, error_ns = (at_ms - self.run.wall_ms) * MS, error_ms * MS
        return min(first_ns, true_ns - error_ns), max(last_ns, true_ns + error_ns)

    # Building anomalies

    def at(self, op: Op) -> str:
        """Format an operation's time and index for a message: ``12.041 s (op 812)``."""
        if op.outcome == "info":
            return f"{seconds(op.begin_ns)} (op {op.index}, outcome unknown)"
        return f"{seconds(op.end_ns)} (op {op.end})"

    def despite_error(self, op: Op) -> str:
        """Say in a message that a request took effect although it got a definite error."""
        return f"the {op.op} that got the definite error {op.error} at {self.at(op)} took effect"

    def anomaly(
        self, promise: str, summary: str, case: Case, *ops: Op, entries: Iterable[int] = ()
    ) -> Anomaly:
        """Build an anomaly with ``ops`` as evidence; its summary names the preceding failover."""
        times = [op.closed_ns for op in ops if op.end >= 0]
        number = self.timeline.failover_number(max(times)) if times else 0
        behind = f", after failover #{number}" if number else ""
        return Anomaly(
            promise,
            f"task {case.name} {summary}{behind}",
            case.topic,
            case.id,
            tuple(sorted({op.end if op.end >= 0 else op.index for op in ops})),
            tuple(entries),
            any(self.lost(op, case) for op in ops),
        )

    def of_entries(self, promise: str, summary: str, *witnesses: tuple[int, Entry]) -> Anomaly:
        """Build an anomaly whose evidence is journal entries, given as (position, entry)."""
        entry = witnesses[-1][1]
        return Anomaly(
            promise,
            f"task {entry.topic}/{entry.id} {summary}",
            entry.topic,
            entry.id,
            entries=tuple(position for position, _ in witnesses),
        )

    def lost(self, op: Op, case: Case) -> bool:
        """Return whether the reply came from a lineage that is not in the surviving journal."""
        if op.reply is None or not self.journaled(case.topic):
            return False
        if op.op == "retrieve":
            tags = [
                lease.lineage
                for lease in op.reply.leases
                if (lease.topic, lease.id) == (case.topic, case.id)
            ]
        else:
            tags = [getattr(op.reply, "lineage", "")]
        return any(tag and tag not in self.lineages for tag in tags)


def _fill(policy: RetrySettings | None, topic: RetrySettings) -> RetrySettings:
    def pick(name: str) -> object:
        for given in (policy, topic, DEFAULT_POLICY):
            value = getattr(given, name) if given is not None else None
            if value is not None:
                return value
        raise AssertionError(name)

    filled = RetrySettings(*(pick(name) for name in RetrySettings.__struct_fields__))  # type: ignore[arg-type]
    if policy is None or policy.max_backoff_ms is None:
        # A task's initial backoff raises the topic's maximum backoff if it is longer.
        filled.max_backoff_ms = max(filled.max_backoff_ms or 0, filled.initial_backoff_ms or 0)
    filled.initial_backoff_ms = min(filled.initial_backoff_ms or 0, filled.max_backoff_ms or 0)
    return filled


def seconds(time_ns: int) -> str:
    """Format a time for a message: ``12.041 s``."""
    return f"{time_ns / 1e9:.3f} s"


__all__ = ["MS", "RunView", "seconds"]
