"""Ends a simulation: lets the workers finish, and saves what the store holds."""

from __future__ import annotations

import asyncio

from redis.asyncio import Redis

from chaos.history.final import collect_final
from chaos.history.run_folder import Run
from chaos.simulation.outcome import Finding
from chaos.simulation.traffic import SERVERS, TOPIC, Traffic
from chaos.simulation.world import World
from chaos.systems.ddq.journal import write_journal
from ddq.errors import DdqError, RollbackDetected
from ddq.store.runtime.lifecycle import store_call

DRAIN_S = 30.0
CHECK_S = 0.15


async def drain(world: World, traffic: Traffic, findings: list[Finding]) -> bool:
    """Stop the producers, and return whether the workers finish all tasks in time."""
    traffic.stop()
    client, end_s = traffic.client(), world.loop.now_s + DRAIN_S
    while world.loop.now_s < end_s:
        await asyncio.sleep(CHECK_S)
        is_quiet = not traffic.producers_count
        try:
            await traffic.cancel_waiting(client)
            counts = (await client.stats(TOPIC)).counts
        except RollbackDetected as error:
            findings.append(Finding(world.loop.now_s, "G2", f"G2 no loss: {error}"))
            await _accept_rollback(world)
        except DdqError:
            continue
        else:
            if is_quiet and not (counts.scheduled or counts.ready or counts.leased):
                findings += await traffic.application.finish(client) if traffic.application else []
                return True
    return False


async def _accept_rollback(world: World) -> None:
    """Let the store serve again after a loss, so that the checker can name the lost tasks."""
    store = world.open_store()
    await store.recovery_api.accept_rollback_of_registry(store_call(store))
    topic = await store.topics.require(TOPIC, store_call(store))
    await store.recovery_api.accept_rollback(topic, store_call(store))


async def save_final_state(world: World, traffic: Traffic, run: Run, *, is_drained: bool) -> None:
    """Stop all processes but the servers, and save the tasks and the journal for the checker."""
    for name, process in world.processes.items():
        if name not in SERVERS:
            process.kill()
    await asyncio.sleep(0.1)
    shards = {name: topic.shards for name, topic in traffic.topics.items()}
    trimmed = {name: [0] * count for name, count in shards.items()}
    final = await collect_final(traffic.client(), shards, drained=is_drained, trimmed=trimmed)
    # The journal's ids come from the real clock.
    world.network.is_traced = False
    async with Redis(host=world.leader.ip, protocol=2) as store:
        await write_journal(run.journal, store, shards)
    run.write_final(final)
    run.write_problems([])
