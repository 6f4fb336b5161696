"""Finds writes that fewer data nodes had than their receipts state, or than the store needs.

Whether a receipt fits its durability is checked in cross_checks/replies/receipts.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checker.facts.nodes import SampledNode, fault_spans
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.reader import Op

WITH_OTHER_NODES = ("replace-host", "endpoint-moved", "extra-replica", "stray-replica")
"""During these faults, a node that is not sampled may hold a copy."""


def missing_copies(
    view: RunView, nodes: Sequence[SampledNode], writes: Sequence[Op]
) -> Iterator[Anomaly]:
    """Yield each write whose receipt counts a node that cannot have had the write."""
    unsampled = fault_spans(view.timeline, *WITH_OTHER_NODES)
    for op in writes:
        if unsampled.covered(op.begin_ns, op.end_ns):
            continue
        lacking = [f"{node.name} {why}" for node in nodes if (why := _why_lacking(node, op))]
        if lacking and op.reply.replicas_acked > view.run.replicas - len(lacking):
            summary = (
                f"the {op.op} at {view.at(op)} was confirmed with {op.reply.replicas_acked} of "
                f"{view.run.replicas} replicas, but {' and '.join(lacking)}"
            )
            yield Anomaly("G2", summary, op.request.topic, events=(op.end,))


def mere_majorities(
    view: RunView, _nodes: Sequence[SampledNode], writes: Sequence[Op]
) -> Iterator[Anomaly]:
    """Yield each write that a store without terms has confirmed without some replica."""
    for op in () if view.run.terms else writes:
        if op.reply.replicas_acked < view.run.replicas:
            summary = (
                f"the {op.op} at {view.at(op)} was confirmed with {op.reply.replicas_acked} of "
                f"{view.run.replicas} replicas, but a store without terms needs every data node"
            )
            yield Anomaly("G2", summary, op.request.topic, events=(op.end,))


def _why_lacking(node: SampledNode, op: Op) -> str:
    """Return the proof that a node lacked a write at its confirmation, or an empty string."""
    for state, spans in (("stopped", node.stopped), ("paused", node.paused)):
        if 0 < spans.covered(op.begin_ns, op.end_ns) == op.end_ns - op.begin_ns:
            return f"was {state} during the whole request"
    samples = node.around(op.begin_ns, op.end_ns)
    # A restart or a full synchronization may have removed a write that the node did have.
    if len({(each.run_id, each.state, *each.links) for each in samples}) != 1:
        return ""
    if 0 < samples[0].last_write_ms <= samples[-1].last_write_ms < op.reply.store_ms:
        return "still had only older data afterwards"
    return ""
