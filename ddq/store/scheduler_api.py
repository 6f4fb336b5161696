"""The scheduler API of the store: leadership, promotion, reaping, expiry and collecting."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ddq.base.entropy import Entropy
from ddq.config import MS_PER_SECOND, Settings
from ddq.store.pipeline.runner import Call, ScriptRunner, text
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import printable
from ddq.task import FullKey, Receipt, Topic

NONCE_BYTES = 16


@dataclass(frozen=True, slots=True)
class Leadership:
    """The right to move one shard's tasks. Scripts check the nonce and the epoch, not the time."""

    nonce: bytes
    epoch: int


@dataclass(frozen=True, slots=True)
class NextWakeUp:
    """When a shard next needs each kind of work, by the store's clock; None if it has no such work.

    Attributes:
        store_ms: the store's current time.
        due_ms: when the next task is due.
        expiry_ms: when the next lease expires.
        collect_ms: when the next tombstone, request record or dead task can be removed.
        deadline_ms: the earliest deadline of a waiting task.
    """

    store_ms: int
    due_ms: int | None
    expiry_ms: int | None
    collect_ms: int | None
    deadline_ms: int | None = None

    @property
    def collectable(self) -> bool:
        """Whether a tombstone, request record or dead task is to be removed."""
        return self.collect_ms is not None and self.collect_ms <= self.store_ms

    @property
    def promotable(self) -> bool:
        """Whether a task is due."""
        return self.due_ms is not None and self.due_ms <= self.store_ms

    @property
    def reapable(self) -> bool:
        """Whether a lease has expired."""
        return self.expiry_ms is not None and self.expiry_ms <= self.store_ms

    @property
    def expirable(self) -> bool:
        """Whether the deadline of a waiting task has come."""
        return self.deadline_ms is not None and self.deadline_ms <= self.store_ms


@dataclass(frozen=True, slots=True)
class Survey:
    """A shard's counters, its next wake-up and its leader.

    Attributes:
        leader_id: the latest leader's id in the journal; empty if the shard never had a leader, or
            the leader resigned.
        leader_until_ms: when the leadership ends unless it is renewed, by the store's clock.
        limited: whether ready tasks wait because of max_leased or max_leases_per_second.
        events: the fields of ddq.v1.TaskEvents, by name.
        waiting_for_key: the number of ready tasks that wait for a slot of their key.
        full_keys: up to 10 keys for which tasks wait, first the key with the longest wait.
        key_holders: a text for each of those keys whose slots are leased. It changes when a slot
            passes on.
        keys_still_ms: since when a task waits for its key and no key has got a slot, if known.
    """

    counts: dict[str, int]
    tombstones: int
    oldest_ready_due_ms: int | None
    epoch: int
    next_wake_up: NextWakeUp
    receipt: Receipt
    leader_id: str = ""
    leader_until_ms: int = 0
    limited: bool = False
    events: dict[str, int] = field(default_factory=dict)
    waiting_for_key: int = 0
    full_keys: tuple[FullKey, ...] = ()
    key_holders: tuple[bytes, ...] = ()
    keys_still_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Acquired:
    """The result of ``acquire``. ``leadership`` is None if another scheduler leads."""

    leadership: Leadership | None
    remaining_ms: int
    next_wake_up: NextWakeUp


@dataclass(frozen=True, slots=True)
class Moved:
    """The result of promoting, reaping or expiring one batch.

    Attributes:
        deposed: whether the caller has lost the leadership, so that no task moved.
        count: the number of tasks that moved.
        late_ms: how long the first promoted task had been due; None if no task was promoted.
    """

    deposed: bool
    count: int
    late_ms: int | None
    next_wake_up: NextWakeUp


