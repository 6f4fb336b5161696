"""Finds holdups: intervals in which a due task may wait without counting as late.

The causes are: no worker has a free slot, the topic is paused or at a delivery limit, a killed
scheduler has not been replaced yet, or the task is the successor of a leased task.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator

from chaos.checker.end_to_end.findings import Calm
from chaos.checker.end_to_end.log import Log, Run, Task
from chaos.checker.facts.spans import Interval, Spans
from chaos.history.application import Ready, Settled, Start

ISOLATION_MS = 1_000
"""A worker runs a task in isolation if that task may have crashed a worker before. It stops taking
other tasks up to this long before such a run starts."""


class Holdups:
    """The holdups of one run, up to the end of its calm phase, in whole milliseconds."""

    def __init__(self, log: Log, calm: Calm) -> None:
        self._log = log
        self._calm = calm
        self._runs = [run for task in log.tasks.values() for run in task.runs]
        self._free_in = {process: self._free(process) for process in log.processes}
        free = [span for spans in self._free_in.values() for span in spans.intervals]
        self._no_slot = Spans([self._span(0, calm.end_ms)]).without(Spans(free)).intervals
        self._of_topic: dict[str, Spans] = {}
        self._wait_limits_ms = {
            process: math.inf if note.prefetch else note.prefetch_wait_ms
            for process, notes in log.processes.items()
            for note in notes
            if isinstance(note, Ready) and (note.prefetch or note.prefetch_wait_ms)
        }
        self._prefetched = {task: [*self._waits_for_slot(task)] for task in log.tasks.values()}

    def of_task(self, task: Task) -> Spans:
        """Return a task's holdups: those of its topic, and its waits for a slot or for its id."""
        shared = self._topic(task.topic)
        own = [*self._prefetched[task], *self._waits_for_predecessor(task)]
        return Spans([*shared.intervals, *own]) if own else shared

    def needed_workers(self, task: Task, begin_ms: int, end_ms: int) -> set[str]:
        """Return the workers on which a task's start depended during an interval.

        If the worker that started the task was free throughout, other free workers do not count.
        """
        free_ms = {name: free.covered(begin_ms, end_ms) for name, free in self._free_in.items()}
        starters = [run.start.process for run in task.runs if run.start.at_ms >= end_ms][:1]
        holders = {*starters, *(each.process for each in task.unstarted)}
        topic = self._log.topics.get(task.topic)
        if topic is not None and topic.max_leased:
            # A lease counts against the limit while it is in flight to any worker.
            return holders | set(free_ms)
        if starters and free_ms.get(starters[0]) == end_ms - begin_ms:
            return holders
        return holders | {name for name, length_ms in free_ms.items() if length_ms}

    def _waits_for_predecessor(self, task: Task) -> Iterator[Interval]:
        """Yield when a successor waited for the lease of an earlier task with its id to end."""
        if (own := task.request) is None or not own.may_follow:
            return
        for call in task.calls:
            if (other := self._log.tasks.get(call.name)) is None:
                continue
            leases = [(each.leased_ms or each.at_ms, each.at_ms) for each in other.unstarted]
            for run in other.runs:
                # A lease whose result did not arrive lasts until it expires.
                rest_ms = run.start.lease_ms if run.verdict in {"", "lost", "unknown"} else 0
                leases.append((run.start.leased_ms or run.start.at_ms, run.over_ms + rest_ms))
            yield from (self._span(*lease) for lease in leases if lease[0] <= own.answered_ms)

    def _waits_for_slot(self, task: Task) -> Iterator[Interval]:
        """Yield when a prefetching worker held the task's lease and had no free slot."""
        held: list[tuple[Start | Settled, Run | None]] = [(run.start, run) for run in task.runs]
        for line, run in [*held, *((settled, None) for settled in task.unstarted)]:
            if line.leased_ms and (limit_ms := self._wait_limits_ms.get(line.process)):
                until_ms = min(line.at_ms, line.leased_ms + limit_ms)
                begin_ms, end_ms = self._span(line.leased_ms, until_ms)
                waits = Spans([(begin_ms, end_ms - 1)]).without(self._free_in[line.process])
                if run is not None:
                    run.prefetched_ms = waits.covered(begin_ms, end_ms)
                yield from waits.intervals

    def _topic(self, topic: str) -> Spans:
        if topic not in self._of_topic:
            spans = [*self._no_slot, *self._paused(topic), *self._limited(topic)]
            spans += self._calm.takeovers_ms
            self._of_topic[topic] = Spans(spans)
        return self._of_topic[topic]

    def _span(self, begin_ms: float, end_ms: float) -> Interval:
        return int(min(begin_ms, self._calm.end_ms)), int(min(end_ms, self._calm.end_ms)) + 1

    def _free(self, process: str) -> Spans:
        """Return when a process had a free slot."""
        runs = [run for run in self._runs if run.start.process == process]
        notes, up, slots = self._log.processes[process], [], 0
        for note, following in zip(notes, [*notes[1:], None], strict=True):
            if isinstance(note, Ready):
                until_ms = following.at_ms if following is not None else self._calm.end_ms
                # The only evidence that a worker has connected is the start of its first task.
                starts_ms = (run.start.at_ms for run in runs if run.start.at_ms >= note.at_ms)
                if (first_ms := min(starts_ms, default=until_ms)) < until_ms:
                    up.append(self._span(first_ms, until_ms))
                slots = note.slots
        isolated = [run for run in runs if run.start.isolated]
        busy = [self._span(run.start.at_ms - ISOLATION_MS, run.over_ms) for run in isolated]
        return Spans(up).without(Spans([*busy, *_at_least(slots, self._spans(runs))]))

    def _spans(self, runs: Iterable[Run]) -> list[Interval]:
        return [self._span(run.start.at_ms, run.over_ms) for run in runs]

    def _paused(self, topic: str) -> Iterator[Interval]:
        calls = self._log.requests.get((topic, ""), [])
        resumes = [call for call in calls if call.op == "resume" and call.ok]
        for pause in (call for call in calls if call.op == "pause" and not call.failed):
            # During a fault, a delayed attempt of the pause may arrive after its resume.
            after_ms = max(pause.sent_ms, self._calm.begin_ms)
            ends_ms = (resume.answered_ms for resume in resumes if resume.sent_ms > after_ms)
            yield self._span(pause.sent_ms, min(ends_ms, default=self._calm.end_ms))

    def _limited(self, name: str) -> Iterator[Interval]:
        """Yield the intervals in which a shard of the topic may have been at a delivery limit.

        The log does not say which shard a task is in, so assume that all leases were in one shard.
        """
        if (topic := self._log.topics.get(name)) is None:
            return
        runs = [run for run in self._runs if run.start.topic == name]
        leases = self._spans(runs)
        # A prefetched task counts against the limits from the moment of its lease.
        for task, waits in self._prefetched.items():
            leases += waits if task.topic == name else []
        yield from _at_least(topic.max_leased // topic.shards, leases)
        for begin_ms, _ in leases if topic.max_leases_per_second else ():
            interval_ms = 1_000 * topic.shards / topic.max_leases_per_second
            yield self._span(begin_ms, begin_ms + interval_ms)


def _at_least(count: int, spans: Iterable[Interval]) -> Iterator[Interval]:
    """Yield the intervals in which at least ``count`` spans overlap; none if ``count`` is 0."""
    changes: defaultdict[int, int] = defaultdict(int)
    for begin_ms, end_ms in spans if count else ():
        changes[begin_ms] += 1
        changes[end_ms] -= 1
    level = before_ms = 0
    for at_ms in sorted(changes):
        if level >= count:
            yield before_ms, at_ms
        level, before_ms = level + changes[at_ms], at_ms
