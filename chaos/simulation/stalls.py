"""Plants a short stall after each failover, which the simulation must find."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from chaos.simulation.machine.loop import Loop
from ddq.node.guard.guard import Guard
from ddq.node.guard.membership import Group
from ddq.store.topology import Node, SentinelTopology

STALL_S = 2.0


@contextmanager
def stalled(process: str) -> Iterator[None]:
    """Make each "guard", "scheduler" or "server" stall; an empty name changes nothing."""
    change, tell = Guard._change, SentinelTopology._tell  # noqa: SLF001 - both are replaced

    async def change_late(guard: Guard, action: Any, group: Group, sick: Collection[str]) -> None:
        if process == "guard" and group.has_terms and not group.leader:
            await asyncio.sleep(STALL_S)
        await change(guard, action, group, sick)

    def tell_and_stall(topology: SentinelTopology, old_master: Node, reason: str) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        if process == ("server" if loop.current.name.startswith("api") else "scheduler"):
            loop.current.hold(loop.now_s + STALL_S)
        tell(topology, old_master, reason)

    with (
        mock.patch.object(Guard, "_change", change_late),
        mock.patch.object(SentinelTopology, "_tell", tell_and_stall),
    ):
        yield
