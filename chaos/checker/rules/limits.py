"""Finds in the journal when a topic's delivery limits applied, and which leases exceeded them.

``max_leased`` holds ready tasks back from the moment a shard has its share of leases until one of
those leases ends. ``max_leases_per_second`` holds them back after a lease until the rate allows the
next lease. A limit excuses no other delay: a shard below its limits must deliver. A lease beyond a
limit counts as an early delivery (ADR 055).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import RunView
from chaos.history.journal import Entry, Journal
from chaos.history.notes import TopicSettings

BURST_US = 100_000
"""The burst that ``max_leases_per_second`` allows: a shard may grant a lease this much earlier than
it would if its leases were evenly spaced."""
AGAIN_MS = 10
"""The minimum time that a server waits before it retries after reaching the rate limit."""
_SECOND_US = 1_000_000

Witness = tuple[int, Entry]
"""The position of an entry in the journal, and the entry."""


def kept_back(view: RunView) -> dict[tuple[str, int], Spans]:
    """Return the intervals in which a limit kept each shard of a limited topic from leasing."""
    return {
        shard: Spans(
            (view.store_ns(begin_ms), view.store_ns(end_ms) if end_ms else view.history.end_ns)
            for begin_ms, end_ms in [
                *_full(view.settings(shard[0]), shard[1], [entry for _, entry in witnesses]),
                *_ahead(view.settings(shard[0]), [entry for _, entry in witnesses]),
            ]
        )
        for shard, witnesses in _limited(view, view.journal).items()
    }


def beyond_limits(view: RunView) -> Iterator[Anomaly]:
    """Yield the first lease that exceeds each limit of each shard."""
    if not view.journal_complete:
        return
    for (topic, shard), witnesses in _limited(view, view.journal).items():
        for witness, summary in _excesses(view.settings(topic), shard, witnesses):
            yield view.of_entries("G5", summary, witness)


def check_application_limits(view: RunView, found: Found) -> None:
    """Add the leases beyond a limit of the application's topics, which have a separate journal."""
    if view.limited_journal is None:
        return
    found.unknown += view.limited_journal.problems
    counts: Counter[str] = Counter()
    for (topic, shard), witnesses in _limited(view, view.limited_journal).items():
        settings, entries = view.settings(topic), [entry for _, entry in witnesses]
        counts["leases"] += sum(entry.op == "lease" for entry in entries)
        counts["times at max_leased"] += len([*_full(settings, shard, entries)])
        counts["times at max_leases_per_second"] += len([*_ahead(settings, entries)])
        for witness, summary in _excesses(settings, shard, witnesses):
            anomaly = view.of_entries("G5", summary, witness)
            # Give a time instead of journal positions: the report would look the positions up in
            # the main journal, but they belong to limited_journal.
            at_ns = view.store_ns(witness[1].at_ms)
            found.anomalies.append(replace(anomaly, entries=(), at_ns=at_ns))
    found.looked_at += counts["leases"]
    found.figures["the application's limited topics"] = dict(counts)


def _excesses(
    settings: TopicSettings, shard: int, witnesses: list[Witness]
) -> Iterator[tuple[Witness, str]]:
    """Yield the first lease beyond each limit of one shard, with a description."""
    share = _share(settings, shard)
    leased_count = 0
    for witness in witnesses if share else ():
        entry = witness[1]
        leased_count += (entry.after == "leased") - (entry.before == "leased")
        if entry.op == "lease" and leased_count > share:
            summary = (
                f"was leased at {entry.at_ms} ms, when shard {shard} had {share} tasks leased, "
                f"its share of max_leased {settings.max_leased}"
            )
            yield witness, summary
            break
    interval_us, taken_until_us = _interval_us(settings), 0
    for witness in witnesses if interval_us else ():
        entry = witness[1]
        if entry.op != "lease":
            continue
        now_us = entry.at_ms * 1_000
        taken_until_us = max(taken_until_us, now_us)
        if taken_until_us > now_us + BURST_US:
            summary = (
                f"was leased at {entry.at_ms} ms, sooner than the rate limit of "
                f"{settings.max_leases_per_second} tasks a second allows shard {shard}"
            )
            yield witness, summary
            break
        taken_until_us += interval_us


def _limited(view: RunView, journal: Journal | None) -> dict[tuple[str, int], list[Witness]]:
    """Return the journal entries of each shard whose topic has limits."""
    found: dict[tuple[str, int], list[Witness]] = {}
    topics = {
        name
        for name, settings in view.run.topics.items()
        if settings.max_leased or settings.max_leases_per_second
    }
    for witness in enumerate(journal.entries) if journal and topics else ():
        if witness[1].topic in topics:
            found.setdefault((witness[1].topic, witness[1].shard), []).append(witness)
    return found


def _share(settings: TopicSettings, shard: int) -> int:
    """Return how many tasks of a shard may be leased at once; 0 means no limit."""
    return (settings.max_leased + settings.shards - 1 - shard) // settings.shards


def _interval_us(settings: TopicSettings) -> int:
    """Return the time between two leases of a shard at an even rate; 0 means no limit."""
    per_second = settings.max_leases_per_second
    return -(-_SECOND_US * settings.shards // per_second) if per_second else 0


def _full(settings: TopicSettings, shard: int, entries: list[Entry]) -> Iterator[Interval]:
    """Yield the intervals in which a shard was at its share of ``max_leased``.

    An end of 0 means that the interval lasts until the end of the run.
    """
    share = _share(settings, shard)
    leased_count, since_ms = 0, 0
    for entry in entries if share else ():
        leased_count += (entry.after == "leased") - (entry.before == "leased")
        if leased_count >= share:
            since_ms = since_ms or entry.at_ms
        elif since_ms:
            yield since_ms, entry.at_ms
            since_ms = 0
    if since_ms:
        yield since_ms, 0


def _ahead(settings: TopicSettings, entries: list[Entry]) -> Iterator[Interval]:
    """Yield the intervals in which a shard had used up its rate and its burst allowance."""
    interval_us = _interval_us(settings)
    if not interval_us:
        return
    taken_until_us = 0
    for entry in entries:
        if entry.op == "lease":
            taken_until_us = max(taken_until_us, entry.at_ms * 1_000) + interval_us
            until_ms = -(-(taken_until_us - BURST_US) // 1_000)
            if until_ms > entry.at_ms:
                yield entry.at_ms, max(until_ms, entry.at_ms + AGAIN_MS)


__all__ = ["beyond_limits", "check_application_limits", "kept_back"]
