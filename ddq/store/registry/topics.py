"""The topic registry: the hash ddq:topics, which has one record per topic.

A topic's record is written before its shards are created, and removed after they are erased. Each
shard has a copy of its topic's settings (shard_settings.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from ddq.base.entropy import Clock, Entropy
from ddq.errors import (
    DdqError,
    NotEnoughReplicas,
    RevisionMismatch,
    RollbackDetected,
    StoreMalformed,
    StoreUnreachable,
    TopicNotFound,
    WriteOutcomeUnknown,
)
from ddq.store.barrier import FAST, DurabilityLevel, strength
from ddq.store.hints import GoneHint, Hint
from ddq.store.pipeline.rollback import NOTHING, shard_scope
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.registry.directory import (
    READ_MAX_COUNT,
    RegistryPage,
    RegistryVersion,
    TopicDirectory,
)
from ddq.store.registry.shard_settings import ShardAhead, ShardSettings
from ddq.store.schema.errors import wrong_shard
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import (
    pack_document,
    printable,
    unpack_topic,
)
from ddq.task import Topic, TopicSettings

log = logging.getLogger(__name__)

_COUNTER_FIELD = b"#"
_UNCONFIRMED = (NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown)
TAG_BYTES = 8
ALL_REPLICAS_WAIT_S = 0.5
"""How long a probe waits for all replicas before it falls back to the master alone."""
LOOKUP_WAIT_S = 0.05
"""How long a topic lookup waits for all replicas. G14 allows a waiting worker only 250 ms."""


def deleting_message(name: str) -> str:
    """Describe a topic in the state DELETING, which an unfinished restore uses too."""
    return (
        f"topic {name!r} is being deleted or restored; if that was interrupted, start the "
        "deletion or restore again, or remove the unfinished restore with `ddq store clear-restore`"
    )


class TopicGoneError(Exception):
    """The topic was deleted. A new topic with the same name may exist."""


class TopicRegistry:
    """Finds, creates and changes topics, and caches the last version that it read of each.

    Args:
        shard_settings: copies each change to the topic's shards.
        auto_create: whether find_or_create may create topics.
    """

    def __init__(
        self,
        runner: ScriptRunner,
        shard_settings: ShardSettings,
        clock: Clock,
        entropy: Entropy,
        *,
        auto_create: bool,
    ) -> None:
        self.directory = TopicDirectory(self)
        self._runner = runner
        self.shard_settings = shard_settings
        self._clock = clock
        self._entropy = entropy
        self._auto_create = auto_create
        self._known: dict[str, Topic] = {}
        self.known: Callable[[str], Topic | None] = self._known.get
        """Returns the cached topic of a name, without asking the store; it may be stale."""

    @property
    def default_settings(self) -> TopicSettings:
        """Return the settings for a topic that is created without explicit settings."""
        default = self._runner.default
        return TopicSettings(durability=default.mode, fsync=default.fsync)

    async def load(self, name: str, call: Call) -> Topic | None:
        """Read a topic from the store and update the cache. Return None if it does not exist."""
        before = self._known.get(name)
        record = await self._read(name, call)
        if not record:
            self._drop_known(name, before)
            return None
        return self._note(name, record)

    async def _read(self, name: str, call: Call) -> bytes:
        """Return a topic's record, confirmed at the default durability or at the topic's own.

        A default that needs every node confirms nothing while a replica is down. The read then
        falls back to the topic's own durability, so that weaker topics stay usable.
        """

        async def read(call: Call, least: DurabilityLevel | None = None) -> bytes:
            _, record = await self._runner.run_registry(["get", name, "", 0, ""], call, least=least)
            return record or b""

        soon_s = asyncio.get_running_loop().time() + LOOKUP_WAIT_S
        needs_all = self._runner.pool.needs_every_node
        if needs_all(self._runner.default) and call.durable and soon_s < call.deadline_s:
            try:
                return await read(replace(call, deadline_s=soon_s))
            except _UNCONFIRMED:
                seen = await read(call, FAST)
            own = (
                DurabilityLevel.of(unpack_topic(name, seen).settings)
                if seen
                else self._runner.default
            )
            if not needs_all(own) and await read(call, own) == seen:
                return seen
        return await read(call)

    async def version(self, call: Call) -> RegistryVersion:
        """Return the registry's version, in constant time."""
        _, (changes, tag, count) = await self._runner.run_registry(["version", "", "", 0, ""], call)
        return RegistryVersion(changes, tag, count)

    async def probe(self, call: Call) -> None:
        """Give the store the current format. Raise DdqError unless it can serve this process.

        If the default durability needs every node and the replicas do not confirm in time, the
        master's reply is enough. While a replica is down, the process must still start, serve
        weaker topics, and tell other callers which node is missing.
        """
        args: list[str | int] = ["open", "", "", 0, ""]
        if self._runner.pool.needs_every_node(self._runner.default):
            soon_s = asyncio.get_running_loop().time() + ALL_REPLICAS_WAIT_S
            with suppress(*_UNCONFIRMED):
                soon = replace(call, deadline_s=min(soon_s, call.deadline_s))
                await self._runner.run_registry(args, soon)
                return
            call = replace(call, durable=False)
        await self._runner.run_registry(args, call)

    async def load_many(
        self, names: Sequence[bytes], call: Call
    ) -> list[Topic | StoreMalformed | None]:
        """Load up to READ_MAX_COUNT topics by name.

        The result has None for a missing topic, and an error for a record that cannot be parsed.
        """
        assert len(names) <= READ_MAX_COUNT
        if not names:
            return []
        before = [self._known.get(printable(name)) for name in names]
        _, records = await self._runner.run_registry(["many", "", "", 0, ""], call, names=names)
        found: list[Topic | StoreMalformed | None] = []
        for name, record, known in zip(names, records, before, strict=True):
            if record is None:
                self._drop_known(printable(name), known)
                found.append(None)
                continue
            try:
                found.append(self._note(printable(name), record))
            except StoreMalformed as error:
                found.append(error)
        return found

    async def load_page(self, cursor: bytes, call: Call) -> RegistryPage:
        """Load a page of about READ_MAX_COUNT topics, in no particular order.

        A topic that exists throughout a scan appears on one of its pages, unless a failover happens
        during the scan.

        Args:
            cursor: the cursor that the previous page returned; FIRST_PAGE to start a scan.
        """
        _, (after, *entries) = await self._runner.run_registry(
            ["page", "", "", READ_MAX_COUNT, cursor], call
        )
        page = RegistryPage(after)
        for name, record in zip(entries[::2], entries[1::2], strict=True):
            if name == _COUNTER_FIELD:
                continue
            page.names.append(name)
            try:
                page.topics.append(self._note(printable(name), record))
            except StoreMalformed as error:
                page.malformed.append(error)
        return page

    def _note(self, name: str, record: bytes) -> Topic:
        """Parse and cache a record, unless its revision is already cached."""
        known = self._known.get(name)
        if known is None or known.uid + known.revision.to_bytes(8, "big") != record[:24]:
            known = self._known[name] = unpack_topic(name, record)
        return known

    async def find(self, name: str, call: Call) -> Topic | None:
        """Return the topic, from the cache if possible; None if it is missing or being deleted."""
        topic = self._known.get(name)
        if topic is None or topic.deleting:  # The name may have been used again since.
            topic = await self.load(name, call)
        return None if topic is None or topic.deleting else topic

    async def require(self, name: str, call: Call) -> Topic:
        """Return the topic.

        Raises:
            TopicNotFound: it does not exist, or is being deleted.
        """
        topic = self._known.get(name)
        if topic is None or topic.deleting:
            topic = await self.load(name, call)
        if topic is None:
            raise TopicNotFound(f"topic {name!r} does not exist")
        if topic.deleting:
            raise TopicNotFound(deleting_message(name))
        return topic

    async def find_or_create(self, name: str, call: Call) -> tuple[Topic, bool]:
        """Return the topic, creating it with default settings if it does not exist.

        Returns:
            The topic, and whether this call created it.

        Raises:
            TopicNotFound: the topic is being deleted, or is missing and ``auto_create`` is off.
        """
        topic, created = self._known.get(name), False
        if topic is None or topic.deleting:
            topic = await self.load(name, call)
        if topic is None and self._auto_create:
            topic, created = await self.create(name, 1, self.default_settings, call)
        if topic is None:
            raise TopicNotFound(
                f"topic {name!r} does not exist, and this server does not create topics on "
                "first use; create it with `ddq topics create` or CreateTopic"
            )
        if topic.deleting:
            raise TopicNotFound(deleting_message(name))
        return topic, created

    async def create(
        self, name: str, shards: int, settings: TopicSettings, call: Call
    ) -> tuple[Topic, bool]:
        """Create a topic unless it exists. Return the topic and whether this call created it.

        Raises:
            WriteOutcomeUnknown: the topic was created, but some shards could not be configured. The
                next script call on such a shard configures it.
        """
        wanted = Topic(name, b"", 0, shards, settings, self._clock.now_ms())
        status, record = await self._runner.run_registry(
            ["create", name, self._tag(), 0, pack_document(wanted)],
            call,
            DurabilityLevel.of(settings),
        )
        topic = unpack_topic(name, record)
        self._known[name] = topic
        if status == "OK":
            await self.shard_settings.configure_all(
                topic, call, after=f"the creation of topic {name!r}"
            )
        return topic, status == "OK"

    async def update(self, topic: Topic, changed: Topic, call: Call) -> Topic:
        """Replace ``topic`` with ``changed``, in the registry and on every shard.

        Raises:
            RevisionMismatch: another process has changed the topic since ``topic`` was read.
            WriteOutcomeUnknown: the registry was changed, but some shards could not be configured.
                The next script call on such a shard configures it.
        """
        before = self._known.get(topic.name)
        stronger = max(
            DurabilityLevel.of(topic.settings), DurabilityLevel.of(changed.settings), key=strength
        )
        status, record = await self._runner.run_registry(
            ["update", topic.name, self._tag(), topic.revision, pack_document(changed)],
            call,
            stronger,
        )
        if status == "REVISION":
            self._drop_known(topic.name, before)
            if not record:
                raise TopicNotFound(f"topic {topic.name!r} does not exist")
            raise RevisionMismatch(
                f"topic {topic.name!r} was changed by another request at the same time; retry"
            )
        updated = unpack_topic(topic.name, record)
        self._known[topic.name] = updated
        await self.shard_settings.configure_all(
            updated, call, after=f"the change of topic {topic.name!r}"
        )
        return updated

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
        """Reload a topic that a shard has rejected, and bring the shard to the same revision.

        Args:
            by_name: True accepts whichever topic has this name now, as a producer expects after the
                topic was deleted and recreated. Pass False if a script is meant for exactly this
                topic and would harm a recreated topic.
            while_deleting: accept a topic that is being deleted.
            confirms_deletion: False trusts the master that the topic was deleted, without waiting
                for replicas. If the default durability needs every node, a deletion cannot be
                confirmed while a replica is down.

        Raises:
            TopicGoneError: the topic was deleted, and ``by_name`` is False.
            TopicNotFound: the topic was deleted, or has no such shard.
            TopicChanged: the topic has a different shard count now.
        """
        missing = TopicNotFound(f"topic {topic.name!r} does not exist")
        if not confirms_deletion:
            seen = await self.load(topic.name, replace(call, durable=False))
            if seen is None or seen.deleting:
                raise missing
        current = await self.load(topic.name, call)
        if not by_name and (current is None or current.uid != topic.uid):
            raise TopicGoneError
        if current is None or (current.deleting and not while_deleting):
            raise missing
        # Check before configuring, which would create the shard. Deleting a topic erases only the
        # shards within its count, and a leftover shard would block reuse of the name.
        if not index < current.shards == topic.shards:
            raise wrong_shard(topic, index, current)
        if ahead := await self.shard_settings.configure(current, ShardId(topic.name, index), call):
            await self._catch_up(current, ahead, call)
        return current

    async def is_outdated(self, topic: Topic, index: int, error: DdqError, call: Call) -> bool:
        """Return whether a script's error concerns only an earlier version of the topic."""
        try:
            if isinstance(error, RollbackDetected):
                return await self._is_given_up(topic, index, call)
            # The script did not run, so it could not notice a change to a weaker durability.
            seen = await self.load(topic.name, replace(call, durable=False))
        except DdqError:
            return False
        return seen is not None and seen.settings.durability != topic.settings.durability

    async def _is_given_up(self, topic: Topic, index: int, call: Call) -> bool:
        """Return whether the registry has lost this topic, and an operator has accepted the loss.

        `ddq store accept-rollback` cannot find the shards of a topic that the registry has lost.
        This query also makes the registry detect and record its own loss, which keeps a new process
        from creating the topic again.
        """
        runner, level = self._runner, DurabilityLevel.of(topic.settings)
        known = NOTHING
        if level != FAST:
            known = runner.ledger.confirmed.get(shard_scope(topic.uid, index), NOTHING)
        _, record = await runner.run_registry(["get", topic.name, "", 0, ""], call, level)
        return (
            not record.startswith(topic.uid) and runner.registry_recovery > known.registry_recovery
        )

    async def _catch_up(self, topic: Topic, ahead: ShardAhead, call: Call) -> None:
        """Advance a topic's revision past a shard's, if the registry lost its last changes.

        Changes reach the registry before the shards. So if a shard is ahead and the registry's
        record is still unchanged, the registry has lost a change: in a failover, which can happen
        at FAST, or because an older backup was restored. Without this repair the topic would stay
        unusable. Afterwards it has the settings from the registry, and keeps its tasks.

        Args:
            topic: the topic as it was loaded before the shard was called.
        """
        status, _ = await self._runner.run_registry(
            ["catch_up", topic.name, self._tag(), topic.revision, ahead.uid],
            call,
            DurabilityLevel.of(topic.settings),
            names=[str(ahead.revision)],
        )
        if status == "OK":
            log.warning(
                "the topic registry lost the last change of topic %(topic)r, in a failover "
                "or a restore; the topic continues with its earlier settings: check them",
                {"topic": topic.name},
            )

    async def mark_deleting(self, topic: Topic, call: Call) -> Topic:
        """Stop the topic from accepting and delivering tasks."""
        if topic.deleting:
            await self.shard_settings.configure_all(topic, call)
            return topic
        return await self.update(topic, replace(topic, deleting=True), call)

    async def forget(self, topic: Topic, call: Call) -> None:
        """Remove the topic from the registry: the last step of its deletion."""
        before = self._known.get(topic.name)
        await self._runner.run_registry(
            ["delete", topic.name, self._tag(), topic.revision, ""],
            call,
            DurabilityLevel.of(topic.settings),
        )
        self._drop_known(topic.name, before)

    def on_hint(self, hint: Hint) -> None:
        """Evict a topic that another process has deleted.

        If its name is never used again, the topic would otherwise stay in the cache forever.
        """
        if isinstance(hint, GoneHint):
            self._known.pop(hint.topic, None)

    def _drop_known(self, name: str, known: Topic | None) -> None:
        """Evict the cache entry ``known``, unless a concurrent call has replaced it."""
        if self._known.get(name) is known:
            self._known.pop(name, None)

    def _tag(self) -> bytes:
        """Return a random tag for one change of the registry."""
        return self._entropy.token(TAG_BYTES)

    async def accept_rollback(self, recovery: int, call: Call) -> None:
        """Accept that the registry has lost confirmed writes, so that it serves requests again."""
        await self._runner.run_registry(["accept_rollback", "", "", recovery, ""], call)

    @property
    def is_lost(self) -> bool:
        """Return whether the registry's latest reply showed a loss that is not accepted yet."""
        return self._runner.registry_is_lost

    @property
    def was_recovered(self) -> bool:
        """Return whether the registry's latest reply showed that a loss was ever accepted."""
        return self._runner.registry_recovery > 0

    async def bookmark(self, command: str, call: Call) -> str:
        """Return the topic at which an interrupted command resumes; empty for none."""
        _, name = await self._runner.run_registry(["bookmark", command, "", 0, ""], call)
        return printable(name)

    async def set_bookmark(self, command: str, name: str, call: Call) -> None:
        """Store the topic at which a command resumes if it is interrupted; empty for none."""
        await self._runner.run_registry(["set_bookmark", command, "", 0, name], call)

    async def record(self, name: str, call: Call) -> bytes:
        """Return a topic's record as it is stored; empty if the topic does not exist."""
        _, record = await self._runner.run_registry(["get", name, "", 0, ""], call)
        return bytes(record)

    async def reserve(self, topic: Topic, document: bytes, call: Call) -> bytes:
        """Reserve a topic's name for a restore unless it is taken, and return the name's record."""
        _, record = await self._runner.run_registry(
            ["reserve", topic.name, self._tag(), 0, document],
            call,
            DurabilityLevel.of(topic.settings),
        )
        return bytes(record)

    async def activate(
        self, reserved: Topic, document: bytes, call: Call, *, restoration: str = ""
    ) -> None:
        """Store a reserved topic's final settings, and announce the topic to schedulers.

        Args:
            restoration: the record of the completed restore, which is stored in the same step.

        Raises:
            RevisionMismatch: another process changed or deleted the topic since it was reserved.
        """
        status, _ = await self._runner.run_registry(
            ["activate", reserved.name, self._tag(), reserved.revision, document],
            call,
            DurabilityLevel.of(reserved.settings),
            names=[restoration] if restoration else [],
        )
        if status != "OK":
            raise RevisionMismatch(
                f"topic {reserved.name!r} was changed or deleted while it was restored"
            )
