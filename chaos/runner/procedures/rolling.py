"""A rolling restart of everything, as docs/OPERATIONS.md describes it."""

from __future__ import annotations

from chaos.faults.operator.rolling import restart_data_nodes, restart_nodes
from chaos.runner.procedures.procedure import Procedure
from chaos.runner.session import RecordedSession


async def restart_everything(session: RecordedSession) -> None:
    """Restart each ddq process, each Sentinel and each data node in turn.

    The data nodes then restart once more, after SIGKILL, as when a supervisor's stop times out.
    """
    await restart_ddq(session)
    await restart_store(session)
    await restart_data_nodes(session.sentinel, session.step, kill=True)


async def restart_ddq(session: RecordedSession) -> None:
    """Restart each ddq process with SIGTERM, and wait until ddq serves after each restart."""
    system = session.ddq
    for process in (*system.apis, *system.schedulers):
        async with session.step("restart", process.name):
            await system.restart_gracefully(process.name)
            await system.wait_until_serving()


async def restart_store(session: RecordedSession) -> None:
    """Restart the Sentinels, the replicas, and then the master after a coordinated failover."""
    await restart_nodes(session.sentinel, session.step)


ROLLING = Procedure(
    "a rolling restart of everything loses nothing, and fails no request that has 30 s",
    restart_everything,
)

__all__ = ["ROLLING", "restart_ddq", "restart_everything", "restart_store"]
