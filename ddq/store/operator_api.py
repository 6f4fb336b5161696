"""Requests about any number of tasks: dead tasks, cancel by key, purge, topic deletion."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ddq.config import Settings
from ddq.errors import DdqError
from ddq.store.pipeline.runner import Call, ScriptReply, ScriptRunner, text
from ddq.store.pipeline.sending import Args
from ddq.store.pipeline.steps import Steps
from ddq.store.registry.topics import TopicGoneError, TopicRegistry
from ddq.store.schema.errors import refused
from ddq.store.schema.keys import pack_id, pack_ids
from ddq.store.walk import Progress, walk
from ddq.task import Outcome, Receipt, Topic


@dataclass(frozen=True, slots=True)
class KeyProgress:
    """The totals of all calls of a cancel by key so far, and the last receipt of each shard."""

    cancelled: int
    running: int
    done: bool
    receipts: tuple[Receipt, ...]


class OperatorApi:
    """The operator API of the store."""

    def __init__(self, topics: TopicRegistry, scripts: ScriptRunner, settings: Settings) -> None:
        self._topics = topics
        self._scripts = scripts
        self._settings = settings

    async def cancel_by_key(
        self, topic: Topic, key: str, call: Call, *, revoke: bool = False
    ) -> KeyProgress:
        """Cancel the pending tasks of a key.

        Args:
            revoke: also cancel the leased ones.

        Raises:
            WriteOutcomeUnknown: a shard failed after some steps were taken.
            DdqError: as ScriptRunner.run_on_shard.
        """
        steps = Steps(f"the cancel of key {key!r} in topic {topic.name!r}")
        replies: dict[int, ScriptReply] = {}

        async def step(index: int, limit: int) -> tuple[int, int]:
            args = (call.request_id, key, int(revoke), limit)
            replies[index] = await self._scripts.run_on_shard(
                topic, index, "cancel_by_key", args, call
            )
            # No count: the totals need every shard, so a shard that fails has to fail the call.
            return 0, replies[index].body[0][2]

        progress = await walk(step, topic.shards, steps, call, self._settings)
        last = [replies[index] for index in range(topic.shards)]
        cancelled, running, _ = map(sum, zip(*(reply.body[0] for reply in last), strict=True))
        return KeyProgress(cancelled, running, progress.done, tuple(each.receipt for each in last))

    async def redrive_all(self, topic: Topic, call: Call) -> Progress:
        """Give every task that was dead at the first call of the request a new run.

        A shard that fails does not keep the others from their turn.

        Raises:
            WriteOutcomeUnknown: some steps were taken, and none of them moved a task.
            DdqError: as ScriptRunner.run_on_shard.
        """
        steps = Steps(f"the redrive of topic {topic.name!r}")
        return await self._walk(topic, "redrive", steps, call)

    async def purge_all_dead(self, topic: Topic, call: Call) -> Progress:
        """Purge every task that was dead at the first call of the request; see redrive_all."""
        steps = Steps(f"the deletion of the dead tasks of topic {topic.name!r}")
        return await self._walk(topic, "purge_dead", steps, call)

    async def redrive(
        self, topic: Topic, task_ids: Sequence[str], call: Call
    ) -> list[Outcome[int]]:
        """Give the named dead tasks a new run; the value of each outcome is 1 if done.

        A shard whose script failed gives that error to its tasks, and to no others.

        Raises:
            DdqError: as ScriptRunner.run_on_shard, if no shard answered.
        """
        return await self._named_dead(topic, "redrive", task_ids, call)

    async def purge_dead(
        self, topic: Topic, task_ids: Sequence[str], call: Call
    ) -> list[Outcome[int]]:
        """Purge the named dead tasks; see redrive."""
        return await self._named_dead(topic, "purge_dead", task_ids, call)

    async def _named_dead(
        self, topic: Topic, script: str, task_ids: Sequence[str], call: Call
    ) -> list[Outcome[int]]:
        def arguments(ids: Sequence[str], _: Topic) -> Args:
            return [call.request_id, 0, *pack_ids(ids)]

        def read(task_id: str, row: Sequence[bytes], _: Receipt) -> int | DdqError:
            (status,) = row
            return 1 if status == b"OK" else refused(topic, task_id, text(status), 0)

        outcomes = await self._scripts.run_batch(
            topic, script, task_ids, arguments, read, call, str
        )
        return _unless_all_failed(outcomes)

    async def delete_dead(
        self, topic: Topic, task_id: str, expected_revision: int | None, call: Call
    ) -> tuple[int, Receipt]:
        """Purge a dead task, and return its revision.

        Raises:
            TaskNotFound, TaskNotDead, RevisionMismatch: nothing changed.
        """
        (outcome,) = await self.delete_dead_batch(topic, {task_id: expected_revision}, call)
        revision = outcome.unwrap()
        assert outcome.receipt is not None
        return revision, outcome.receipt

    async def delete_dead_batch(
        self, topic: Topic, revisions: Mapping[str, int | None], call: Call
    ) -> list[Outcome[int]]:
        """Do delete_dead for each id with its expected revision. For errors, see redrive."""

        def arguments(ids: Sequence[str], _: Topic) -> Args:
            args: list[str | bytes | int] = []
            for task_id in ids:
                expected = revisions[task_id]
                args += [pack_id(task_id), "" if expected is None else expected]
            return args

        def read(task_id: str, row: Sequence[Any], _: Receipt) -> int | DdqError:
            status, revision = row
            if status != b"OK":
                return refused(topic, task_id, text(status), revision)
            return int(revision)

        outcomes = await self._scripts.run_batch(
            topic, "delete_dead", [*revisions], arguments, read, call, str
        )
        return _unless_all_failed(outcomes)

    async def purge(self, topic: Topic, call: Call, *, while_deleting: bool = False) -> Progress:
        """Purge every task that the topic held at the first call of the request.

        Raises:
            WriteOutcomeUnknown: the cut was drawn on some shards only, or nothing was collected.
            DdqError: as ScriptRunner.run_on_shard.
        """
        steps = Steps(f"the purge of topic {topic.name!r}")
        return await self._walk(topic, "purge", steps, call, while_deleting=while_deleting)

    async def delete_topic(self, topic: Topic, call: Call) -> Progress:
        """Purge every task, and remove the topic from the registry.

        Raises:
            WriteOutcomeUnknown: the deletion has begun; it continues when it is called again.
            DdqError: as ScriptRunner.run_on_shard.
        """
        steps = Steps(f"the deletion of topic {topic.name!r}")
        topic = await steps.take(self._topics.mark_deleting(topic, call))
        # One walk for all calls of this deletion: a topic that is being deleted gets no tasks.
        own = replace(call, request_id=f"delete {topic.uid.hex()}")
        progress = await self._walk(topic, "purge", steps, own, while_deleting=True)
        if progress.done:
            if not (await self._walk(topic, "erase", steps, own, while_deleting=True)).done:
                return Progress(progress.count, done=False)
            await steps.take(self._topics.forget(topic, call))
        return progress

    async def _walk(
        self, topic: Topic, script: str, steps: Steps, call: Call, *, while_deleting: bool = False
    ) -> Progress:
        clears = script in {"purge", "erase"}
        if not clears and topic.shards > 1:
            call = replace(call, waits_for_slot=False)

        async def step(index: int, limit: int) -> Sequence[int]:
            args = (limit,) if script == "erase" else (call.request_id, limit)
            try:
                reply = await self._scripts.run_on_shard(
                    topic, index, script, args, call, while_deleting=while_deleting, by_name=False
                )
            except TopicGoneError:
                return 0, 1  # Its deletion has ended its tasks.
            return (0, *reply.body[0]) if script == "erase" else reply.body[0][:2]

        return await walk(step, topic.shards, steps, call, self._settings, clears=clears)


def _unless_all_failed(outcomes: list[Outcome[int]]) -> list[Outcome[int]]:
    """Return the outcomes of a batch, or raise an error if no shard answered."""
    failures = [each.error for each in outcomes if each.error and each.receipt is None]
    if failures and len(failures) == len(outcomes):
        raise min(failures, key=lambda error: error.definite)
    return outcomes
