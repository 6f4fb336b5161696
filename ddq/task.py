"""Tasks, topics and their parts: frozen values, no I/O. Times are ms since 1970, store clock.

Values that exist once per task of a batch are NamedTuples: a frozen dataclass takes four times as
long to create.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from enum import IntEnum
from types import MappingProxyType
from typing import Generic, NamedTuple, TypeVar

from ddq.config import DEFAULTS
from ddq.errors import DdqError

T = TypeVar("T")


class TaskState(IntEnum):
    """The state of a task. The numbers are also used by the gRPC API and in stored records.

    Attributes:
        SCHEDULED: waiting for its due time.
        READY: due, and waiting for a worker.
        LEASED: being processed by a worker.
        SUCCEEDED: acked by a worker.
        DEAD: out of attempts, dead-lettered or past its deadline. A dead task keeps its payload and
            can be redriven.
        CANCELLED: cancelled, or replaced by a new task with the same id.
        PURGED: discarded by a purge or a deletion.
    """

    SCHEDULED = 1
    READY = 2
    LEASED = 3
    SUCCEEDED = 4
    DEAD = 5
    CANCELLED = 6
    PURGED = 7


STATES = {int(state): state for state in TaskState}
"""A state by its number: a call of an Enum is several times slower."""


class ResultStatus(IntEnum):
    """Whether a result was stored with the ack of a task.

    Attributes:
        NONE: the task has not succeeded, or its ack carried no result.
        KEPT: the result is stored for as long as the task's tombstone.
        DROPPED: the task succeeded, but its result exceeded 64 KiB or the shard's budget, or could
            not be encoded.
    """

    NONE = 1
    KEPT = 2
    DROPPED = 3


class DropCause(IntEnum):
    """Why a result was dropped.

    Attributes:
        TOO_LARGE: the result exceeded 64 KiB.
        NOT_ENCODED: the worker could not encode the value.
        OVER_BUDGET: the shard's budget for results was used up.
        REJECTED: the ack was rejected with its result, for example by a proxy.
    """

    TOO_LARGE = 1
    NOT_ENCODED = 2
    OVER_BUDGET = 3
    REJECTED = 4


def drop_cause_of(number: int) -> DropCause | None:
    """Return the cause with this number, or None for 0 and for a cause of a later release."""
    return next((cause for cause in DropCause if cause == number), None)


class Durability(IntEnum):
    """How many data nodes of the store must have a write before the server confirms it.

    Attributes:
        FAST: only the master. A failover can lose confirmed writes.
        QUORUM: a majority of the data nodes; every data node on a store without terms.
        ALL: every data node.
    """

    FAST = 1
    QUORUM = 2
    ALL = 3


class OnConflict(IntEnum):
    """What an enqueue does if a task with its id already exists.

    Attributes:
        FAIL: raise TaskIdConflict, unless the existing task has the same content and is pending or
            has succeeded. The id of a cancelled, dead or purged task always raises.
        RETURN_EXISTING: keep the existing task and return it.
        REPLACE_IF_SCHEDULED: replace the existing task if it is scheduled; otherwise raise.
        REPLACE_IF_FINISHED: replace the existing task if it is finished or dead; otherwise raise.
        DEBOUNCE: replace the existing task unless it is leased, so that a burst of enqueues runs
            only once. ``debounce_limit`` limits how long the task can be postponed.
        DEBOUNCE_OR_FOLLOW: like DEBOUNCE, but if the task is leased, keep the newest enqueue as its
            successor. When the lease ends, the successor replaces the task, including its retry,
            dead letter or next occurrence. ``debounce_limit`` is optional.
    """

    FAIL = 1
    RETURN_EXISTING = 2
    REPLACE_IF_SCHEDULED = 3
    REPLACE_IF_FINISHED = 4
    DEBOUNCE = 5
    DEBOUNCE_OR_FOLLOW = 6


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """min(max_backoff_ms, initial_backoff_ms * multiplier^(attempt - 1)), plus jitter on top."""

    max_attempts: int = DEFAULTS.max_attempts
    initial_backoff_ms: int = DEFAULTS.initial_backoff_ms
    max_backoff_ms: int = DEFAULTS.max_backoff_ms
    multiplier: float = DEFAULTS.multiplier
    jitter: float = DEFAULTS.jitter


@dataclass(frozen=True, slots=True)
class RetryOverrides:
    """The retry settings that a task states; None means the topic's value."""

    max_attempts: int | None = None
    initial_backoff_ms: int | None = None
    max_backoff_ms: int | None = None
    multiplier: float | None = None
    jitter: float | None = None

    def over(self, policy: RetryPolicy) -> RetryPolicy:
        """Return the effective policy. A longer initial backoff also raises the topic's maximum."""
        chosen = {name: value for name, value in asdict(self).items() if value is not None}
        merged = replace(policy, **chosen)
        if self.max_backoff_ms is None and merged.initial_backoff_ms > merged.max_backoff_ms:
            return replace(merged, max_backoff_ms=merged.initial_backoff_ms)
        if merged.max_backoff_ms < merged.initial_backoff_ms:
            return replace(merged, initial_backoff_ms=merged.max_backoff_ms)
        return merged


