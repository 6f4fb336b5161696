"""Adds the arguments for the checks that all scripts share, and decodes their errors.

The checks are in prelude/control.lua: the storage format, the topic's revision, the clocks, the
request's expiry, and whether the store has lost confirmed writes (rollback.py).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from ddq import errors, tracing
from ddq.config import Settings
from ddq.durations import moment_text
from ddq.entropy import Clock, Entropy
from ddq.errors import DdqError, WriteOutcomeUnknown
from ddq.store.barrier import FAST, DurabilityLevel, strength
from ddq.store.pipeline.pending import Argument, NotAfter, SendTime
from ddq.store.pipeline.rollback import NO_PROCESS, NOTHING, REGISTRY, Ledgers, shard_scope
from ddq.store.pipeline.router import Router
from ddq.store.schema.errors import malformed_text
from ddq.store.schema.keys import TOPICS, TOPICS_CONFIRMED, ShardId, shard_keys
from ddq.store.schema.scripts import Script
from ddq.task import Durability, Receipt, Topic
from ddq.telemetry.metrics import Metrics, counted_store_request

LINEAGE_BYTES = 8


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


_REFUSALS: dict[str, type[errors.DdqError]] = {
    "MALFORMED": errors.StoreMalformed,
    "FORMAT": errors.StoreMalformed,
    "ROLLBACK": errors.RollbackDetected,
    "CLOCK_UNSAFE": errors.ClockUnsafe,
    "REQUEST_EXPIRED": errors.RequestExpired,
    "TOPIC_DELETING": errors.TopicNotFound,
}
_EXPLANATIONS = {
    "MALFORMED": malformed_text("{detail}"),
    "FORMAT": "{detail}, which this ddq does not know; use a newer ddq",
    "ROLLBACK": (
        "the store has lost writes that it had confirmed ({detail}); find out why, "
        "then resume service with: ddq store accept-rollback"
    ),
    "CLOCK_UNSAFE": (
        "the clocks differ by too much ({detail}); synchronize the store's and ddq's hosts with NTP"
    ),
    "REQUEST_EXPIRED": (
        "the request reached the store after its not_after time (by default, its "
        "deadline); it had no effect"
    ),
    "TOPIC_DELETING": "topic {topic!r} is being deleted",
}


class ScriptRunner:
    """Runs scripts, adding the arguments that all scripts share.

    Args:
        router: picks the node and the connection for each script.
        default: the durability of the registry, and the default durability of new topics.
        scripts: the scripts by name; see load_scripts.
        metrics: counts scripts and their errors.

    Attributes:
        on_old_format: migrates a shard that has rejected a script, or raises; set by open_store.
    """

    on_old_format: Callable[[Topic, ShardId, Call], Awaitable[None]]

    def __init__(
        self,
        router: Router,
        default: DurabilityLevel,
        scripts: Mapping[str, Script],
        settings: Settings,
        clock: Clock,
        entropy: Entropy,
        metrics: Metrics,
    ) -> None:
        self.metrics = metrics
        self.running_count = 0
        metrics.store_running.set_function(lambda: self.running_count)
        self._router = router
        self._default = default
        self._scripts = scripts
        self._settings = settings
        self._clock = clock
        self._entropy = entropy
        self._ledgers = Ledgers(entropy, clock)
        self.registry_recovery = 0
        """The number of the registry's last accepted loss, from its latest reply; 0 for none."""
        self.registry_is_lost = False
        """Whether the registry's latest reply showed a loss that no operator has accepted yet."""
        self._not_after_ahead_max_ms = settings.max_request_age_ms + settings.max_clock_skew_ms

    @property
    def default(self) -> DurabilityLevel:
        """Return the default durability of new topics."""
        return self._default

    def needs_every_node(self, level: DurabilityLevel) -> bool:
        """Return whether nothing is confirmed at this level while any one replica is down."""
        if level.mode is Durability.QUORUM:
            return self._router.nodes.replicas_count > 0 and not self._router.has_terms
        return level.mode is Durability.ALL

    def request_memory_ms(self, topic: Topic, store_ms: int) -> int:
        """Return for how long before ``store_ms`` the topic's shards know every request's result.

        An earlier result may have expired, or belonged to a deleted topic with the same name. The
        topic's creation time comes from a server's clock, so the allowed skew is subtracted.
        """
        age_ms = store_ms - topic.created_ms - self._settings.max_clock_skew_ms
        return max(0, min(age_ms, self._settings.max_request_age_ms))

    @counted_store_request
    async def run_checked(
        self,
        topic: Topic,
        shard: ShardId,
        name: str,
        args: Sequence[str | bytes | int],
        call: Call,
    ) -> ScriptReply:
        """Run script ``name`` on a shard.

        Raises:
            TopicStaleError: the caller must reload the topic, configure the shard, and retry.
            DdqError: see GroupCommit.commit; or a check that all scripts share rejected the call.
        """
        level = DurabilityLevel.of(topic.settings) if call.durable else FAST
        scope = shard_scope(topic.uid, shard.index)
        skew_ms = self._settings.max_clock_skew_ms
        not_after = NotAfter(self._clock, call.not_after_ms, self._not_after_ahead_max_ms)
        while True:
            ledger = self._ledgers.current(level)
            sent = SendTime(self._clock)
            common: list[Argument] = [
                topic.uid,
                topic.revision,
                topic.shards,
                sent,
                skew_ms,
                self._entropy.token(LINEAGE_BYTES),
                not_after,
                *(ledger.arguments(scope) if ledger else NO_PROCESS),
            ]
            running = self._router.route(
                self._scripts[name],
                shard_keys(shard.topic, shard.index),
                [*common, *args],
                call.deadline_s,
                level,
                waits_for_slot=call.waits_for_slot,
            )
            if tracing.current is None:
                committed = await running
            else:
                with tracing.current.script(name, topic.name, level.mode.name):
                    committed = await running
            status, store_ms, sequence, lineage, *body = committed.reply
            if status == b"OLD_FORMAT":
                await self.on_old_format(topic, shard, call)
                continue
            # If the store was paused, it reads its clock long after the send, which looks like
            # clock skew. The rejected script changed nothing, so resend it until the deadline.
            if status != b"CLOCK_UNSAFE" or not sent.explains(store_ms, skew_ms):
                break
        if status == b"TOPIC_CHANGED":
            raise TopicStaleError
        if status != b"OK":
            detail = body[0].decode(errors="replace")
            raise refusal(status.decode(), detail, topic.name, store_ms=store_ms)
        count, recovery = body.pop()
        if ledger:
            ledger.confirm(scope, count, recovery, store_ms, sequence, self.registry_recovery)
        receipt = Receipt(
            level.mode, committed.replicas_acked, lineage, store_ms, sequence, level.fsync
        )
        return ScriptReply(body, receipt)

    @counted_store_request
    async def run_registry(
        self,
        args: Sequence[str | bytes | int],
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
            DdqError: see Router.route; also StoreMalformed, RequestExpired and RollbackDetected.
        """
        if level is not None and level.mode is Durability.QUORUM:
            least = DurabilityLevel(Durability.QUORUM, self._default.fsync)
        wanted = max(least or self._default, level or FAST, key=strength)
        level = wanted if call.durable else FAST
        ledger = self._ledgers.current(level)
        not_after = NotAfter(self._clock, call.not_after_ms, self._not_after_ahead_max_ms)
        confirmed = ledger.arguments(REGISTRY) if ledger else NO_PROCESS
        committed = await self._router.route(
            self._scripts["registry"],
            [TOPICS, TOPICS_CONFIRMED],
            [*args, not_after, *confirmed, SendTime(self._clock), *names],
            call.deadline_s,
            level,
            waits_for_slot=call.waits_for_slot,
        )
        status, value, *figures = committed.reply
        if status in (b"FORMAT", b"MALFORMED", b"ROLLBACK"):
            raise refusal(status.decode(), value.decode(errors="replace"), "")
        count, recovery, counted_ms, changes, lost = figures[0]
        self.registry_recovery, self.registry_is_lost = recovery, bool(lost)
        if ledger:
            ledger.confirm(REGISTRY, count, recovery, counted_ms, changes)
        if status == b"EXPIRED":
            # The registry's script does not return the store's time, so use this process's clock.
            raise refusal("REQUEST_EXPIRED", "", "", store_ms=self._clock.now_ms())
        return status.decode(), value

    async def is_given_up(self, topic: Topic, shard: ShardId, call: Call) -> bool:
        """Return whether the registry has lost this topic, and an operator has accepted the loss.

        `ddq store accept-rollback` cannot find the shards of a topic that the registry has lost.
        This query also makes the registry detect and record its own loss, which keeps a new process
        from creating the topic again.
        """
        level = DurabilityLevel.of(topic.settings)
        ledger = self._ledgers.current(level)
        scope = shard_scope(topic.uid, shard.index)
        known = ledger.confirmed.get(scope, NOTHING) if ledger else NOTHING
        try:
            _, record = await self.run_registry(["get", topic.name, "", 0, ""], call, level)
        except DdqError:
            # Ignore this error: the caller raises the shard's RollbackDetected instead.
            return False
        return not record.startswith(topic.uid) and self.registry_recovery > known.registry_recovery


def refusal(
    status: str, detail: str, topic: str, *, store_ms: int | None = None
) -> errors.DdqError:
    """Return the error for a status from the checks that all scripts share (the Lua prelude).

    Args:
        store_ms: the store's time when the script ran. A client whose request expired can tell from
            it whether its own clock is wrong.
    """
    if status == "CLOCK_UNSAFE":
        # Lua cannot format dates, so convert the script's Unix times here.
        detail = re.sub(r"(\d+) ms", lambda found: moment_text(int(found[1])), detail)
    message = _EXPLANATIONS[status].format(detail=detail, topic=topic)
    metadata = {}
    if status == "REQUEST_EXPIRED" and store_ms is not None:
        metadata["store_time_ms"] = str(store_ms)
    return _REFUSALS[status](message, metadata=metadata)


def text(value: Any) -> str:
    """Decode a status or id from a script's reply; bytes that are not UTF-8 are escaped."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


T = TypeVar("T")


class Steps:
    """Runs a request that consists of several scripts.

    Once one script has taken effect, any error of another script is reported as an unknown outcome.

    Args:
        request: a description of the request, for error messages.
        began: whether an earlier step has already taken effect.
    """

    def __init__(self, request: str, *, began: bool = False) -> None:
        self._request = request
        self._has_effect = began

    async def take(self, step: Awaitable[T]) -> T:
        """Run one step.

        Raises:
            WriteOutcomeUnknown: this step failed without effect, but an earlier step took effect.
            DdqError: the step's own error, if no step has taken effect or its outcome is unknown.
        """
        return (await self.take_all([step]))[0]

    async def take_all(self, steps: Iterable[Awaitable[T]]) -> list[T]:
        """Run steps concurrently, and wait for all of them even if one fails.

        Raises:
            DdqError: see ``take``.
        """
        results = await asyncio.gather(*steps, return_exceptions=True)
        errors = [result for result in results if isinstance(result, BaseException)]
        done = [result for result in results if not isinstance(result, BaseException)]
        self._has_effect = self._has_effect or bool(done)
        if errors:
            raise self.judged(*errors)
        return done

    def note_effect(self) -> None:
        """Record that a step which ran outside this object has taken effect."""
        self._has_effect = True

    def judged(self, *errors: BaseException) -> BaseException:
        """Return the error to raise: a definite error only if no step can have taken effect."""
        for error in errors:
            if not isinstance(error, DdqError) or not error.definite:
                return error
        if not self._has_effect:
            return errors[0]
        unknown = WriteOutcomeUnknown(
            f"{self._request} was done in part, then failed: {errors[0]}; retry it with "
            "the same ids"
        )
        unknown.__cause__ = errors[0]
        return unknown
