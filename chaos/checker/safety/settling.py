"""Finds writes that a mere majority confirmed during a settling time.

After a node becomes master, loses a replica or is paused, a failover may be in progress. QUORUM
then needs every replica for the *settling time* (docs/adr/012), unless the store has terms.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, pairwise, takewhile
from typing import NamedTuple

from chaos.checker.facts.nodes import Sample, SampledNode, fault_spans
from chaos.checker.verdict import Anomaly
from chaos.checker.view import MS, RunView, seconds
from chaos.history.reader import Op

SETTLING_NS = 1_800 * MS
"""As timing-rule.md states it. An import from ddq would let a wrong value excuse itself."""
TOLERANCE_NS = 250 * MS
"""One period of the samples, in which a replica can attach and leave unseen."""
SAMPLES_MIN_COUNT = 4
"""How many successive answers show that a replica stayed attached, or stayed away."""
CLOCK_FAULTS = ("clock-jump", "clock-drift")


class Break(NamedTuple):
    """An event at a master after which every server must wait for the settling time.

    Attributes:
        earliest_ns: the settling time cannot have begun before this time.
        certain_ns: a request that began after this time reached the master after the event.
    """

    event: str
    earliest_ns: int
    certain_ns: int


def early_confirmations(
    view: RunView, nodes: Sequence[SampledNode], writes: Sequence[Op]
) -> Iterator[Anomaly]:
    """Yield each write that began and ended within a settling time, and lacks a replica."""
    if view.run.terms:
        return
    by_majority = [op for op in writes if op.reply.replicas_acked < view.run.replicas]
    wrong_clocks = fault_spans(view.timeline, *CLOCK_FAULTS)
    for node in nodes:
        for event, earliest_ns, certain_ns in breaks(node, view.run.down_after_ms * MS):
            until_ns = earliest_ns + SETTLING_NS - TOLERANCE_NS
            if wrong_clocks.covered(earliest_ns, until_ns):
                continue
            for op in by_majority:
                is_within = certain_ns < op.begin_ns and op.end_ns < until_ns
                if is_within and _followers_count(node, nodes, op) >= view.run.replicas / 2:
                    summary = (
                        f"the {op.op} at {view.at(op)} was confirmed with "
                        f"{op.reply.replicas_acked} of {view.run.replicas} replicas at most "
                        f"{seconds(op.end_ns - earliest_ns)} after {node.name} {event}, but every "
                        f"replica must confirm for the settling time of {SETTLING_NS / 1e9:g} s"
                    )
                    yield Anomaly("G2", summary, op.request.topic, events=(op.end,))


def breaks(node: SampledNode, down_after_ns: int) -> Iterator[Break]:
    """Yield the node's events that no server can have missed.

    A server may rely on a majority only while it hears from the master at least twice per
    down-after. It may miss a shorter pause, or a replica that was attached only briefly.
    """
    for before, term in node.terms():
        # The settling time begins with the first confirmation, and that needs a replica.
        alone = [before, *takewhile(lambda sample: not sample.links, term)]
        yield Break("began to serve as master", alone[-1].asked_ns, term[0].answered_ns)
    for begin_ns, end_ns in node.paused.intervals:
        if end_ns - begin_ns > down_after_ns / 2:
            yield Break("resumed from a pause", end_ns, begin_ns)
    long_ns = max(down_after_ns // 2, SETTLING_NS)
    answers = [sample for sample in node.samples if sample.run_id]
    for replica in sorted({name for sample in answers for name in sample.links}):
        groups = groupby(answers, partial(_relation, replica=replica))
        periods = [(relation, list(samples)) for relation, samples in groups]
        for (earlier, stay), (later, absence) in pairwise(periods):
            has_left = (earlier, later) == ("attached", "detached")
            if has_left and _lasts(stay, long_ns) and _lasts(absence, long_ns):
                yield Break(
                    f"lost its replica {replica}", stay[-1].asked_ns, absence[0].answered_ns
                )


def _relation(sample: Sample, replica: str) -> str:
    if sample.state != "master":
        return "none"
    return "attached" if replica in sample.links else "detached"


def _lasts(period: Sequence[Sample], long_ns: int) -> bool:
    return (
        len(period) >= SAMPLES_MIN_COUNT and period[-1].asked_ns - period[0].answered_ns > long_ns
    )


def _followers_count(master: SampledNode, nodes: Sequence[SampledNode], op: Op) -> int:
    """Return how many replicas followed a master during a whole request.

    A receipt does not name its master. If this master had a majority, no other master had one.
    """
    return sum(
        {(each.state, *each.links) for each in node.around(op.begin_ns, op.end_ns)}
        == {("replica", master.name)}
        for node in nodes
    )
