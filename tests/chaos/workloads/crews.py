"""Plays the rounds of a crew against a real server, and checks their history."""

import asyncio
import random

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
from chaos.workloads import ticks
from chaos.workloads.actor import Actor, Load, refused


async def anomalies_of(rounds, server, client, folder):
    """Give each round an actor, play the rounds together, drain, and return the anomalies."""
    run, load = Run(folder), Load([], 100, crew_topic="t", healed=True)

    def actor(name):
        return Actor(load, Recorder(writer, client, name), None, None, random.Random(name), 0, 1.0)

    async def play(number):
        with refused():
            await rounds[number](actor(f"crew{number}"))

    async def unfinished_count():
        counts = (await client.stats("t")).counts
        return counts.scheduled + counts.ready + counts.leased

    await create_topic(client, "t", Mode.FAST, retry=RETRY, journal=True)
    with HistoryWriter(run.history) as writer:
        settings = topic_settings(Mode.FAST, shards=1, journal=True)
        writer.note("harness", "run", RunNote(topics={"t": settings}))
        worker, playing = actor("tick0"), asyncio.gather(*map(play, range(len(rounds))))
        while not playing.done() or await unfinished_count():
            await ticks.work(worker)
        await playing
    async with redis.asyncio.Redis.from_url(server.store.url) as store:
        trimmed = await write_journal(run.journal, store, {"t": 1})
    run.write_final(await collect_final(client, ["t"], drained=True, trimmed=trimmed))
    run.write_problems([])
    results = judge(run, Bounds(lateness_ms=60_000)).results
    return [each["summary"] for promise in results.promises for each in promise.anomalies]
