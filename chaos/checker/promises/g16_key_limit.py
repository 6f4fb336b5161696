"""G16 key limit: a key never has more leased tasks with a limit than the largest of their limits.

The surviving journal orders the leases exactly, and the enqueues say which key and limit each task
has. A slot must also be freed: none is left after the drain, or kept by a task whose records the
run has damaged. G14 finds a free slot that no task gets.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.inference.slots import slots_of
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import RunView
from chaos.history.run_folder import Final


def check(view: RunView) -> Found:
    """Count each key's leases after every change, and look for slots that were never freed."""
    found = Found(looked_at=len(slots_of(view).leased))
    for key, leased in slots_of(view).leased:
        if len(leased) > (limit := max(each.limit for each in leased)):
            others = ", ".join(each.entry.id for each in leased[:-1])
            summary = (
                f"was leased together with {others} at {leased[-1].entry.at_ms} ms, although key "
                f"{key!r} has a limit of {limit}"
            )
            witnesses = ((each.position, each.entry) for each in leased)
            found.anomalies.append(view.of_entries("G16", summary, *witnesses))
    for case in view.cases:
        found.anomalies += _changed_limits(view, case)
    limited = {c.topic for c in view.cases if any(op.request.key_limit for op in c.enqueues)}
    found.unknown += [
        f"topic {topic} has tasks with a key limit, but no journal"
        for topic in sorted(limited)
        if not view.journaled(topic)
    ]
    if view.final is not None and view.final.drained:
        found.anomalies += _leaked_slots(view.final)
    return found


def _changed_limits(view: RunView, case: Case) -> Iterator[Anomaly]:
    limits = {op.request.key_limit for op in case.enqueues} or {0}
    for delivery in case.deliveries:
        if (limit := delivery.lease.key_limit) not in limits:
            summary = (
                f"was delivered at {view.at(delivery.op)} with the key limit {limit or 'unset'}, "
                "which no enqueue had asked for"
            )
            yield view.anomaly("G16", summary, case, delivery.op)


def _leaked_slots(final: Final) -> Iterator[Anomaly]:
    for name, topic in final.topics.items():
        if topic.slots:
            summary = f"topic {name} has slots or waiting tasks after the drain: {topic.slots[:5]}"
            yield Anomaly("G16", summary, name)
    for damage, is_freed in final.damaged_slots.items():
        if not is_freed:
            summary = f"a task kept its slot after the damage {damage!r}, and blocked its key"
            yield Anomaly("G16", summary)
