"""Seeds stalls that lose nothing, so that only the rounds of a storm show them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.node.guard import guard
from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState
from ddq.scheduler.loop import Scheduler
from ddq.scheduler.queue import Kind
from ddq.scheduler.shard import Shard
from ddq.store.topology import Node, SentinelTopology

TERM_DELAY_S = 30.0
SCHEDULER_STALL_S = 20.0


@contextmanager
def _late_terms() -> Iterator[None]:
    change = guard.Guard._change  # noqa: SLF001 - mutated below

    async def delayed(self: guard.Guard, action: Any, group: Group, sick: Collection[str]) -> None:
        await asyncio.sleep(TERM_DELAY_S if group.stamp.term else 0.0)
        await change(self, action, group, sick)

    with mock.patch.object(guard.Guard, "_change", delayed):
        yield


@contextmanager
def _lost_host_awaited() -> Iterator[None]:
    can_start = Group.can_start

    def with_all(group: Group, storing: Collection[str]) -> bool:
        return group.nodes.keys() == group.members.keys() and can_start(group, storing)

    with mock.patch.object(Group, "can_start", with_all):
        yield


@contextmanager
def _full_disk_ignored() -> Iterator[None]:
    with mock.patch.object(NodeState, "sickness", None):
        yield


@contextmanager
def _scheduler_stalls() -> Iterator[None]:
    work, tell = Scheduler._work, SentinelTopology._tell  # noqa: SLF001 - mutated below
    until_s = 0.0

    def noted(topology: SentinelTopology, old_master: Node, reason: str) -> None:
        nonlocal until_s
        until_s = time.monotonic() + SCHEDULER_STALL_S
        tell(topology, old_master, reason)

    async def stalled(scheduler: Scheduler, shard: Shard, kind: Kind) -> None:
        if (left_s := until_s - time.monotonic()) > 0:
            scheduler._again(shard, kind, left_s)  # noqa: SLF001
        else:
            await work(scheduler, shard, kind)

    with (
        mock.patch.object(SentinelTopology, "_tell", noted),
        mock.patch.object(Scheduler, "_work", stalled),
    ):
        yield


STALLS: Mapping[str, tuple[str, Patch]] = {
    "late-terms": (f"a guard waits {TERM_DELAY_S:g} s before each term but the first", _late_terms),
    "lost-host-awaited": ("a new term starts only when the lost host returns", _lost_host_awaited),
    "full-disk-ignored": ("a guard takes a node with a full disk for healthy", _full_disk_ignored),
    "scheduler-stalls": (
        f"a scheduler does nothing for {SCHEDULER_STALL_S:g} s after a failover",
        _scheduler_stalls,
    ),
}
"""Name → the description and the patch."""