NO_OVERRIDES = RetryOverrides()
"""The overrides of a task that leaves everything to its topic."""


class Schedule(NamedTuple):
    """When a task becomes due: ``value_ms`` from now, or since 1970 if ``absolute``."""

    value_ms: int = 0
    absolute: bool = False


class NewTask(NamedTuple):
    """A task as its producer describes it.

    Attributes:
        digest: hash of the content as it was sent, which tells a retry from a conflict. A second
            hash may follow, which is compared too but never stored.
        debounce_limit_ms: how long debouncing may postpone the task in all; 0 for no limit.
        options: packed by ddq/store/schema/options.py; empty for none.
        expected_functions: if not empty, a call of any other function is not replaced.
    """

    id: str
    payload: bytes
    headers: Mapping[str, str]
    schedule: Schedule
    retry_policy: RetryOverrides
    digest: bytes
    on_conflict: OnConflict = OnConflict.FAIL
    expected_revision: int | None = None
    debounce_limit_ms: int = 0
    options: bytes = b""
    expected_functions: tuple[str, ...] = ()


class Task(NamedTuple):
    """A task as the store knows it.

    Attributes:
        payload: None where it was not asked for or is gone.
        options: as in NewTask.
        deadline_ms: 0 for none.
        result: None where it was not asked for or was not kept.
        cancel_requested: the task was cancelled during an attempt, and gets no other.
        first_due_ms: the due time that the task was created with; 0 if that is ``due_ms``.
    """

    topic: str
    id: str
    state: TaskState
    revision: int
    incarnation: int
    promotion: int
    attempt: int
    run: int
    due_ms: int
    updated_ms: int
    last_error: str = ""
    snoozes: int = 0
    created_ms: int = 0
    lease_expiry_ms: int = 0
    headers: Mapping[str, str] = MappingProxyType({})
    retry_policy: RetryPolicy | None = None
    payload: bytes | None = None
    payload_size_bytes: int = 0
    options: bytes = b""
    deadline_ms: int = 0
    snooze_reason: str = ""
    has_successor: bool = False
    cancel_requested: bool = False
    first_due_ms: int = 0
    result_status: ResultStatus = ResultStatus.NONE
    result: bytes | None = None
    drop_cause: DropCause | None = None


@dataclass(frozen=True, slots=True)
class FullKey:
    """A key whose slots are taken while more of its tasks are due.

    Attributes:
        key_limit: the limit of the key's first waiting task.
        slots_taken: the number of the key's tasks that are leased, or ready for a worker.
        waiting: the number of the key's tasks that wait for a slot.
    """

    key: str
    key_limit: int
    slots_taken: int
    waiting: int


@dataclass(frozen=True, slots=True)
class Receipt:
    """The durability that the store confirmed for a reply; see ddq.v1.Receipt."""

    durability: Durability
    replicas_acked: int
    lineage_id: bytes
    store_ms: int
    sequence: int
    fsynced: bool = False


class Outcome(NamedTuple, Generic[T]):
    """The outcome of one item: a value or an error, and the receipt if a script answered."""

    value: T | None = None
    error: DdqError | None = None
    receipt: Receipt | None = None

    def unwrap(self) -> T:
        """Return the value, or raise the error."""
        if self.error is not None:
            raise self.error
        assert self.value is not None
        return self.value


@dataclass(frozen=True, slots=True)
class TopicSettings:
    """The settings of a topic, defaults filled in."""

    retry_policy: RetryPolicy = RetryPolicy()
    lease_ms: int = DEFAULTS.lease_ms
    max_tasks: int = 0
    tombstone_retention_ms: int = DEFAULTS.tombstone_retention_ms
    durability: Durability = Durability.QUORUM
    fsync: bool = False
    journal: bool = False
    journal_max_entries: int = DEFAULTS.journal_max_entries
    max_run_ms: int = 0
    max_bytes: int = 0
    max_leased: int = 0
    max_leases_per_second: int = 0
    dead_retention_ms: int = 0


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic as the registry knows it. ``uid`` is 16 bytes: ordinal, then random."""

    name: str
    uid: bytes
    revision: int
    shards: int
    settings: TopicSettings
    created_ms: int
    paused: bool = False
    deleting: bool = False
