"""Describes the keys whose slots are taken, for the console and for ``ddq stats``."""

from __future__ import annotations

from ddq.base.visible import replace_hidden
from ddq.client import FullKey, ShardStats, TopicStats

TURNS_ADVICE = (
    "Each slot of a key gets one turn per pass through the ready tasks; if that is too slow, give "
    "the limited tasks a topic of their own."
)


def deliverable_count(shard: ShardStats) -> int:
    """Return the number of ready tasks that do not wait for their key."""
    return shard.counts.ready - shard.waiting_for_key


def full_key_text(full: FullKey) -> str:
    """Return a clause that says that the key is full, with its counts."""
    # In an explanation, backticks mark a command that the reader should run.
    name = replace_hidden(full.key, lambda char: ascii(char)[1:-1]).replace("`", r"\x60")
    return (
        f"the key '{name}' is full (limit {full.key_limit:,}; {full.slots_taken:,} leased or ready "
        f"for a worker, {full.waiting:,} waiting)"
    )


def waiting_text(stats: TopicStats) -> str:
    """Return how many tasks wait for their key, and name the key with the longest wait."""
    count = stats.waiting_for_key
    text = "1 task waits for its key" if count == 1 else f"{count:,} tasks wait for their key"
    return ": ".join([text, *map(full_key_text, stats.full_keys[:1])])
