"""Seeds mistakes that only the deployments and the calm phase of generated runs show."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.errors import DdqError
from ddq.scheduler.loop import Scheduler
from ddq.scheduler.queue import Kind
from ddq.scheduler.shard import Shard
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline import runner
from ddq.store.pipeline.pool import ConnectionPool

SHARD_REST_S = 14.0


@contextmanager
def _server_durability() -> Iterator[None]:
    create, defaults = runner.ScriptRunner.__init__, list[DurabilityLevel]()

    def noted(
        self: Any, pool: ConnectionPool, default: DurabilityLevel, *args: Any, **options: Any
    ) -> None:
        defaults.append(default)
        create(self, pool, default, *args, **options)

    with (
        mock.patch.object(runner.ScriptRunner, "__init__", noted),
        mock.patch.object(runner, "durability_level", side_effect=lambda *_: defaults[-1]),
    ):
        yield


@contextmanager
def _shard_left_alone() -> Iterator[None]:
    work, resting_until_s = Scheduler._work, dict[Shard, float]()  # noqa: SLF001 - mutated below

    async def rested(scheduler: Scheduler, shard: Shard, kind: Kind) -> None:
        now_s = asyncio.get_running_loop().time
        if (left_s := resting_until_s.get(shard, 0.0) - now_s()) > 0:
            scheduler._again(shard, kind, left_s)  # noqa: SLF001
            return
        try:
            await work(scheduler, shard, kind)
        except DdqError:
            resting_until_s[shard] = now_s() + SHARD_REST_S
            raise

    with mock.patch.object(Scheduler, "_work", rested):
        yield


PROGRESS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "server-durability": (
        "replies wait for the server's default durability instead of the topic's",
        frozenset({"G2", "G4", "G6", "G9", "E2E"}),
        _server_durability,
    ),
    "shard-left-alone": (
        f"a scheduler leaves a shard alone for {SHARD_REST_S:g} s after a store error",
        frozenset({"G6", "E2E"}),
        _shard_left_alone,
    ),
}
"""Name → the description, the broken promises, and the patch."""
