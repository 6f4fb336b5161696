"""The immutable arguments and results of JobStore."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ddq.config import KIB
from ddq.store.schema.options import REPEATS_TOPIC
from ddq.task import DropCause, Receipt, ResultStatus, Schedule, Task, TaskState, Topic

ENVELOPE_BYTES = 512
"""The maximum size of a lease's fixed fields in a reply: topic, times, retry policy and receipt."""
ENVELOPES_MAX_BYTES = 960 * KIB
"""Together with retrieve_max_bytes, this keeps a reply below gRPC's default limit of 4 MiB. A reply
that a client rejects would cost all of its tasks an attempt."""


class Enqueued(NamedTuple):
    """An id that is in the store now; ``created`` says whether this request put it there."""

    id: str
    created: bool
    state: TaskState
    revision: int
    incarnation: int
    due_ms: int

    @property
    def is_successor(self) -> bool:
        """Return whether the new task waits for the end of a lease, as that task's successor."""
        return self.created and self.state is TaskState.LEASED


class Leased(NamedTuple):
    """A task and its lease, with the settings of its topic that a worker needs.

    Attributes:
        max_run_ms: 0 means no limit.
        is_limited: whether the topic has a rate or concurrency limit.
        topic_max_attempts: 0 if it is not known.
    """

    task: Task
    token: bytes
    expiry_ms: int
    receipt: Receipt
    max_run_ms: int = 0
    is_limited: bool = False
    topic_max_attempts: int = 0

    @property
    def has_topic_attempts(self) -> bool:
        """Return whether the task stated no max_attempts, and so took the topic's."""
        policy = self.task.retry_policy
        is_equal = policy is not None and 0 < self.topic_max_attempts == policy.max_attempts
        return is_equal and not self.task.options.startswith(REPEATS_TOPIC)


@dataclass(eq=False, slots=True)
class Offer:
    """One call of JobStore.retrieve, with what it takes to withdraw its leases unseen."""

    topic: Topic
    index: int
    request_id: str
    not_after_ms: int
    tokens: bytes


class Settlement(NamedTuple):
    """A task and its token, to be acked or released."""

    id: str
    token: bytes


class ResultSettlement(NamedTuple):
    """An ack that carries a result, or reports that the worker dropped the result."""

    id: str
    token: bytes
    result: bytes | None = None
    result_dropped: bool = False
    drop_cause: DropCause | None = None
    short_result: bytes | None = None


@dataclass(frozen=True, slots=True)
class Extension:
    """A lease that is to run ``lease_ms`` from now on; None: the topic's default."""

    id: str
    token: bytes
    lease_ms: int | None = None


@dataclass(frozen=True, slots=True)
class NackItem:
    """A nack; None for ``delay_ms`` or ``max_attempts`` means by the retry policy."""

    id: str
    token: bytes
    delay_ms: int | None = None
    dead: bool = False
    error: str = ""
    max_attempts: int | None = None


@dataclass(frozen=True, slots=True)
class SnoozeItem:
    """A snooze: the task is due again ``delay_ms`` from now."""

    id: str
    token: bytes
    delay_ms: int
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Content:
    """A task's payload and headers, with the digest that later enqueues are compared with."""

    payload: bytes
    headers: Mapping[str, str]
    digest: bytes


@dataclass(frozen=True, slots=True)
class Continuation:
    """An ack, and the next run under the same id; ``content`` None: that of this run."""

    id: str
    token: bytes
    schedule: Schedule
    content: Content | None = None


@dataclass(frozen=True, slots=True)
class Continued:
    """The next run as it was made; or with ``due_ms`` 0, the task that was cancelled instead."""

    revision: int
    incarnation: int
    due_ms: int

    @property
    def is_cancelled(self) -> bool:
        """Return whether the task was cancelled during its attempt, and has no next run."""
        return not self.due_ms


@dataclass(frozen=True, slots=True)
class CancelItem:
    """A cancel; ``revoke`` also takes a leased task from its holder."""

    id: str
    revoke: bool = False
    expected_revision: int | None = None
    expected_functions: tuple[str, ...] = ()


class Changed(NamedTuple):
    """A task after a transition.

    Attributes:
        at_ms: its due time or lease expiry; 0 if it has neither.
        result_status: None unless the request was an ack that carried a result.
        is_retry: an earlier ack finished the task, and decided its result.
    """

    state: TaskState
    revision: int
    at_ms: int = 0
    result_status: ResultStatus | None = None
    is_retry: bool = False


@dataclass(frozen=True, slots=True)
class Removed:
    """A cancelled task; ``already``: by an earlier request, or this one before."""

    already: bool
    revision: int
    incarnation: int


class Order(Enum):
    """The order of a listing. The value is the prefix of its page tokens."""

    BY_SHARD = ""
    """One shard after another, and within a shard by score or, for a key, by id."""
    ASCENDING = "asc."
    """By score, then by shard, then by id."""
    DESCENDING = "desc."
    """The reverse of ASCENDING."""


@dataclass(frozen=True, slots=True)
class Cursor:
    """The position after a page of a listing: the last entry's shard, score and id."""

    shard: int = 0
    score: str = ""
    id: bytes = b""
    order: Order = Order.BY_SHARD


class Retrieved(NamedTuple):
    """One shard's reply to JobStore.retrieve.

    Attributes:
        is_retry: the request was answered before, and the leases are those of the earlier call.
        ready: how many more tasks are ready and may be leased now.
        again_ms: the time until the topic's rate or lease limit allows the next lease; 0 if a lease
            must end first; -1 if no limit is holding tasks back.
    """

    leases: list[Leased]
    is_retry: bool
    ready: int
    again_ms: int


class PrefetchRefused(Retrieved):
    """The reply to a prefetch that has stopped before a task with only one attempt left."""

    __slots__ = ()
