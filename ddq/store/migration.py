"""Migrates shards of an older storage format, while the other shards serve.

Every script but migrate.lua rejects such a shard, and the process that gets the rejection migrates
it. Each step is atomic and stores its position in the shard. So a killed process, a second process
and a failover that undoes some steps all need no handling: the next rejection continues from
whatever the store has. For the same reason no step waits for a replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from contextvars import Context
from dataclasses import dataclass, field

from ddq.base.spawning import start_soon
from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import MIGRATING, DdqError, StoreMalformed, StoreUnreachable
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import FORMAT, pack_topic_policy
from ddq.task import Topic

log = logging.getLogger(__name__)

STEPS_IN_FLIGHT_MAX_COUNT = 4
"""The steps of long migrations that can be ahead of another shard's request in the store."""
LOG_INTERVAL_S = 5.0


class ShardMigratingError(StoreUnreachable):
    """The shard serves again when its migration is done. A client sees STORE_UNREACHABLE."""


@dataclass(slots=True)
class _Progress:
    """The state of one shard's migration.

    Attributes:
        has_stepped: is set when the first step has succeeded or failed.
        left_count: the index entries still to convert; None before the first step has succeeded.
    """

    has_stepped: asyncio.Event = field(default_factory=asyncio.Event)
    left_count: int | None = None
    error: DdqError | None = None


class Migrator:
    """Runs at most one migration for each shard, in the background."""

    def __init__(self, runner: ScriptRunner, settings: Settings) -> None:
        self._runner = runner
        self._settings = settings
        self._running: dict[ShardId, _Progress] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._steps = asyncio.Semaphore(STEPS_IN_FLIGHT_MAX_COUNT)

    async def require_current(self, topic: Topic, shard: ShardId, call: Call) -> None:
        """Start a shard's migration unless it is running, and return if its first step is the last.

        The caller waits for no further step, because waiting calls would take the places of the
        calls for other shards.

        Raises:
            ShardMigratingError: the migration is not done yet.
            StoreMalformed: the shard is damaged, or has a newer format.
        """
        if (progress := self._running.get(shard)) is None:
            progress = self._running[shard] = _Progress()
            # The task outlives the request, so it must not inherit the request's context.
            work = self._migrate(topic, shard, progress)
            task = start_soon(work, name=f"ddq migration {shard.tag}", context=Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(call.half().deadline_s):
                await progress.has_stepped.wait()
        if isinstance(progress.error, StoreMalformed):
            raise progress.error.copy()
        if progress.left_count != 0:
            # The caller's script was rejected, so its error is definite even if a step's is not.
            problem = f" (the last step failed: {progress.error})" if progress.error else ""
            raise ShardMigratingError(
                f"shard {shard.tag} is being migrated to storage format {FORMAT}{problem}; the "
                "request had no effect, so retry it",
                metadata={} if progress.error else {MIGRATING: "true"},
            )

    async def join(self) -> None:
        """Wait until the migrations that are running now have finished or failed."""
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def close(self) -> None:
        """Stop all migrations. Another process continues them."""
        for task in self._tasks:
            task.cancel()
        await self.join()

    async def _migrate(self, topic: Topic, shard: ShardId, progress: _Progress) -> None:
        loop = asyncio.get_running_loop()
        began_s = log_s = loop.time()
        try:
            old_format, progress.left_count = await self._step(topic, shard)
            progress.has_stepped.set()
            while progress.left_count:
                if loop.time() >= log_s:
                    log_s = loop.time() + LOG_INTERVAL_S
                    log.info(
                        "migrating shard %(shard)s from format %(old)d: %(left)d entries are left",
                        {"shard": shard.tag, "old": old_format, "left": progress.left_count},
                    )
                async with self._steps:
                    _, progress.left_count = await self._step(topic, shard)
            if old_format < FORMAT:
                log.info(
                    "migrated shard %(shard)s from format %(old)d to %(new)d in %(took_s).1f s",
                    {"shard": shard.tag, "old": old_format, "new": FORMAT}
                    | {"took_s": loop.time() - began_s},
                )
        except DdqError as error:
            progress.error = error
            # The error of a first step reaches the callers.
            if progress.has_stepped.is_set():
                log.warning(
                    "the migration of shard %(shard)s has stopped, and continues with the next "
                    "request for the shard: %(error)s",
                    {"shard": shard.tag, "error": error},
                )
        finally:
            del self._running[shard]
            progress.has_stepped.set()

    async def _step(self, topic: Topic, shard: ShardId) -> tuple[int, int]:
        """Convert one batch. Return the shard's format before it, and the entries that are left."""
        timeout_s = self._settings.store_timeout_ms / MS_PER_SECOND
        call = Call(asyncio.get_running_loop().time() + timeout_s, durable=False)
        policy = pack_topic_policy(topic.settings.retry_policy)
        reply = await self._runner.run_checked(
            topic, shard, "migrate", [policy, self._settings.promote_batch_count], call
        )
        old_format, left_count = reply.body[0]
        return old_format, left_count
