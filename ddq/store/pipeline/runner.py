"""Runs the Lua scripts: the one step between the store's APIs and the group commit.

A script is sent again only if it certainly had no effect: its topic was stale, its connection was
closed before the send, or its keys have moved. If its reply is lost, the caller gets
WriteOutcomeUnknown. The client then retries (ddq/client/rpc), and the script recognizes the retry.

``run_batch`` calls ``run_on_shard``, which calls ``run_checked``, which calls ``route``.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import batched
from operator import attrgetter
from typing import Any, Concatenate, Protocol

from ddq import tracing
from ddq.base.entropy import Clock, Entropy
from ddq.config import Settings
from ddq.errors import (
    DdqError,
    NotEnoughReplicas,
    RollbackDetected,
    StoreUnreachable,
    TopicChanged,
    WriteOutcomeUnknown,
)
from ddq.store.barrier import FAST, DurabilityLevel, durability_level, strength
from ddq.store.pipeline.group_commit import ConnectionRetiredError
from ddq.store.pipeline.pool import ConnectionPool, wait_for_slot
from ddq.store.pipeline.rollback import NAME_BYTES, NO_PROCESS, REGISTRY, Ledger, shard_scope
from ddq.store.pipeline.sending import Args, Committed
from ddq.store.schema.errors import NotHereError, refusal, wrong_shard
from ddq.store.schema.keys import TOPICS, TOPICS_CONFIRMED, ShardId, shard_id, shard_keys, shard_of
from ddq.store.schema.scripts import Script
from ddq.task import Durability, Outcome, Receipt, Topic
from ddq.telemetry.metrics import Metrics

LINEAGE_BYTES = 8
REFRESHES_MAX_COUNT = 4
"""How often a script is tried while its topic's settings keep changing, before TopicChanged."""
MOVES_AT_ONCE_COUNT = 2
"""How many redirects are followed without a pause. Two nodes may redirect to each other."""
_UNTRACED = nullcontext()


@dataclass(frozen=True, slots=True)
class Call:
    """The deadline and identity of one request.

    Attributes:
        deadline_s: the deadline in event loop time.
        not_after_ms: the Unix time in ms after which scripts reject the request; 0 for no limit.
        request_id: identifies retries of operations that have no task id or lease token for that
            purpose; may be empty.
        durable: whether replies wait for the topic's durability. Schedulers do not wait, because
            a client sees a promotion only in a later reply, whose barrier covers the promotion.
        waits_for_slot: whether to retry a script until the deadline while its Cluster slot is being
            moved. Otherwise the script fails at once.
    """

    deadline_s: float
    not_after_ms: int = 0
    request_id: str = ""
    durable: bool = True
    waits_for_slot: bool = True

    def half(self) -> Call:
        """Return a copy with half of the remaining time.

        Use it to call one of several shards, so that a slow shard leaves time for the others.
        """
        now_s = asyncio.get_running_loop().time()
        half_s = max(self.deadline_s - now_s, 0.0) / 2
        return self.until(now_s + half_s)

    def until(self, deadline_s: float) -> Call:
        """Return a copy with another deadline, which does not wait for a migrating slot."""
        return Call(
            deadline_s, self.not_after_ms, self.request_id, self.durable, waits_for_slot=False
        )


@dataclass(slots=True)
class ScriptReply:
    """A script's results, and a receipt that says when it ran and how it was confirmed."""

    body: list[Any]
    receipt: Receipt

    @property
    def store_ms(self) -> int:
        """Return the store's time when the script ran."""
        return self.receipt.store_ms


class TopicStaleError(Exception):
    """The shard and the caller disagree on the topic's uid, shard count or settings revision."""


class TopicCache(Protocol):
    """The part of TopicRegistry that keeps the cached topics current."""

    known: Callable[[str], Topic | None]

    async def is_outdated(self, topic: Topic, index: int, error: DdqError, call: Call) -> bool:
        """Return whether a script's error concerns only an earlier version of the topic."""

    async def refresh(
        self,
        topic: Topic,
        index: int,
        call: Call,
        *,
        by_name: bool,
        while_deleting: bool,
        confirms_deletion: bool,
    ) -> Topic:
        """Reload a topic, and bring its shard to the same revision."""