class SchedulerApi:
    """Runs the scheduler's scripts. Each method is one atomic script call on one shard."""

    def __init__(self, scripts: ScriptRunner, entropy: Entropy, settings: Settings) -> None:
        self._scripts = scripts
        self._entropy = entropy
        self._settings = settings

    async def acquire(
        self,
        topic: Topic,
        shard: ShardId,
        held: Leadership | None,
        call: Call,
        *,
        nonce: bytes = b"",
        rank: int = 0,
        challenge: bool = False,
    ) -> Acquired:
        """Take or renew the leadership of a shard.

        Args:
            held: the leadership to renew, if the caller has any.
            nonce: random bytes that identify the new leadership; generated if empty. After a lost
                reply, retry with the same nonce, since the first attempt may have succeeded.
            rank: the caller's priority for this shard, from 0 to 2**32 - 1.
            challenge: whether to replace a live leader that has a lower rank.
        """
        nonce = nonce or self._entropy.token(NONCE_BYTES)
        reply = await self._scripts.run_on_shard(
            topic,
            shard.index,
            "acquire",
            [
                nonce,
                held.nonce if held else b"",
                held.epoch if held else 0,
                self._settings.leader_lease_ms,
                rank,
                int(challenge),
            ],
            call,
        )
        status, epoch, remaining_ms, *times = reply.body[0]
        next_wake_up = _next_wake_up(reply.store_ms, times)
        if status == b"TAKEN":
            return Acquired(None, remaining_ms, next_wake_up)
        if status == b"KEPT" and held:
            nonce = held.nonce
        return Acquired(Leadership(nonce, epoch), remaining_ms, next_wake_up)

    async def resign(self, topic: Topic, shard: ShardId, held: Leadership, call: Call) -> bool:
        """Give up the leadership. Return False if the caller had already lost it."""
        reply = await self._scripts.run_on_shard(
            topic, shard.index, "resign", [held.nonce, held.epoch], call
        )
        return text(reply.body[0][0]) == "RESIGNED"

    async def promote(
        self, topic: Topic, shard: ShardId, held: Leadership, call: Call, limit: int | None = None
    ) -> Moved:
        """Move at most ``limit`` due tasks to ready, by default promote_batch_count."""
        settings = self._settings
        limit = settings.promote_batch_count if limit is None else limit
        args = (held.nonce, held.epoch, settings.leader_lease_ms, limit)
        reply = await self._scripts.run_on_shard(topic, shard.index, "promote", args, call)
        status, count, late_ms, *times = reply.body[0]
        return _moved(status, count, late_ms, reply.store_ms, times)

    async def reap(
        self, topic: Topic, shard: ShardId, held: Leadership, call: Call, limit: int | None = None
    ) -> Moved:
        """End one batch of attempts whose leases have expired; see ``promote``."""
        settings = self._settings
        limit = settings.promote_batch_count if limit is None else limit
        randoms: list[str | bytes | int] = [repr(self._entropy.random()) for _ in range(limit)]
        args = [held.nonce, held.epoch, settings.leader_lease_ms, *randoms]
        reply = await self._scripts.run_on_shard(topic, shard.index, "reap", args, call)
        status, count, *times = reply.body[0]
        return _moved(status, count, -1, reply.store_ms, times)

    async def expire(
        self, topic: Topic, shard: ShardId, held: Leadership, call: Call, limit: int | None = None
    ) -> Moved:
        """Move one batch of waiting tasks past their deadline to dead; see ``promote``."""
        settings = self._settings
        limit = settings.promote_batch_count if limit is None else limit
        args = (held.nonce, held.epoch, settings.leader_lease_ms, limit)
        reply = await self._scripts.run_on_shard(topic, shard.index, "expire_tasks", args, call)
        status, count, *times = reply.body[0]
        return _moved(status, count, -1, reply.store_ms, times)

    async def collect(self, topic: Topic, shard: ShardId, call: Call) -> tuple[int, NextWakeUp]:
        """Remove one batch each of tombstones, request records and dead tasks that are too old.

        Returns:
            The total number removed, and the shard's next wake-up.
        """
        reply = await self._scripts.run_on_shard(
            topic, shard.index, "collect", [self._settings.collect_batch_count], call
        )
        tombstones, requests, dead, *times = reply.body[0]
        return tombstones + requests + dead, _next_wake_up(reply.store_ms, times)

    async def survey(self, topic: Topic, shard: ShardId, call: Call) -> Survey:
        """Return a shard's counters, leader and next wake-up."""
        reply = await self._scripts.run_on_shard(topic, shard.index, "survey", [], call)
        counts, tombstones, oldest_ms, epoch, leader_id, until_ms, limited, events, *rest = (
            reply.body[0]
        )
        waiting_for_key, full_keys, still_ms, *times = rest
        return Survey(
            _by_name(counts),
            tombstones,
            _time(oldest_ms),
            epoch,
            _next_wake_up(reply.store_ms, times),
            reply.receipt,
            text(leader_id),
            until_ms,
            bool(limited),
            _by_name(events),
            waiting_for_key,
            tuple(FullKey(printable(key), *numbers) for key, *numbers, _ in full_keys),
            tuple(holders for *_, holders in full_keys if holders),
            _time(still_ms),
        )


def _by_name(pairs: list[Any]) -> dict[str, int]:
    return {text(name): int(value) for name, value in zip(pairs[::2], pairs[1::2], strict=True)}


def _time(ms: int) -> int | None:
    return None if ms < 0 else ms


def _next_wake_up(store_ms: int, times: list[int]) -> NextWakeUp:
    return NextWakeUp(store_ms, *(_time(ms) for ms in times))


def _moved(status: bytes, count: int, late_ms: int, store_ms: int, times: list[int]) -> Moved:
    return Moved(status == b"NOT_LEADER", count, _time(late_ms), _next_wake_up(store_ms, times))


class StoreOffset:
    """Converts times of one node's clock into event loop time. Each master of a Cluster needs one.

    A script reads its clock between the request and the reply, so each reply limits the offset on
    both sides. An estimate within those limits is kept: a reply that was delayed by two seconds
    would otherwise make the next wake-up two seconds late.
    """

    def __init__(self) -> None:
        self._ahead_ms: float | None = None

    @property
    def known(self) -> bool:
        """Whether a reply has come yet."""
        return self._ahead_ms is not None

    def note(self, store_ms: int, asked_s: float, answered_s: float) -> None:
        """Update the offset from one reply.

        Args:
            store_ms: the node's clock in the script, in whole ms.
            asked_s, answered_s: the event loop's times of the request and of the reply.
        """
        least_ms = store_ms - answered_s * MS_PER_SECOND
        # The store cuts its time to whole milliseconds.
        most_ms = store_ms + 1 - asked_s * MS_PER_SECOND
        estimate_ms = least_ms if self._ahead_ms is None else self._ahead_ms
        self._ahead_ms = min(max(estimate_ms, least_ms), most_ms)

    def local_s(self, store_ms: int) -> float:
        """The event loop's time at which the node's clock says ``store_ms``.

        Raises:
            ValueError: no reply has come yet.
        """
        if self._ahead_ms is None:
            raise ValueError(
                "cannot convert a store time to local time: the store node's clock is not known "
                "before its first reply"
            )
        return (store_ms - self._ahead_ms) / MS_PER_SECOND
