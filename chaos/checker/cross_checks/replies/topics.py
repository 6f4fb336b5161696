"""Checks replies about whole topics for tasks that were not requested and totals that decrease."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.inference.attempts import allowed_count
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView, seconds
from chaos.history.reader import Op


def more_than_asked(view: RunView) -> Iterator[Anomaly]:
    """Yield Retrieves that return too many tasks, a lease twice, or tasks of another topic."""
    for op in view.grouped.retrieves:
        if not op.ok:
            continue
        leases = op.reply.leases
        if len(leases) > (asked_count := allowed_count(view, op)):
            yield Anomaly(
                "G7",
                f"a Retrieve of {asked_count} tasks got {len(leases)} at {view.at(op)}",
                op.request.topics[0],
                events=(op.end,),
            )
        if len({lease.token for lease in leases}) < len(leases):
            yield Anomaly(
                "G7",
                f"a Retrieve got one lease twice at {view.at(op)}",
                op.request.topics[0],
                events=(op.end,),
            )
        for lease in leases:
            if lease.topic not in op.request.topics:
                case = view.grouped.case(lease.topic, lease.id)
                said = f"was delivered at {view.at(op)} to a Retrieve that did not name its topic"
                yield view.anomaly("G7", said, case, op)


RISING = ("enqueued", "succeeded", "cancelled", "purged")


def false_counts(view: RunView) -> Iterator[Anomaly]:
    """Yield the first running total, such as ``enqueued``, that is lower than in an earlier reply.

    FAST topics are skipped, because their store may lose its latest writes.
    """
    best: dict[tuple[str, int, str], tuple[int, Op]] = {}
    pending: list[Op] = []
    for op in sorted((op for op in view.grouped.stats if op.ok), key=lambda op: op.begin_ns):
        topic = op.request.topic
        if view.durability(topic) == "fast":
            continue
        for over in [earlier for earlier in pending if earlier.end_ns < op.begin_ns]:
            pending.remove(over)
            for shard, counts in enumerate(over.reply.shards):
                for name in RISING:
                    key = (over.request.topic, shard, name)
                    value = getattr(counts, name)
                    if key not in best or best[key][0] < value:
                        best[key] = (value, over)
        pending.append(op)
        for shard, counts in enumerate(op.reply.shards):
            for name in RISING:
                before = best.get((topic, shard, name))
                if before is not None and getattr(counts, name) < before[0]:
                    yield Anomaly(
                        "G11",
                        f"topic {topic} shard {shard} had {name} {before[0]} at "
                        f"{seconds(before[1].end_ns)} and {getattr(counts, name)} at "
                        f"{seconds(op.end_ns)}",
                        topic,
                        events=(before[1].end, op.end),
                    )
                    return