def _counted[**P, R](
    method: Callable[Concatenate[ScriptRunner, P], Awaitable[R]],
) -> Callable[Concatenate[ScriptRunner, P], Coroutine[Any, Any, R]]:
    """Count a method's running calls and its errors in the metrics."""

    @functools.wraps(method)
    async def counted(self: ScriptRunner, /, *args: P.args, **kwargs: P.kwargs) -> R:
        self.running_count += 1
        try:
            return await method(self, *args, **kwargs)
        except DdqError as error:
            self.metrics.store_errors.labels(error.reason).inc()
            raise
        finally:
            self.running_count -= 1

    return counted


class ScriptRunner:
    """Runs each script on the master that has its keys.

    Args:
        default: the durability of the registry, and the default durability of new topics.
        scripts: the scripts by name; see load_scripts.

    Attributes:
        topics: the topic registry; set by open_store.
        on_old_format: migrates a shard that has rejected a script, or raises; set by open_store.
        registry_recovery: the number of the registry's last accepted loss; 0 for none.
        registry_is_lost: whether the registry has a loss that no operator has accepted yet.
    """

    topics: TopicCache
    on_old_format: Callable[[Topic, ShardId, Call], Awaitable[None]]

    def __init__(
        self,
        pool: ConnectionPool,
        default: DurabilityLevel,
        scripts: Mapping[str, Script],
        settings: Settings,
        clock: Clock,
        entropy: Entropy,
        metrics: Metrics,
    ) -> None:
        self.pool, self.default, self.metrics = pool, default, metrics
        self.running_count = 0
        metrics.store_running.set_function(lambda: self.running_count)
        self.registry_recovery = 0
        self.registry_is_lost = False
        self._scripts = scripts
        self._settings = settings
        self._clock = clock
        self._entropy = entropy
        # If this process's clock is set back while a request waits, the request could stay valid
        # for longer than the store remembers requests, and a late retry would take effect twice.
        # So each send limits how far the request's not_after time is ahead.
        self._ahead_max_ms = settings.max_request_age_ms + settings.max_clock_skew_ms

    @functools.cached_property
    def ledger(self) -> Ledger:
        """Return the writes that were confirmed to this process; see rollback.py."""
        return Ledger(self._entropy.token(NAME_BYTES).hex())

    async def run_batch[I, T](
        self,
        topic: Topic,
        script: str,
        items: Sequence[I],
        arguments: Callable[[Sequence[I], Topic], Args],
        read: Callable[[I, Any, Receipt], T | DdqError],
        call: Call,
        id_of: Callable[[I], str] = attrgetter("id"),
    ) -> list[Outcome[T]]:
        """Run a script on the shards of the items at once, and return an outcome for each item.

        If a shard's script fails, only the items that still lack an outcome there get its error.

        Args:
            arguments: returns the script's arguments for some items and the topic's settings.
            read: returns an item's value or error, given its row of the script's results.
        """

        async def run(index: int, some: Sequence[I]) -> list[Outcome[T]]:
            outcomes: list[Outcome[T]] = []
            try:
                # A script reads a limited number of bytes, and may reply only for the first items.
                while rest := some[len(outcomes) :]:
                    args = functools.partial(arguments, rest)
                    reply = await self.run_on_shard(topic, index, script, args, call)
                    receipt = reply.receipt
                    for item, row in zip(rest, rows(reply.body[-1]), strict=False):
                        value = read(item, row, receipt)
                        if isinstance(value, DdqError):
                            outcomes.append(Outcome(None, value, receipt))
                        else:
                            outcomes.append(Outcome(value, None, receipt))
            except DdqError as error:
                outcomes += [Outcome(error=error)] * (len(some) - len(outcomes))
            return outcomes

        if topic.shards == 1:
            return await run(0, items)
        indexes = [shard_of(id_of(item), topic.shards) for item in items]
        groups: dict[int, list[I]] = {}
        for index, item in zip(indexes, items, strict=True):
            groups.setdefault(index, []).append(item)
        if len(groups) == 1:
            return await run(indexes[0], items)
        replies = await asyncio.gather(*map(run, groups, groups.values()))
        of_shard = dict(zip(groups, map(iter, replies), strict=True))
        return [next(of_shard[index]) for index in indexes]

    async def run_on_shard(
        self,
        topic: Topic,
        index: int,
        script: str,
        args: Args | Callable[[Topic], Args],
        call: Call,
        *,
        by_name: bool = True,
        while_deleting: bool = False,
        confirms_deletion: bool = True,
    ) -> ScriptReply:
        """Run a script on a shard. If the cached topic is stale, reload it and retry.

        Args:
            args: the script's own arguments, or a function that builds them from the topic. Pass a
                function if they depend on the topic's settings, so that a retry rebuilds them.
            by_name, while_deleting, confirms_deletion: see TopicRegistry.refresh.

        Raises:
            TopicChanged: the topic has a different shard count now, or its settings keep changing.
            DdqError: see ``run_checked`` and TopicRegistry.refresh.
        """
        current = self.topics.known(topic.name) or topic
        if not by_name and current.uid != topic.uid:
            current = topic
        if not index < current.shards == topic.shards:
            raise wrong_shard(topic, index, current)
        shard = shard_id(topic.name, index)
        for _ in range(REFRESHES_MAX_COUNT):
            try:
                own = args(current) if callable(args) else args
                return await self.run_checked(current, shard, script, own, call)
            except (RollbackDetected, NotEnoughReplicas) as error:
                if not await self.topics.is_outdated(current, index, error, call):
                    raise
            except TopicStaleError:
                pass
            current = await self.topics.refresh(
                topic, index, call, by_name=by_name, while_deleting=while_deleting,
                confirms_deletion=confirms_deletion,
            )  # fmt: skip
        raise TopicChanged(
            f"the settings of topic {topic.name!r} keep changing during this request; try again"
        )

    @_counted
    async def run_checked(
        self, topic: Topic, shard: ShardId, name: str, args: Args, call: Call
    ) -> ScriptReply:
        """Run a script with the arguments for the checks of begin() in prelude/control.lua.

        Raises:
            TopicStaleError: the shard has another version of the topic.
            DdqError: a check rejected the call; or see ``route``.
        """
        settings = topic.settings
        level = durability_level(settings.durability, settings.fsync) if call.durable else FAST
        ledger = None if level.mode is Durability.FAST else self.ledger
        scope, keys = shard_scope(topic.uid, shard.index), shard_keys(shard.topic, shard.index)
        skew_ms, sent_ms = self._settings.max_clock_skew_ms, 0

        def head() -> Args:
            nonlocal sent_ms
            sent_ms = self._clock.now_ms()
            not_after_ms = min(call.not_after_ms, sent_ms + self._ahead_max_ms)
            checks = topic.uid, topic.revision, topic.shards, sent_ms, skew_ms, tag, not_after_ms
            return *checks, *(ledger.arguments(scope) if ledger else NO_PROCESS)

        while True:
            tag, tracer = self._entropy.token(LINEAGE_BYTES), tracing.current
            with tracer.script(name, topic.name, level.mode.name) if tracer else _UNTRACED:
                committed = await self.route(self._scripts[name], keys, args, call, level, head)
            status, store_ms, sequence, lineage, *body = committed.reply
            if status == b"OLD_FORMAT":
                await self.on_old_format(topic, shard, call)
                continue
            # A store that was paused reads its clock long after the send. If that reading lies
            # between the send and now, the clocks agree, and the rejected script is sent again.
            if (
                status != b"CLOCK_UNSAFE"
                or not sent_ms < store_ms - skew_ms <= self._clock.now_ms()
            ):
                break
        if status == b"TOPIC_CHANGED":
            raise TopicStaleError
        if status != b"OK":
            raise refusal(status, body[0], topic.name, store_ms)
        count, recovery = body.pop()
        if ledger:
            ledger.confirm(scope, count, recovery, store_ms, sequence, self.registry_recovery)
        receipt = Receipt(
            level.mode, committed.replicas_acked, lineage, store_ms, sequence, level.fsync
        )
        return ScriptReply(body, receipt)

    async def route(
        self,
        script: Script,
        keys: Sequence[str],
        args: Args,
        call: Call,
        level: DurabilityLevel = FAST,
        head: Callable[[], Args] = tuple,
    ) -> Committed:
        """Commit a script on the master of its keys. Follow the keys until the script is sent.

        Raises:
            StoreUnreachable: no master serves the keys now. The script had no effect.
            DdqError: see GroupCommit.commit.
        """
        pool, moves = self.pool, 0
        while True:
            node = await pool.topology.node_of(keys[0], call.deadline_s)
            group = pool.connections.get((node, level)) or pool.connect(node, level)
            try:
                return await group.commit(script, keys, args, call.deadline_s, head)
            except ConnectionRetiredError:  # The node was demoted before the script was sent.
                pool.drop(group)
            except NotHereError as error:  # only in a Cluster
                redirect = pool.topology.redirected(node, error.reply)
                # MOVED has updated the slot map, so the next try goes to the right node.
                is_moved = redirect is not None and not redirect.asking and node != redirect.node
                moves += is_moved
                if not is_moved or moves > MOVES_AT_ONCE_COUNT:
                    await wait_for_slot(
                        script, error, call.deadline_s, may_wait=call.waits_for_slot
                    )
            except (NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown) as error:
                if (message := pool.with_missing_nodes(error.message)) == error.message:
                    raise
                raise type(error)(message, metadata=error.metadata) from error

    @_counted
    async def run_registry(
        self,
        args: Args,
        call: Call,
        level: DurabilityLevel | None = None,
        names: Sequence[str | bytes] = (),
        *,
        least: DurabilityLevel | None = None,
    ) -> tuple[str, Any]:
        """Run the topic registry's script, and return its status and its record or records.

        Args:
            level: the durability of the topic whose record is changed. It applies if it is
                stronger than the default. QUORUM also overrides a default of ALL, so that a QUORUM
                topic can be changed while a replica is down.
            names: extra arguments, such as the topic names for the action "many".
            least: a durability to use instead of the default.

        Raises:
            DdqError: see ``route``; also StoreMalformed, RequestExpired and RollbackDetected.
        """
        if level is not None and level.mode is Durability.QUORUM:
            least = DurabilityLevel(Durability.QUORUM, self.default.fsync)
        wanted = max(least or self.default, level or FAST, key=strength)
        level = wanted if call.durable else FAST
        ledger = None if level.mode is Durability.FAST else self.ledger

        def head() -> Args:
            sent_ms = self._clock.now_ms()
            not_after_ms = min(call.not_after_ms, sent_ms + self._ahead_max_ms)
            confirmed = ledger.arguments(REGISTRY) if ledger else NO_PROCESS
            return *args, not_after_ms, *confirmed, sent_ms

        keys = TOPICS, TOPICS_CONFIRMED
        committed = await self.route(self._scripts["registry"], keys, names, call, level, head)
        status, value, *counters = committed.reply
        if status in (b"FORMAT", b"MALFORMED", b"ROLLBACK"):
            raise refusal(status, value)
        count, recovery, counted_ms, changes, lost = counters[0]
        self.registry_recovery, self.registry_is_lost = recovery, bool(lost)
        if ledger:
            ledger.confirm(REGISTRY, count, recovery, counted_ms, changes)
        if status == b"EXPIRED":
            # The registry's script does not return the store's time, so use this process's clock.
            raise refusal(b"REQUEST_EXPIRED", store_ms=self._clock.now_ms())
        return status.decode(), value

    def remembered_ms(self, name: str, store_ms: int) -> int:
        """Return for how long before ``store_ms`` a topic's shards know every request's result.

        An earlier result may have expired, or belonged to a deleted topic with the same name. The
        topic's creation time comes from a server's clock, so the allowed skew is subtracted.
        """
        if (topic := self.topics.known(name)) is None:
            return 0
        age_ms = store_ms - topic.created_ms - self._settings.max_clock_skew_ms
        return max(0, min(age_ms, self._settings.max_request_age_ms))


def rows(values: Sequence[Any]) -> list[tuple[Any, ...]]:
    """Split a script's flat results into rows; the first value is the number of columns."""
    return [*batched(values[1:], values[0])] if len(values) > 1 else []


def text(value: Any) -> str:
    """Decode a status or id from a script's reply; bytes that are not UTF-8 are escaped."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
