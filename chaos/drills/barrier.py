"""Drills the loops of the replication barrier. No request helps a loop to resume."""

from __future__ import annotations

import asyncio

from chaos.drills.stage import Stage, until
from chaos.drills.wire import command, script
from ddq.errors import DdqError
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.router import Router
from ddq.store.runtime.lifecycle import store_call
from ddq.store.schema.keys import TOPICS, heartbeat_key
from ddq.store.schema.scripts import default_scripts
from ddq.store.without_terms.keeper import keep_chains
from ddq.task import Durability, TopicSettings

_BEATS_COUNT = 3
"""More barriers than one request sends, even if the store has to be sent the script's source."""
_REQUEST_TIMEOUT_S = 600.0
_SETTLED_S = 3.0
"""A new chain has ruled out an election after this long, if all Sentinels respond."""
_KEY = heartbeat_key(TOPICS)


async def heartbeat(stage: Stage) -> None:
    """Fail the heartbeats of an idle chain."""
    router = await _open_chain(stage)
    await _fail_heartbeats(stage)
    await _write_without_a_host(stage, router)


async def chain_start(stage: Stage) -> None:
    """Break an idle chain, and fail the heartbeats that are to start the next chain."""
    router = await _open_chain(stage)
    stage.wire.disconnect()
    await _fail_heartbeats(stage)
    await _write_without_a_host(stage, router)


async def held_reply(stage: Stage) -> None:
    """Fail the heartbeats for a held reply. The request must fail, or be confirmed later."""
    request = stage.start(_request(stage.open(data_nodes="5").router, Durability.ALL))
    await stage.wire.sent(command("WAIT"), _BEATS_COUNT)
    beats = stage.start(_fail_heartbeats(stage))
    await asyncio.wait([request, beats], return_when=asyncio.FIRST_COMPLETED)
    if request.done():
        assert not request.result(), "a write was confirmed at ALL without two replicas"
        return
    for _ in range(2):
        stage.add_node(stage.nodes[0])
    assert await request, "the write failed although all replicas confirmed it"


async def elections(stage: Stage) -> None:
    """Fail the queries with which a new chain rules out an election."""
    stage.wire.fail(command("SENTINEL", "IS-MASTER-DOWN-BY-ADDR"))
    router = await _open_chain(stage)
    await stage.wire.retried()
    await _write_without_a_host(stage, router)


async def chain_keeper(stage: Stage) -> None:
    """Fail the requests with which an idle server keeps its chain."""
    # Without Sentinels and heartbeats, no other loop sends the script.
    store = stage.open(durability="quorum", barrier_keep_ms=0)
    await store.topics.probe(store_call(store))
    stage.wire.fail(script("heartbeat"))
    stage.start(keep_chains(store.router, store.settings))
    await _until_heartbeat_is_stored(stage)


async def chain_topics(stage: Stage) -> None:
    """Fail the search for QUORUM topics on a server with another default. A chain must start."""
    creator, settings = stage.open(), TopicSettings(durability=Durability.QUORUM)
    await creator.topics.create("drill", 1, settings, store_call(creator))
    await creator.close()
    store = stage.open()
    stage.wire.fail(command("HSCAN"))
    stage.start(keep_chains(store.router, store.settings))
    await _until_heartbeat_is_stored(stage)


async def _request(router: Router, durability: Durability) -> bool:
    """Write once, and return whether the write was confirmed."""
    deadline_s = asyncio.get_running_loop().time() + _REQUEST_TIMEOUT_S
    try:
        await router.route(
            default_scripts()["heartbeat"], [_KEY], [], deadline_s, DurabilityLevel(durability)
        )
    except DdqError:
        return False
    return True


async def _open_chain(stage: Stage) -> Router:
    router = stage.open().router
    request = asyncio.create_task(_request(router, Durability.QUORUM))
    try:
        await stage.wire.sent(command("WAIT"), _BEATS_COUNT)
    finally:
        # Abandon the request: while a host is down, a new chain confirms nothing for 17.8 s.
        request.cancel()
    return router


async def _fail_heartbeats(stage: Stage) -> None:
    stage.wire.fail(script("heartbeat"))
    await _until_heartbeat_is_stored(stage)
    await stage.wire.sent(command("WAIT"), _BEATS_COUNT)


async def _until_heartbeat_is_stored(stage: Stage) -> None:
    """Wait for a write after the errors. Without a write, WAIT shows nothing about the replicas."""
    await stage.wire.failed()
    stage.call("DEL", _KEY)
    await stage.wire.retried()
    await until(lambda: stage.call("EXISTS", _KEY))


async def _write_without_a_host(stage: Stage, router: Router) -> None:
    """Lose a host, and write. Without a chain, the write would wait longer than the drill may."""
    await asyncio.sleep(_SETTLED_S)
    stage.lose_host()
    assert await _request(router, Durability.QUORUM), "a write failed after the loss of one host"
