"""G12 one leader: a shard's epochs only grow in the surviving lineage, and each has one owner.

The owner is the scheduler that made a promotion or an expiry. The journal identifies it by a digest
of its nonce, a random value that is new for each term of leadership. Leadership that a replaced
master granted is void, and is not in the surviving journal.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.rules.chain import PAST
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView, seconds
from chaos.history.journal import Entry
from chaos.history.reader import Note

SHARDS_LED = "shards_led"
"""The metric in which each scheduler reports how many shards it leads; sampled throughout a run."""
PROBE_SHARDS = 1
"""The shard count of "chaos-probe", the topic on which the harness tests whether writes succeed.

The history omits that topic, but a scheduler leads its shard and counts it in SHARDS_LED.
"""


def check(view: RunView) -> Found:
    """Check epochs and owners in the journal, then how many shards the schedulers claim to lead."""
    found = Found()
    assert view.journal is not None
    latest: dict[tuple[str, int], tuple[int, Entry]] = {}
    for position, entry in enumerate(view.journal.entries):
        found.looked_at += 1
        shard = (entry.topic, entry.shard)
        before = latest.get(shard)
        if before is not None and entry.epoch < before[1].epoch:
            summary = (
                f"was {entry.op}d in epoch {entry.epoch} at {entry.at_ms} ms, after the shard had "
                f"been in epoch {before[1].epoch} at {before[1].at_ms} ms"
            )
            found.anomalies.append(view.of_entries("G12", summary, before, (position, entry)))
        latest[shard] = (position, entry)
    found.anomalies += _two_owners(view)
    found.anomalies += _too_many(view)
    return found


def _two_owners(view: RunView) -> Iterator[Anomaly]:
    """Yield an anomaly for the first entry of each shard that has a wrong owner.

    The owner is wrong if it is missing, if it appeared in another epoch before, or if the entry's
    epoch already has a different owner.
    """
    assert view.journal is not None
    owners: dict[tuple[str, int, int], tuple[int, Entry]] = {}
    terms: dict[tuple[str, int, str], tuple[int, Entry]] = {}
    named: set[tuple[str, int]] = set()
    for position, entry in enumerate(view.journal.entries):
        shard = (entry.topic, entry.shard)
        if shard in named:
            continue
        if not entry.owner:
            if entry.op == "promote" or entry.reaps:
                named.add(shard)
                summary = (
                    f"was {PAST[entry.op]} at {entry.at_ms} ms, but not by a leading scheduler"
                )
                yield view.of_entries("G12", summary, (position, entry))
            continue
        # Each term of leadership has a new nonce, so an owner must appear in only one epoch.
        term = terms.setdefault((*shard, entry.owner), (position, entry))
        if term[1].epoch != entry.epoch:
            named.add(shard)
            done = PAST.get(entry.op, entry.op)
            summary = (
                f"was {done} at {entry.at_ms} ms by owner {entry.owner} in epoch {entry.epoch}, "
                f"who had led shard {entry.shard} in epoch {term[1].epoch}"
            )
            yield view.of_entries("G12", summary, term, (position, entry))
            continue
        first = owners.setdefault((*shard, entry.epoch), (position, entry))
        if first[1].owner != entry.owner:
            named.add(shard)
            summary = (
                f"was {entry.op}d at {entry.at_ms} ms by owner {entry.owner} of shard "
                f"{entry.shard} in epoch {entry.epoch}, which was owned by {first[1].owner} at "
                f"{first[1].at_ms} ms"
            )
            yield view.of_entries("G12", summary, first, (position, entry))


def _too_many(view: RunView) -> list[Anomaly]:
    """Report schedulers that together claim more shards than exist for longer than ``recovery_ms``.

    Two schedulers may briefly both claim a shard, which fencing makes safe. A scheduler that the
    store rejects stops leading, so a lasting overlap means that neither was rejected.
    """
    shards = sum(topic.shards for topic in view.run.topics.values()) + PROBE_SHARDS
    # Topics that were created during the run count for the whole run.
    shards += sum(ops[0].request.shards for ops in view.grouped.created.values())
    led: dict[str, float] = {}
    since: Note | None = None
    for note in view.history.notes:
        if note.op != "metric" or note.value.name != SHARDS_LED:
            continue
        led[note.process] = note.value.value
        if sum(led.values()) <= shards:
            since = None
        elif since is None:
            since = note
        elif note.time_ns - since.time_ns > view.bounds.recovery_ms * MS:
            who = ", ".join(f"{process} {count:g}" for process, count in led.items() if count)
            summary = (
                f"from {seconds(since.time_ns)} (op {since.index}) to {seconds(note.time_ns)} "
                f"(op {note.index}) schedulers led more than the {shards} shards that there are: "
                f"{who}"
            )
            return [Anomaly("G12", summary, events=(since.index, note.index))]
    return []
