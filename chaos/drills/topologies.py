"""Drills the loops that watch the store: its masters, its events and its health."""

from __future__ import annotations

import asyncio

from chaos.drills.stage import Drill, Stage, script
from chaos.drills.wire import Command, Matcher, command
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.hints import Reset
from ddq.store.runtime.health import watch_store
from ddq.telemetry.health import Health


def watching(request: Matcher) -> Drill:
    """Return a drill that fails one of the requests with which a topology watches the store."""

    async def drill(stage: Stage) -> None:
        stage.wire.fail(request)
        stage.start(stage.open().router.topology.run())
        await stage.wire.retried()

    return drill


def asks_role(sent: Command) -> bool:
    """Match ROLE, and the command that ddq falls back on if ROLE is rejected."""
    return sent in {(b"ROLE",), (b"INFO", b"replication")}


async def hints(stage: Stage) -> None:
    """Fail an open subscription. The feed must resubscribe, and report that hints were lost."""
    feed, reset = stage.open().hints, asyncio.Event()
    stage.wire.fail(command("PING"))
    stage.start(feed.run())
    await stage.wire.failed()
    feed.listen(lambda hint: reset.set() if isinstance(hint, Reset) else None)
    await reset.wait()


async def standby_hints(stage: Stage) -> None:
    """Fail the subscription to a Cluster's second master."""
    stage.start(stage.open().hints.run())
    await stage.wire.sent(command("SUBSCRIBE"))
    stage.wire.fail(command("SUBSCRIBE"))
    await stage.wire.retried()


async def links(stage: Stage) -> None:
    """Fail the query that detects hints lost between the nodes of a Cluster."""
    stage.wire.fail(command("CLUSTER", "LINKS"))
    stage.start(stage.open().hints.run())
    await stage.wire.retried()


async def health(stage: Stage) -> None:
    """Fail the health check. The process must become ready again."""
    ready = asyncio.Event()

    async def on_look(is_serving: bool) -> None:
        if is_serving:
            ready.set()

    stage.wire.fail(script("registry"))
    stage.start(watch_store(stage.open(), Health(), on_look))
    await ready.wait()


def checking(request: Matcher) -> Drill:
    """Return a drill that fails a request of the periodic checks, after their first round."""

    async def drill(stage: Stage) -> None:
        stage.start(watch_store(stage.open(), Health()))
        await asyncio.sleep(1)
        stage.wire.fail(request)
        await stage.wire.retried()

    return drill


async def worker_reports(stage: Stage) -> None:
    """Fail the write that tells other servers about a waiting worker."""
    tracker = WorkerTracker(stage.open())
    stage.wire.fail(command("EVAL"))
    with tracker.leasing("", ["drill"]):
        stage.start(tracker.run())
        await stage.wire.retried()
