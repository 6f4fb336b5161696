"""Checks the safety rules on which G2 (no loss) rests, whether or not a write was lost.

A broken rule loses a write only if a second event comes at the wrong moment. These checks compare
the receipts with samples of the data nodes, so that every failover and cold start tests the rules.
"""

from __future__ import annotations

from itertools import islice

from chaos.checker.facts.nodes import sampled_nodes
from chaos.checker.safety.copies import mere_majorities, missing_copies
from chaos.checker.safety.masters import wrong_masters
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.reader import Op

_WRITES = frozenset({"enqueue", "ack", "nack", "extend", "cancel", "reschedule"})
"""Requests whose script runs after the call began. A stream's lease can be older than its call."""


def broken_safety_rules(view: RunView) -> list[Anomaly]:
    """Return the first violation of each rule: a broken rule affects most writes alike."""
    nodes = sampled_nodes(view.history, view.timeline)
    if not nodes:
        return []
    writes = _replicated_writes(view)
    rules = (wrong_masters, missing_copies, mere_majorities)
    return [anomaly for rule in rules for anomaly in islice(rule(view, nodes, writes), 1)]


def _replicated_writes(view: RunView) -> list[Op]:
    """Return the writes to the sampled topics that were confirmed at QUORUM or ALL."""
    topics = {name for name, topic in view.run.topics.items() if topic.journal}
    topics.difference_update(view.grouped.deleted)
    return [
        op
        for op in view.history.ops
        if op.ok
        and op.op in _WRITES
        and op.request.topic in topics
        and op.reply.durability in {"quorum", "all"}
    ]
