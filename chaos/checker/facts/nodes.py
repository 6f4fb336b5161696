"""Reads the samples of the data nodes: their roles, replication links and newest writes.

A sample describes an unknown moment between its query and its reply. The rules therefore always
take the end of that interval that favours ddq, so that a slow harness proves less, never more.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from chaos.checker.facts.spans import Spans
from chaos.checker.facts.timeline import MS, Timeline
from chaos.history.notes import NodeState
from chaos.history.reader import History

APART_MAX_NS = 1_000 * MS
"""If two successive samples span more time, anything may have happened between them."""
START_NS = 1_000 * MS
"""A container may run for this long before the harness learns that it has started."""


class Sample(NamedTuple):
    """A ``NodeNote`` with the time of its reply."""

    state: NodeState
    asked_ns: int
    answered_ns: int
    run_id: str
    links: Sequence[str]
    last_write_ms: int


class SampledNode:
    """The samples of one data node, oldest first.

    Attributes:
        stopped, paused: when the node's process certainly did not exist, or was paused.
    """

    def __init__(self, name: str, samples: list[Sample], stutters: Spans) -> None:
        self.name = name
        self.samples = samples
        self.stopped = Spans(
            (each[0].answered_ns, each[-1].asked_ns - START_NS)
            for each in self.stretches(lambda sample: sample.state == "stopped")
        )
        # A process that stutters can be paused in every sample, and still run between them.
        self.paused = Spans(
            (each[0].answered_ns, each[-1].asked_ns)
            for each in self.stretches(lambda sample: sample.state == "paused")
        ).without(stutters)

    def stretches(self, holds: Callable[[Sample], bool]) -> Iterator[list[Sample]]:
        """Yield each longest sequence of closely spaced samples that meet a condition."""
        stretch: list[Sample] = []
        for sample in self.samples:
            if stretch and not (holds(sample) and _are_close(stretch[-1], sample)):
                yield stretch
                stretch = []
            if holds(sample):
                stretch.append(sample)
        if stretch:
            yield stretch

    def around(self, begin_ns: int, end_ns: int) -> list[Sample]:
        """Return the samples from the last before an interval to the first after it.

        The list is empty if either sample is missing, or if the samples have a gap.
        """
        first = bisect_right(self.samples, begin_ns, key=lambda each: each.answered_ns) - 1
        last = bisect_left(self.samples, end_ns, key=lambda each: each.asked_ns)
        if first < 0 or last == len(self.samples):
            return []
        found = self.samples[first : last + 1]
        return found if all(map(_are_close, found, found[1:])) else []

    def last_answer(self, before_ns: int) -> Sample | None:
        """Return the last sample that the node itself answered before a time."""
        earlier = (each for each in reversed(self.samples) if each.answered_ns <= before_ns)
        return next((each for each in earlier if each.run_id), None)

    def terms(self) -> Iterator[list[Sample]]:
        """Yield the first stretch of samples after each promotion, or each restart as master."""
        for term in self.stretches(lambda sample: sample.state == "master"):
            before = self.last_answer(term[0].asked_ns)
            if before is not None and (before.state, before.run_id) != ("master", term[0].run_id):
                yield term


def _are_close(first: Sample, second: Sample) -> bool:
    return second.answered_ns - first.asked_ns <= APART_MAX_NS


def fault_spans(timeline: Timeline, *kinds: str) -> Spans:
    """Return when a fault of one of these kinds was active."""
    return Spans((each.begin_ns, each.end_ns) for each in timeline.windows if each.kind in kinds)


def sampled_nodes(history: History, timeline: Timeline) -> list[SampledNode]:
    """Return the data nodes; none for a Cluster, or for a history that has no samples."""
    samples: dict[str, list[Sample]] = {}
    for note in history.notes:
        if note.op == "node":
            seen = note.value
            samples.setdefault(note.process, []).append(
                Sample(
                    seen.state,
                    seen.asked_ns,
                    note.time_ns,
                    seen.run_id,
                    seen.links,
                    seen.last_write_ms,
                )
            )
    stutters = fault_spans(timeline, "stutter")
    return [SampledNode(name, own, stutters) for name, own in samples.items()]
