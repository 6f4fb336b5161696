"""Finds nodes that became master although another node had newer data, or may have had it.

Newer data alone is no violation in a failover: the old master usually has unconfirmed writes, and
the Sentinels compare offsets that are slightly out of date. The missing data must include a
confirmed write. A cold start after a clean shutdown has stricter rules (docs/adr/013).

With terms, these rules apply to every leader, whichever node the Sentinels name.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checker.facts.nodes import Sample, SampledNode
from chaos.checker.facts.timeline import Window
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView, seconds
from chaos.history.reader import Op


def wrong_masters(
    view: RunView, nodes: Sequence[SampledNode], writes: Sequence[Op]
) -> Iterator[Anomaly]:
    """Yield an anomaly for each node that led the store and should not have."""
    for node in nodes:
        for term in node.terms():
            first = term[0]
            if _has_led(view, node, term) and (
                reason := _lacks_confirmed_write(view, nodes, writes, first)
                or _breaks_cold_start(view, nodes, first)
            ):
                summary = (
                    f"{node.name} was master at {seconds(first.answered_ns)} although {reason}"
                )
                yield Anomaly("G2", summary, at_ns=first.answered_ns)


def _has_led(view: RunView, node: SampledNode, term: Sequence[Sample]) -> bool:
    """Return whether the node was the serving master, and a replica copied its data.

    An aborted failover can leave a second master behind, which is harmless as long as it is alone.
    """
    return any(
        sample.links and span.begin_ns <= sample.asked_ns <= span.end_ns
        for span in view.timeline.roles
        if (span.process, span.state) == (node.name, "master")
        for sample in term
    )


def _newer(nodes: Sequence[SampledNode], first: Sample) -> list[str]:
    """Return the nodes whose last answer before a master's first sample showed a later write."""
    return [
        node.name
        for node in nodes
        if (last := node.last_answer(first.asked_ns)) and last.last_write_ms > first.last_write_ms
    ]


def _lacks_confirmed_write(
    view: RunView, nodes: Sequence[SampledNode], writes: Sequence[Op], first: Sample
) -> str:
    for op in writes:
        is_missing = op.end_ns < first.asked_ns and op.reply.store_ms > first.last_write_ms
        if is_missing and (newer := _newer(nodes, first)):
            return (
                f"{' and '.join(newer)} had newer data; the master lacked the {op.op} that was "
                f"confirmed at {view.at(op)}"
            )
    return ""


def _breaks_cold_start(view: RunView, nodes: Sequence[SampledNode], first: Sample) -> str:
    fault = _cold_start_before(view, nodes, first)
    if fault is None:
        return ""
    # One disk may be lost in a cold start, so only data that two nodes had must survive.
    if len(newer := _newer(nodes, first)) > 1:
        return f"{' and '.join(newer)} had newer data when the store was shut down"
    at_ns = first.answered_ns
    absent = [node.name for node in nodes if node.stopped.covered(at_ns, at_ns + 1)]
    if absent and "elected" not in fault.detail:
        return (
            f"the cold start had not compared its data with that of {' and '.join(absent)}, which "
            "had not booted, and no operator had elected it"
        )
    return ""


def _cold_start_before(view: RunView, nodes: Sequence[SampledNode], first: Sample) -> Window | None:
    """Return the completed cold start in which a master appeared after the shutdown, if any."""
    for fault in view.timeline.faults:
        # Only the note that ends a fault has its details, such as an operator's election.
        if fault.kind == "cold-start" and fault.detail and first.answered_ns < fault.end_ns:
            stopped_count = sum(
                any(
                    each.state == "stopped" and fault.begin_ns < each.asked_ns < first.asked_ns
                    for each in node.samples
                )
                for node in nodes
            )
            # The fault may begin with a planned failover, while all nodes are still running.
            if stopped_count > 1:
                return fault
    return None
