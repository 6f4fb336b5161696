"""A rolling upgrade from an earlier release, as docs/OPERATIONS.md describes it."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from chaos.checker.safety.settling import ENABLE_TERMS
from chaos.clusters import ClusterError
from chaos.eventually import eventually
from chaos.faults.operator.rolling import coordinate_failover
from chaos.runner.procedures.procedure import Procedure
from chaos.runner.session import RecordedSession
from chaos.systems.ddq.previous_release import FORMATS
from ddq.client import Client, OnConflict
from ddq.errors import UpgradeRequired

_OPTIONS_TOPIC = "options"
_OPTIONS_FORMAT = 3
_SUCCESSORS_FORMAT = 4
_KEY_LIMIT_FORMAT = 5
_START_TIMEOUT_S = 60.0
_DELIVERY_WAIT = timedelta(seconds=20)


async def upgrade(session: RecordedSession, *, store_format: int) -> None:
    """Upgrade each server and each scheduler in turn, then upgrade the store's data format.

    Terms are enabled last, or after the first server if the old release has format 4 or later.
    """
    system = session.ddq
    has_successors = store_format >= _SUCCESSORS_FORMAT
    for process in (*system.apis, *system.schedulers):
        async with session.step("upgrade", process.name):
            await process.terminate()
            await system.upgrade(process)
            problem = f"{process.name} is not ready (see {process.log})"
            await eventually(process.ready, _START_TIMEOUT_S, problem, error=ClusterError)
            await system.wait_until_serving()
        if has_successors and process is system.apis[0]:
            await _enable_terms(session)
    async with session.step("upgrade", "store"):
        takes_options = await _takes_options(session.client)
        if takes_options != (store_format >= _OPTIONS_FORMAT):
            did = "took" if takes_options else "rejected"
            raise ClusterError(f"a store of format {store_format} {did} task options")
        if await _keeps_successor(session.client, "before") != has_successors:
            did = "rejected" if has_successors else "kept"
            raise ClusterError(f"a store of format {store_format} {did} a successor")
        if store_format < _KEY_LIMIT_FORMAT and await _enqueue_limited(session.client):
            raise ClusterError(f"a store of format {store_format} took a key limit")
        await system.run_command("store", "upgrade", "--yes")
        if not await _takes_options(session.client):
            raise ClusterError("the store rejects task options after `ddq store upgrade`")
        if not await _keeps_successor(session.client, "after"):
            raise ClusterError("the store keeps no successor after `ddq store upgrade`")
        await _use_key_limit(session.client)
    if not has_successors:
        await _enable_terms(session)


async def _enable_terms(session: RecordedSession) -> None:
    """Switch the store to terms, and move its master, which every running server must follow."""
    cluster = session.sentinel
    sentinels = ",".join(each.address for each in cluster.sentinels)
    async with session.step(ENABLE_TERMS, "store"):
        flags = (f"--sentinels={sentinels}", f"--peers={cluster.data_nodes}")
        await session.ddq.run_command("terms", "enable", *flags)
        cluster.has_terms = True
        await session.check_health()
    if await cluster.can_coordinate():
        async with session.step("failover", "master"):
            await coordinate_failover(cluster)


async def _takes_options(client: Client) -> bool:
    try:
        await client.enqueue(_OPTIONS_TOPIC, b"", key="key", expire_after=timedelta(hours=1))
    except UpgradeRequired:
        return False
    return (await client.cancel_by_key(_OPTIONS_TOPIC, "key")).cancelled == 1


async def _keeps_successor(client: Client, task_id: str) -> bool:
    """Return whether a leased task gets a successor. On a free id, the mode needs no upgrade."""
    enqueue = partial(
        client.enqueue, _OPTIONS_TOPIC, task_id=task_id, on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW
    )
    await enqueue()
    if not await client.retrieve(_OPTIONS_TOPIC, wait=_DELIVERY_WAIT):
        raise ClusterError(f"task {_OPTIONS_TOPIC}/{task_id} was not delivered during the upgrade")
    try:
        return (await enqueue()).is_successor
    except UpgradeRequired:
        return False
    finally:
        await client.cancel(_OPTIONS_TOPIC, task_id, revoke_lease=True)


async def _enqueue_limited(client: Client) -> bool:
    """Enqueue a task with a key limit of 1, and return whether the store accepts it."""
    try:
        await client.enqueue(_OPTIONS_TOPIC, key="limited", key_limit=1)
    except UpgradeRequired:
        return False
    return True


async def _use_key_limit(client: Client) -> None:
    """Check that two tasks of a key run one after the other, and keep their results."""
    if not (await _enqueue_limited(client) and await _enqueue_limited(client)):
        raise ClusterError("the store rejects a key limit after `ddq store upgrade`")

    async def one_waits() -> bool:
        return (await client.stats(_OPTIONS_TOPIC)).waiting_for_key == 1

    problem = "no task waits for its key after `ddq store upgrade`"
    await eventually(one_waits, _DELIVERY_WAIT.total_seconds(), problem, error=ClusterError)
    for result in (b"first", b"second"):
        leases = await client.retrieve(_OPTIONS_TOPIC, max_tasks=2, wait=_DELIVERY_WAIT)
        if len(leases) != 1:
            raise ClusterError(
                f"a key with a limit of 1 got {len(leases)} leases after the upgrade"
            )
        await client.ack(leases[0], result=result)
        if (await client.get_task(_OPTIONS_TOPIC, leases[0].id)).result != result:
            raise ClusterError("the store keeps no result after the upgrade")


UPGRADES = {
    release: Procedure(
        f"a rolling upgrade from {release} loses nothing, and fails no request that has 30 s",
        partial(upgrade, store_format=store_format),
        other_topics=(_OPTIONS_TOPIC,),
        previous=release,
    )
    for release, store_format in FORMATS.items()
}

__all__ = ["UPGRADES", "upgrade"]
