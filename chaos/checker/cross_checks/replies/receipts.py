"""Finds receipts that confirm less durability than their topic requires."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.operations import Stamp
from chaos.history.reader import Op


def weak_receipts(view: RunView) -> Iterator[Anomaly]:
    """Yield each topic's first reply whose receipt shows less replication than the topic requires.

    A write that is confirmed too early may be lost with the master.
    """
    named: set[str] = set()
    for case in view.cases:
        asked = view.durability(case.topic)
        if case.topic in named or case.topic not in view.run.topics:
            continue
        found = _first_weak(view, case, asked)
        if found is not None:
            op, weak = found
            named.add(case.topic)
            said = (
                f"had its {op.op} confirmed at {view.at(op)} with durability {weak.durability} and "
                f"{weak.replicas_acked} of {view.run.replicas} replicas, but the topic requires "
                f"{asked or 'the default durability'}"
            )
            yield view.anomaly("G2", said, case, op)


def _first_weak(view: RunView, case: Case, asked: str) -> tuple[Op, Stamp] | None:
    for op in (*case.all_ops(), *case.key_cancels):
        # Reads say nothing about durability, nor do histories that were recorded without receipts.
        if op.ok and op.op != "get":
            for stamp in _stamps(case, op):
                if stamp.durability and _is_weak(stamp, asked, view.run.replicas):
                    return op, stamp
    return None


def _stamps(case: Case, op: Op) -> list[Stamp]:
    """Return the parts of a reply that concern this task and carry a durability receipt."""
    if op.op == "retrieve":
        return [each for each in op.reply.leases if (each.topic, each.id) == (case.topic, case.id)]
    if op.op == "cancel_by_key":
        return list(op.reply.receipts)
    return [op.reply] if isinstance(op.reply, Stamp) else []


STRENGTHS = ("", "fast", "quorum", "all")
"""Durability levels from weakest to strongest; "" means unknown."""


def _is_weak(stamp: Stamp, asked: str, replicas: int) -> bool:
    """Return whether a reply's durability is below the requested level, or lacks replicas."""
    if STRENGTHS.index(stamp.durability) < STRENGTHS.index(asked):
        return True
    return stamp.replicas_acked < _replicas_needed(stamp.durability, replicas)


def _replicas_needed(durability: str, replicas: int) -> int:
    """Return how many replicas must confirm a write. The master counts towards the majority."""
    if replicas < 0 or durability == "fast":
        return 0
    return replicas if durability == "all" else (replicas + 1) // 2
