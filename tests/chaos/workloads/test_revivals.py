"""A real server plays every pair of the revivals, and the checkers see a duplicate's effect."""

import asyncio
import random

import pytest
import redis.asyncio

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge
from chaos.faults import Mode
from chaos.history.final import collect_final
from chaos.history.notes import RunNote
from chaos.history.recorder import Recorder
from chaos.history.run_folder import Run
from chaos.history.writer import HistoryWriter
from chaos.runner.topics import RETRY, create_topic, topic_settings
from chaos.systems.ddq.journal import write_journal
from chaos.workloads import revivals, ticks
from chaos.workloads.actor import Actor, Load, refused
from ddq.client import Client


class Forgetful:
    """A client whose duplicates look new, as they do to a store that keeps no record of them."""

    def __init__(self, client):
        self._client = client

    def __getattr__(self, name):
        return lambda *given, **_: getattr(self._client, name)(*given)


@pytest.mark.parametrize("forgets", [False, True])
async def test_a_duplicate_with_an_effect_is_found(forgets, server, tmp_path, monkeypatch):
    monkeypatch.setattr(revivals, "LONG_TIMEOUT_S", 60.0)
    monkeypatch.setattr(revivals, "DUPLICATE_TIMEOUT_S", 30.0)
    run, load = Run(tmp_path), Load([], 100, crew_topic="t", healed=True)

    def actor(name):
        return Actor(load, Recorder(writer, client, name), None, None, random.Random(0), 0, 1.0)

    async def play(number):
        with refused():
            await revivals.play_pair(actor(f"revive{number}"), *revivals.PAIRS[number])

    async def unfinished_count():
        counts = (await client.stats("t")).counts
        return counts.scheduled + counts.ready + counts.leased

    async with Client(server.address) as client:
        if forgets:
            monkeypatch.setattr(Recorder, "unrecorded", Forgetful(client))
        await create_topic(client, "t", Mode.FAST, retry=RETRY, journal=True)
        with HistoryWriter(run.history) as writer:
            settings = topic_settings(Mode.FAST, shards=1, journal=True)
            writer.note("harness", "run", RunNote(topics={"t": settings}))
            worker, pairs = actor("tick0"), asyncio.gather(*map(play, range(len(revivals.PAIRS))))
            while not pairs.done() or await unfinished_count():
                await ticks.work(worker)
            await pairs
        async with redis.asyncio.Redis.from_url(server.store.url) as store:
            trimmed = await write_journal(run.journal, store, {"t": 1})
        run.write_final(await collect_final(client, ["t"], drained=True, trimmed=trimmed))
    run.write_problems([])
    results = judge(run, Bounds(lateness_ms=60_000)).results
    summaries = [each["summary"] for promise in results.promises for each in promise.anomalies]
    assert bool(summaries) == forgets, summaries
