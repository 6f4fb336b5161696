"""A rolling upgrade from the last release and back, as docs/OPERATIONS.md describes it."""

from __future__ import annotations

from chaos.faults.operator.rolling import restart_data_nodes
from chaos.runner.procedures.procedure import Procedure
from chaos.runner.procedures.rolling import restart_ddq
from chaos.runner.session import RecordedSession
from chaos.systems.ddq.previous_release import VERSION


async def upgrade_and_return(session: RecordedSession) -> None:
    """Replace each server, scheduler and data node with this version, and then go back."""
    system, cluster = session.ddq, session.sentinel
    for node in cluster.data:
        await cluster.command(node, "CONFIG", "SET", "appendfsync", "always")
    for program in ((), system.program):
        system.program = cluster.program = program
        await restart_ddq(session)
        await restart_data_nodes(cluster, session.step)
        await session.check_health()


UPGRADE = Procedure(
    f"a rolling upgrade from {VERSION} and back loses nothing, and fails no request that has 30 s",
    upgrade_and_return,
    previous=True,
)

__all__ = ["UPGRADE", "upgrade_and_return"]
