"""Opens a process's store, waits for it, checks it, and closes it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace

from ddq.base.config_loader import check_settings
from ddq.config import MS_PER_SECOND, Settings, StartupError
from ddq.errors import DdqError, NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown
from ddq.store.barrier import DataNodes
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.binary import StoreStartError
from ddq.store.runtime.checks import Examination, Finding, examine
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.runtime.open import Store, open_store
from ddq.store.topology import StoreUrl, StoreUrlError, open_topology, parse_store_url
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

EMBEDDED_LEADER_LEASE_MS = 1_000


def check_options(settings: Settings, store_url: str) -> StoreUrl:
    """Parse the store's URL; raise StartupError if it or the settings are invalid."""
    try:
        check_settings(settings)
        DataNodes.parse(settings.data_nodes)
        url = parse_store_url(store_url, settings.store_address_map)
        url.check_files()
        return url
    except (ValueError, StoreUrlError) as error:
        raise StartupError(str(error)) from None


@contextlib.asynccontextmanager
async def working_store(
    url: StoreUrl, settings: Settings, metrics: Metrics, stop: asyncio.Event
) -> AsyncIterator[Store]:
    """Yield a store that has responded, and close it afterwards.

    Args:
        stop: ends the wait for the store; is set when the store's own process ends by itself.

    Raises:
        StartupError: the store is not there.
        DdqError: the embedded store could not be started, or ended.
    """
    if sys.platform == "win32" and url.kind == "unix":
        raise StartupError(
            f"the store {url} does not work on Windows; run the command in WSL, or give a "
            "redis:// URL"
        )
    async with _store_process(url, settings.store_wait_ms / MS_PER_SECOND, stop) as reachable:
        if url.kind == "embedded":
            # No other process can lead on an embedded store, so after a crash the
            # dead leader's lease is only a delay.
            lease_ms = min(settings.leader_lease_ms, EMBEDDED_LEADER_LEASE_MS)
            settings = replace(settings, leader_lease_ms=lease_ms)
        store = open_store(open_topology(reachable), settings, metrics=metrics)
        warned: set[Finding] = set()
        try:
            async with _watched(store):
                await wait_for_store(
                    lambda: _check(store, url, warned),
                    str(url),
                    settings.store_wait_ms / MS_PER_SECOND,
                    stop,
                )
                yield store
        finally:
            await store.close()


@contextlib.asynccontextmanager
async def _watched(store: Store) -> AsyncIterator[None]:
    """Watch for failovers while the block runs."""
    watch = asyncio.create_task(store.pool.topology.run(), name="ddq topology")
    watch.add_done_callback(_end_loudly)
    try:
        yield
    finally:
        watch.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watch


def _end_loudly(watch: asyncio.Task[None]) -> None:
    """Stop the process if it can no longer detect failovers."""
    if not watch.cancelled() and watch.exception() is not None:
        log.critical(
            "monitoring the store for failovers crashed; this process exits",
            exc_info=watch.exception(),
        )
        os.kill(os.getpid(), signal.SIGTERM)


@contextlib.asynccontextmanager
async def _store_process(
    url: StoreUrl, wait_s: float, stop: asyncio.Event
) -> AsyncIterator[StoreUrl]:
    """Run the store's process while the block runs, if it is embedded."""
    if url.kind != "embedded":
        yield url
        return
    assert url.path is not None
    embedded = EmbeddedStore(url.path, ready_timeout_s=wait_s)
    await _started(embedded, stop)
    ended = False

    async def watch() -> None:
        nonlocal ended
        await embedded.wait()
        ended = True
        stop.set()

    watcher = asyncio.create_task(watch(), name="ddq embedded store")
    try:
        yield StoreUrl("unix", path=embedded.socket_path)
    except StartupError:
        if not ended:
            raise
    finally:
        watcher.cancel()
        await embedded.stop()
    if ended:
        # Every reply that left was synced before; a new start continues from there.
        raise StoreStartError(
            f"the embedded store exited unexpectedly; see {embedded.folder}/valkey.log, then "
            "start again: no confirmed write is lost"
        )


async def _started(embedded: EmbeddedStore, stop: asyncio.Event) -> None:
    """Start the embedded store, unless the process is to stop before that has loaded its data.

    Raises:
        StartupError: it is to stop.
        StoreStartError: as EmbeddedStore.start.
    """
    start = asyncio.create_task(embedded.start(), name="ddq embedded store starts")
    stopped = asyncio.create_task(stop.wait(), name="ddq stop")
    try:
        await asyncio.wait({start, stopped}, return_when=asyncio.FIRST_COMPLETED)
        if not start.done():
            raise StartupError(f"ddq was stopped while the embedded store loaded {embedded.folder}")
    finally:
        stopped.cancel()
        start.cancel()
        await asyncio.gather(start, stopped, return_exceptions=True)
    start.result()


