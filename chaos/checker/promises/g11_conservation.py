"""G11 conservation: at every moment, a shard's counts by state add up to its enqueued tasks.

Every count that a client received must add up, and must match the journal at that time. After the
drain, the counts must match the store's actual contents and the whole journal. No task may be in
quarantine, because only ddq writes to the store of a run.

The counts are not compared with the enqueues that were confirmed to clients: a failover in FAST may
lose confirmed tasks, and the counts must still add up.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from chaos.checker.inference.resolve import SLACK_NS
from chaos.checker.inference.timing import moment_ns, slack_ns
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import RunView, seconds
from chaos.history.operations import (
    HELD,
    Counts,
)
from chaos.history.run_folder import FinalTopic

FIELDS = ("enqueued", *HELD, "succeeded", "cancelled", "purged")
POSITIONS = {name: position for position, name in enumerate(FIELDS)}
NOTHING = (0,) * len(FIELDS)

Step = tuple[int, tuple[int, ...]]
"""A store time, and a shard's counts from then on in the order of FIELDS."""


def check(view: RunView) -> Found:
    """Check the counts that clients received, and those after the drain."""
    found = Found()
    final = view.final
    assert final is not None
    for op in view.grouped.stats:
        for shard, counts in enumerate(op.reply.shards if op.ok else ()):
            found.looked_at += 1
            for summary in _wrong(op.request.topic, shard, counts):
                said = f"{summary} at {seconds(op.end_ns)} (op {op.end})"
                found.anomalies.append(Anomaly("G11", said, op.request.topic, events=(op.end,)))
    steps = _steps(view)
    found.anomalies += _looks(view, steps)
    if not final.drained:
        found.unknown.append("the drain did not finish")
    for name, topic in final.topics.items():
        for shard, counts in enumerate(topic.shards):
            found.looked_at += 1
            for summary in _wrong(name, shard, counts):
                found.anomalies.append(Anomaly("G11", f"{summary} after the drain", name))
        _held(found, name, topic)
        if view.journaled(name) and view.journal_complete:
            _journal(found, name, topic, steps)
    return found


def _wrong(topic: str, shard: int, counts: Counts) -> Iterator[str]:
    """Yield a message if a shard's counts do not add up, or include quarantined tasks."""
    if counts.accounted != counts.enqueued:
        enqueued = f"topic {topic} shard {shard} counts {counts.enqueued} enqueued tasks"
        yield f"{enqueued}, but its counts by state add up to {counts.accounted}"
    if counts.set_aside:
        # Only malformed records are quarantined, and no injected fault corrupts a record.
        yield f"topic {topic} shard {shard} has {counts.set_aside} tasks in quarantine"


def _held(found: Found, name: str, topic: FinalTopic) -> None:
    for state in HELD:
        counted = sum(getattr(counts, state) for counts in topic.shards)
        held = len(topic.held.get(state, {}))
        if counted != held:
            summary = f"topic {name} counts {counted} {state} after the drain, and holds {held}"
            found.anomalies.append(Anomaly("G11", summary, name))


def _steps(view: RunView) -> dict[tuple[str, int], list[Step]]:
    """Return each shard's counts after each journal entry."""
    steps: dict[tuple[str, int], list[Step]] = {}
    latest: dict[tuple[str, int], list[int]] = {}
    for entry in view.journal.entries if view.journal and view.journal_complete else ():
        shard = (entry.topic, entry.shard)
        counts = latest.get(shard)
        if counts is None:
            counts = latest[shard] = [0] * len(FIELDS)
            steps[shard] = [(0, NOTHING)]
        counts[POSITIONS["enqueued" if entry.op == "enqueue" else entry.before]] += (
            1 if entry.op == "enqueue" else -1
        )
        counts[POSITIONS[entry.after]] += 1
        steps[shard].append((entry.at_ms, tuple(counts)))
    return steps


def _looks(view: RunView, steps: dict[tuple[str, int], list[Step]]) -> Iterator[Anomaly]:
    """Yield each topic's first reply with counts that the shard never had during the request.

    FAST topics are skipped: the counts may include writes that a failover then lost.
    """

    def moment(step: Step) -> tuple[int, int]:
        return moment_ns(view, step[0], SLACK_NS)

    named: set[str] = set()
    for op in view.grouped.stats if view.clock.known and view.journal_complete else ():
        topic = op.request.topic
        if not op.ok or topic in named or not view.journaled(topic):
            continue
        if view.durability(topic) == "fast":
            continue
        for shard, counts in enumerate(op.reply.shards):
            of_shard = steps.get((topic, shard), [(0, NOTHING)])
            extra_ns = slack_ns(view, topic, shard, SLACK_NS)
            first = bisect_left(of_shard, op.begin_ns - extra_ns, key=lambda s: moment(s)[1])
            last = bisect_left(of_shard, op.end_ns + extra_ns, key=lambda s: moment(s)[0])

            # Include the counts that were current when the request began.
            had = {each for _, each in of_shard[max(0, first - 1) : last]}
            if _values(counts) not in had:
                named.add(topic)
                summary = (
                    f"topic {topic} shard {shard} counted {_words(_values(counts))} at "
                    f"{seconds(op.end_ns)} (op {op.end}), but the journal has these counts at no "
                    "moment of that request"
                )
                yield Anomaly("G11", summary, topic, events=(op.end,))
                break


def _values(counts: Counts) -> tuple[int, ...]:
    return tuple(getattr(counts, field) for field in FIELDS)


def _words(values: tuple[int, ...]) -> str:
    """Format the nonzero counts for a message."""
    return ", ".join(f"{n} {name}" for name, n in zip(FIELDS, values, strict=True) if n) or "none"


def _journal(
    found: Found, name: str, topic: FinalTopic, steps: dict[tuple[str, int], list[Step]]
) -> None:
    """Compare each shard's final counts with those that its journal adds up to."""
    for shard, counts in enumerate(topic.shards):
        made = steps.get((name, shard), [(0, NOTHING)])[-1][1]
        if _values(counts) != made:
            summary = (
                f"topic {name} shard {shard} counts {_words(_values(counts))} after the drain, and "
                f"its journal {_words(made)}"
            )
            found.anomalies.append(Anomaly("G11", summary, name))
