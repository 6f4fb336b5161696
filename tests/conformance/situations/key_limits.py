"""Situations in which tasks share the limit of a key."""

from __future__ import annotations

import asyncio

from chaos.history.application import End, Result, Start
from tests.conformance.trial import FOREVER_S, Trial, payload, require


async def key_limit(t: Trial) -> None:
    """Tasks with a key limit of 1 run in turn, and their acks wait for no other task."""
    t.needs("key-limit")
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    await t.add("endless", sleep_s=FOREVER_S)
    ids = ["a", "b", "c"]
    for task_id in ids:
        producer.send(t.enqueue(task_id, payload(0.1), key="k", options={"key_limit": 1}))
    for task_id in ids:
        await t.succeeds(task_id)
    starts, ends = [line for line in t.lines(Start) if line.id in ids], t.lines(End)
    for end, start in zip(ends, starts[1:], strict=False):
        require(end.at_ms <= start.at_ms, f"{start.id} started before {end.id} had ended")


async def lost_key_limit(t: Trial) -> None:
    """An enqueue fails if its key limit is invalid, or unknown to the server."""
    t.needs("key-limit")
    await t.set_up()
    relay = await t.use_relay()
    # The same length keeps the message valid, whichever RPC has the known_options.
    relay.rewrite = lambda reply: reply.replace(b"key_limit", b"something")
    producer = await t.start("producer")
    cases = [
        ("keyless", "", 1, "failed"),
        ("negative", "k", -1, "failed"),
        ("overflowing", "k", 2**32 + 1, "failed"),
        ("ignored", "k", 1, "unknown"),
    ]
    for task_id, key, limit, _ in cases:
        producer.send(t.enqueue(task_id, key=key, options={"key_limit": limit}))
    for task_id, _, _, outcome in cases:
        await t.outcome(Result, task_id, outcome)