async def _check(store: Store, url: StoreUrl, warned: set[Finding]) -> None:
    """Ask the store once, so that a wrong address is reported at the start and not at first use.

    Args:
        warned: the findings that earlier attempts have logged.

    Raises:
        StartupError: it cannot run ddq with these settings.
        DdqError: it does not answer, or confirms nothing for now.
    """
    can_confirm = await _check_settings(store, url, warned)
    await store.topics.probe(replace(store_call(store), durable=can_confirm))


async def _check_settings(store: Store, url: StoreUrl, warned: set[Finding]) -> bool:
    """Return whether the store can confirm writes, unless that ends or delays the start.

    Raises:
        StartupError: the store cannot run ddq with these settings.
        StoreUnreachable: it confirms nothing until it is fixed, which the start waits for.
    """
    examination = await examine_store(store)
    for warning in (*examination.risks, *examination.warnings):
        if warning in warned:
            continue
        warned.add(warning)
        log.warning(
            "the check of the store's configuration warns: %(finding)s", {"finding": warning}
        )
    if not examination.findings:
        return True
    said = "".join(f"\n  {finding}" for finding in examination.findings)
    if any(finding.fatal for finding in examination.findings):
        raise StartupError(f"the store at {url} cannot be used with these settings:{said}")
    if not is_warning(store.settings):
        raise StoreUnreachable(f"it can lose writes, so none is confirmed at QUORUM or ALL:{said}")
    log.warning(
        "the store at %(store)s can lose writes, so none is confirmed at QUORUM or ALL until this "
        "is fixed:%(findings)s",
        {"store": url, "findings": said},
    )
    # A connection checks only its own master, and the first request must not come before this.
    await store.pool.safety.read_replicas()
    return False


async def examine_store(store: Store) -> Examination:
    """Check the store's settings, and tell the connection pool of an unexpected replica.

    Raises:
        StoreUnreachable: no master can be asked.
    """
    deadline_s = store_call(store).deadline_s
    pool, settings = store.pool, store.settings
    examination = await examine(pool.topology, pool.nodes, settings, deadline_s)
    unlisted = next((each for each in examination.findings if each.where == "data_nodes"), None)
    if unlisted is not None and not pool.nodes.replicas_count:
        # After a failover the new master shows no sign of the replicas seen here.
        pool.single_node.reject(str(unlisted))
    elif not examination.masters_away:
        pool.single_node.note_no_replica(asyncio.get_running_loop().time())
    return examination


def is_warning(settings: Settings) -> bool:
    """Return whether a process may serve although QUORUM and ALL are not confirmed."""
    return settings.durability == "fast" or not settings.store_checks


def store_call(store: Store) -> Call:
    """Return a Call for the process's own requests."""
    timeout_s = store.settings.store_timeout_ms / MS_PER_SECOND
    return Call(asyncio.get_running_loop().time() + timeout_s)


TRY_AGAIN_S = 0.5
"""From one failure to the next try."""
SAY_AGAIN_S = 5.0
"""From one log line to the next."""

_MAY_PASS = (StoreUnreachable, NotEnoughReplicas, WriteOutcomeUnknown)
"""What a store that is being started answers. Anything else needs a person."""
_NEEDS_A_PERSON = (
    "no permissions",
    "NOPERM",
    "unknown command",
    "WRONGPASS",
    "NOAUTH",
    "invalid username-password pair",
    "Authentication required",
    "certificate verify failed",
)
"""Words of servers and driver: a store that says so is there, and rejects this process."""


async def wait_for_store(
    check: Callable[[], Awaitable[None]], store: str, wait_s: float, stop: asyncio.Event
) -> None:
    """Retry ``check`` while the store is unreachable.

    Args:
        store: names the store in messages, without its password.
        wait_s: the last try begins before this time is over.
        stop: ends the wait.

    Raises:
        StartupError: the store did not answer in time, or cannot be used.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    end_s, say_s = began_s + wait_s, began_s
    while True:
        try:
            await check()
            return
        except DdqError as error:
            now_s = loop.time()
            left_s = end_s - now_s
            if not _may_pass(error) or left_s <= TRY_AGAIN_S:
                waited = f", after {now_s - began_s:.0f} s" if now_s - began_s >= 1 else ""
                raise StartupError(
                    f"the store at {store} cannot be used{waited}: {error}"
                ) from None
            if now_s >= say_s:
                say_s = now_s + SAY_AGAIN_S
                log.warning(
                    "waiting for the store at %(store)s, for up to %(left_s).0f s more: %(error)s",
                    {"store": store, "left_s": left_s, "error": error},
                )
        try:
            async with asyncio.timeout(TRY_AGAIN_S):
                await stop.wait()
        except TimeoutError:
            continue
        raise StartupError(f"ddq was stopped while it waited for the store at {store}")


def _may_pass(error: DdqError) -> bool:
    """Return whether the error may be temporary."""
    refuses = any(words in error.message for words in _NEEDS_A_PERSON)
    return isinstance(error, _MAY_PASS) and not refuses
