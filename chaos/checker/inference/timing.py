"""Decides whether a journal entry came before or after a moment of the history.

Many states last only milliseconds, so a fixed tolerance would hide them. Two kinds of evidence are
used instead. A shard's revisions order its entries against requests and replies without any clock.
And away from clock faults, a store time is as exact as the clock error that the replies show there.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate, pairwise
from weakref import WeakKeyDictionary

from chaos.checker.facts.cases import Case
from chaos.checker.facts.spans import Interval
from chaos.checker.facts.store_clock import NEAR_NS, offset_range_ns
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry


def near_ns(view: RunView) -> int:
    """Return the largest error of any journal time after conversion to the controller's clock."""
    return max(NEAR_NS, view.bounds.clock_error_ms * MS)


def error_ms(view: RunView, begin_ns: int, end_ns: int) -> int:
    """Return the error of the store's clock in an interval of the controller's time."""
    index = _index(view)
    if index.offsets_ns is None or view.wrong_clocks.troubled(begin_ns, end_ns):
        return view.bounds.clock_error_ms
    # Include 0, since some requests name a due time on the controller's wall clock.
    errors_ms = [0, *(offset_ns // MS + view.run.wall_ms for offset_ns in index.offsets_ns)]
    return min(view.bounds.clock_error_ms, max(errors_ms) - min(errors_ms))


def moment_ns(view: RunView, at_ms: int, margin_ns: int = 0) -> Interval:
    """Return the first and last controller time at which the store may have read ``at_ms``.

    Args:
        margin_ns: the tolerance where the clocks disagree; by default ``near_ns``.
    """
    index = _index(view)
    if index.offsets_ns is not None:
        first_ns, last_ns = at_ms * MS + index.offsets_ns[0], at_ms * MS + index.offsets_ns[1]
        if last_ns - first_ns < NEAR_NS and not view.wrong_clocks.troubled(first_ns, last_ns):
            return first_ns, last_ns
    first_ns, last_ns = view.store_span_ns(at_ms)
    margin_ns = margin_ns or near_ns(view)
    return first_ns - margin_ns, last_ns + margin_ns


def precedes(view: RunView, entry: Entry, at_ns: int) -> bool:
    """Return whether an entry was certainly written before ``at_ns``."""
    reached = _index(view).shards[entry.topic, entry.shard].reached(at_ns)
    return entry.revision <= reached or moment_ns(view, entry.at_ms)[1] < at_ns


def follows(view: RunView, entry: Entry, at_ns: int) -> bool:
    """Return whether an entry was certainly written after ``at_ns``."""
    unreached = _index(view).shards[entry.topic, entry.shard].unreached(at_ns)
    return entry.revision >= unreached or moment_ns(view, entry.at_ms)[0] > at_ns


def slack_ns(view: RunView, topic: str, shard: int, disordered_ns: int) -> int:
    """Return 0, or ``disordered_ns`` if the times in a shard's journal contradict its revisions."""
    revisions = _index(view).shards.get((topic, shard))
    return disordered_ns if revisions and not revisions.is_ordered else 0


class _Revisions:
    """The bounds of one shard's revision at any time of the history."""

    def __init__(self, view: RunView, cases: list[Case]) -> None:
        reported = sorted(each for case in cases for each in _reported(view, case))
        self._reported_ns = [at_ns for at_ns, _ in reported]
        self._greatest = [*accumulate((revision for _, revision in reported), max, initial=0)]
        entries = sorted((each.revision, each.at_ms) for case in cases for _, each in case.entries)
        self.is_ordered = all(one[1] <= other[1] for one, other in pairwise(entries))
        asked = sorted(each for case in cases if self.is_ordered for each in _requested(case))
        self._asked_ns = [at_ns for at_ns, _ in asked]
        backwards = (revision for _, revision in reversed(asked))
        self._least = [*accumulate(backwards, min, initial=1 << 64)][::-1]

    def reached(self, at_ns: int) -> int:
        """Return the greatest revision that a reply had reported before ``at_ns``."""
        return self._greatest[bisect_left(self._reported_ns, at_ns)]

    def unreached(self, at_ns: int) -> int:
        """Return the least revision whose request was sent after ``at_ns``."""
        return self._least[bisect_right(self._asked_ns, at_ns)]


def _reported(view: RunView, case: Case) -> Iterator[tuple[int, int]]:
    """Yield the arrival and the revision of each reply to a write that has survived."""
    survived = {entry.revision for _, entry in case.entries}
    said = [(each.op, each.lease) for each in case.deliveries]
    said += [(op, op.reply) for op in case.all_ops() if op.ok and op.op not in {"retrieve", "get"}]
    for op, reply in said:
        if reply.revision in survived and (not reply.lineage or reply.lineage in view.lineages):
            yield op.end_ns, reply.revision


def _requested(case: Case) -> Iterator[tuple[int, int]]:
    """Yield when the first request that can have made an entry was sent, and the revision."""
    causes = {
        "enqueue": case.makers,
        "ack": (*case.acks, *case.run_agains),
        "nack": case.nacks,
        "release": case.releases,
        "snooze": case.snoozes,
        "reschedule": case.reschedules,
        "cancel": () if case.key_cancels else case.cancels,
    }
    for _, entry in case.entries:
        sent_ns = [
            op.begin_ns
            for op in causes.get(entry.op, ())
            if not op.ok or op.reply.revision >= entry.revision
        ]
        if sent_ns and not entry.follows:
            yield min(sent_ns), entry.revision


class _Index:
    """The clocks' offset away from any clock fault, and each shard's revisions."""

    def __init__(self, view: RunView) -> None:
        self.offsets_ns = offset_range_ns(view.history, view.wrong_clocks)
        cases: dict[tuple[str, int], list[Case]] = {}
        for case in view.cases:
            for shard in {entry.shard for _, entry in (*case.entries, *case.side_entries)}:
                cases.setdefault((case.topic, shard), []).append(case)
        self.shards = {shard: _Revisions(view, each) for shard, each in cases.items()}


_INDEXES: WeakKeyDictionary[RunView, _Index] = WeakKeyDictionary()


def _index(view: RunView) -> _Index:
    return _INDEXES.get(view) or _INDEXES.setdefault(view, _Index(view))
