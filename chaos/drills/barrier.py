"""Drills the loops of the replication barrier. Each drill makes a single request."""

from __future__ import annotations

import asyncio
import contextlib

from chaos.drills.stage import Stage, script
from chaos.drills.wire import command
from ddq.errors import DdqError
from ddq.store.barrier import Barrier
from ddq.store.runtime.chains import keep_chains
from ddq.store.runtime.lifecycle import store_call
from ddq.store.schema.keys import TOPICS, heartbeat_key
from ddq.store.schema.scripts import default_scripts
from ddq.task import Durability

_BEATS_COUNT = 3
"""More barriers than one request sends, even if the store has to be sent the script's source."""
_REQUEST_TIMEOUT_S = 600.0


async def heartbeat(stage: Stage) -> None:
    """Fail the heartbeats of an idle chain."""
    await _open_chain(stage)
    await _fail_heartbeats(stage)


async def chain_start(stage: Stage) -> None:
    """Break an idle chain, and fail the heartbeats that are to start the next chain."""
    await _open_chain(stage)
    stage.wire.disconnect()
    await _fail_heartbeats(stage)


async def held_reply(stage: Stage) -> None:
    """Fail the heartbeats for a held reply. They must continue, or the request must fail."""
    request = stage.start(_request(stage, Durability.ALL, data_nodes="5"))
    await stage.wire.sent(command("WAIT"), _BEATS_COUNT)
    beats = stage.start(_fail_heartbeats(stage))
    await asyncio.wait([request, beats], return_when=asyncio.FIRST_COMPLETED)


async def elections(stage: Stage) -> None:
    """Fail the queries with which a new chain rules out an election."""
    stage.wire.fail(command("SENTINEL", "IS-MASTER-DOWN-BY-ADDR"))
    await _open_chain(stage)
    await stage.wire.retried()


async def chain_keeper(stage: Stage) -> None:
    """Fail the requests with which an idle server keeps its chain."""
    # Without Sentinels and heartbeats, no other loop sends the script.
    store = stage.open(durability="quorum", barrier_keep_ms=0)
    await store.topics.probe(store_call(store))
    stage.wire.fail(script("heartbeat"))
    stage.start(keep_chains(store.router, store.settings))
    await stage.wire.retried()


async def chain_topics(stage: Stage) -> None:
    """Fail the search for QUORUM topics, on a server with another default."""
    store = stage.open()
    stage.wire.fail(command("HSCAN"))
    stage.start(keep_chains(store.router, store.settings))
    await stage.wire.retried()


async def _request(stage: Stage, durability: Durability, **settings: str) -> None:
    deadline_s = asyncio.get_running_loop().time() + _REQUEST_TIMEOUT_S
    router, keys = stage.open(**settings).router, [heartbeat_key(TOPICS)]
    with contextlib.suppress(DdqError):
        await router.run(default_scripts()["heartbeat"], keys, [], deadline_s, Barrier(durability))


async def _open_chain(stage: Stage) -> None:
    request = asyncio.create_task(_request(stage, Durability.QUORUM))
    try:
        await stage.wire.sent(command("WAIT"), _BEATS_COUNT)
    finally:
        # Abandon the request: while a host is down, a new chain confirms nothing for 17.8 s.
        request.cancel()


async def _fail_heartbeats(stage: Stage) -> None:
    stage.wire.fail(script("heartbeat"))
    await stage.wire.retried()
    await stage.wire.sent(command("WAIT"), _BEATS_COUNT)
