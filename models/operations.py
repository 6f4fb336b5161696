"""The requests to a shard and its responses: plain values.

A Request is one call: operations of one kind that run at one time, under one not_after. The
operations of producers, workers and operators come first, those of schedulers last.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum


class State(IntEnum):
    """The state of a task. In the states of HELD, the shard still holds the task's payload."""

    SCHEDULED = 1
    READY = 2
    LEASED = 3
    SUCCEEDED = 4
    DEAD = 5
    CANCELLED = 6
    PURGED = 7


HELD = frozenset({State.SCHEDULED, State.READY, State.LEASED, State.DEAD})


@dataclass(frozen=True, slots=True)
class Policy:
    """When a failed attempt is retried; the multiplier and jitter are in thousandths.

    ``repeats_topic`` is set if the task stated ``max_attempts``, and the topic had the same value.
    """

    max_attempts: int = 5
    initial_backoff_ms: int = 1_000
    max_backoff_ms: int = 600_000
    multiplier_milli: int = 2_000
    jitter_milli: int = 100
    repeats_topic: bool = False

    def has_topic_attempts(self, topic_max_attempts: int) -> bool:
        """Return whether a lease says that its task took ``max_attempts`` from the topic."""
        return self.max_attempts == topic_max_attempts and not self.repeats_topic


@dataclass(frozen=True, slots=True)
class When:
    """A delay from now, or a point in time (ms since 1970)."""

    value_ms: int = 0
    absolute: bool = False


# Requests of producers and workers ---------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Enqueue:
    """Creates a task. ``content`` stands for everything that was sent except the id."""

    id: str
    content: bytes
    when: When = When()
    policy: Policy = Policy()
    # Or "existing", "replace_scheduled", "replace_finished", "debounce", "debounce_or_follow".
    on_conflict: str = "fail"
    expected_revision: int | None = None
    limit_ms: int = 0  # the longest total postponement by debounces; 0 means no limit
    expire_after_ms: int = 0  # 0 means that the task has no deadline
    key: str = ""
    key_limit: int = 0  # 0 means no limit; a limit needs a key
    expected_functions: tuple[str, ...] = ()  # only with a mode that replaces; see calls.py


@dataclass(frozen=True, slots=True)
class Retrieve:
    """Leases at most one task per token, ordered by due time, within ``max_bytes`` of payload.

    The tasks of the last ``extra_tasks`` tokens will wait for a slot in the worker. With
    ``is_prefetch``, any task may have to.
    """

    lease_ms: int
    tokens: tuple[bytes, ...]
    max_bytes: int = 1 << 40
    recall_only: bool = False
    is_prefetch: bool = False
    extra_tasks: int = 0


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Says that the reply to the Retrieve with these tokens was not sent to a client.

    The request_id is that of the Retrieve, which may still run until ``not_after_ms``.
    """

    tokens: tuple[bytes, ...]
    not_after_ms: int = 0


@dataclass(frozen=True, slots=True)
class Ack:
    """Reports that the attempt with this lease token has succeeded."""

    id: str
    token: bytes
    result: bytes | None = None
    result_dropped: bool = False  # the worker had a result, but could not send it
    budget_bytes: int = 64 << 20  # the server's budget for results, per tombstone retention
    short_result: bytes | None = None  # the result without its optional parts

    @property
    def reports_result(self) -> bool:
        """Whether the ack carries a result, or says that the worker dropped the result."""
        return self.result is not None or self.result_dropped


@dataclass(frozen=True, slots=True)
class RunAgain:
    """Acks the attempt and enqueues the id again. A ``content`` of None keeps the old content."""

    id: str
    token: bytes
    when: When = When()
    content: bytes | None = None


@dataclass(frozen=True, slots=True)
class Nack:
    """Reports a failed attempt. If ``delay_ms`` is None, the retry policy sets the delay.

    ``max_attempts`` replaces the retry policy's for this nack only.
    """

    id: str
    token: bytes
    delay_ms: int | None = None
    dead: bool = False
    error: str = ""
    random: float = 0.0
    max_attempts: int | None = None


@dataclass(frozen=True, slots=True)
class Extend:
    """Extends the lease until ``lease_ms`` from now."""

    id: str
    token: bytes
    lease_ms: int


@dataclass(frozen=True, slots=True)
class Release:
    """Returns the lease; its attempt does not count."""

    id: str
    token: bytes


@dataclass(frozen=True, slots=True)
class Snooze:
    """Postpones a leased task without using an attempt, at most ``limit`` times in a run."""

    id: str
    token: bytes
    delay_ms: int = 1
    limit: int = 10_000
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Cancel:
    """Cancels a task. A leased task's attempt goes on as its last, unless ``revoke`` ends it."""

    id: str
    revoke: bool = False
    expected_revision: int | None = None
    expected_functions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CancelByKey:
    """Runs one step of cancelling the tasks of a key, over up to ``limit`` of them."""

    key: str
    revoke: bool = False
    limit: int = 1_000


@dataclass(frozen=True, slots=True)
class Reschedule:
    """Changes the due time of a task that is scheduled or ready."""

    id: str
    when: When
    expected_revision: int | None = None
    expected_functions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Get:
    """Reads one task."""

    id: str


@dataclass(frozen=True, slots=True)
class List:
    """Reads up to ``limit`` entries of a state's index after ``after``: (time in ms, id).

    With ``key`` it reads the tasks of that key instead, ordered by id alone.
    """

    state: State
    limit: int
    after: tuple[int, str] | None = None
    key: str = ""


# Requests of operators ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Redrive:
    """Gives fresh attempts to the dead tasks in ``ids``, or else to up to ``limit`` dead tasks."""

    ids: tuple[str, ...] = ()
    limit: int = 0


@dataclass(frozen=True, slots=True)
class PurgeDead:
    """Deletes the dead tasks in ``ids``, or else up to ``limit`` dead tasks."""

    ids: tuple[str, ...] = ()
    limit: int = 0


@dataclass(frozen=True, slots=True)
class DeleteDead:
    """Deletes one dead task, which then counts as PURGED."""

    id: str
    expected_revision: int | None = None


@dataclass(frozen=True, slots=True)
class Purge:
    """Runs one step of a purge over up to ``limit`` entries; 0 only sets the watermark."""

    limit: int


@dataclass(frozen=True, slots=True)
class Configure:
    """Replaces the settings of the shard."""

    paused: bool = False
    max_tasks: int = 0
    retention_ms: int = 3_600_000
    max_bytes: int = 0
    max_leased: int = 0
    interval_us: int = 0  # the rate limit, as the time between two leases; 0 means no limit
    dead_retention_ms: int = 0  # 0: dead tasks are kept


@dataclass(frozen=True, slots=True)
class Survey:
    """Reads the counters."""


# Requests of schedulers --------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Acquire:
    """Makes the caller the shard's leader, or renews the leadership that the caller holds.

    ``held_nonce`` and ``held_epoch`` identify the leadership to renew. With ``challenge``, the
    caller also replaces a leader of lower rank whose lease has not expired.
    """

    nonce: bytes
    lease_ms: int
    held_nonce: bytes = b""
    held_epoch: int = 0
    rank: int = 0
    challenge: bool = False


@dataclass(frozen=True, slots=True)
class Resign:
    """Ends the leadership."""

    nonce: bytes
    epoch: int


@dataclass(frozen=True, slots=True)
class Promote:
    """Makes up to ``limit`` due tasks ready."""

    nonce: bytes
    epoch: int
    lease_ms: int
    limit: int


@dataclass(frozen=True, slots=True)
class Reap:
    """Takes back expired leases. Each lease uses one of ``randoms`` for its backoff's jitter."""

    nonce: bytes
    epoch: int
    lease_ms: int
    randoms: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class ExpireTasks:
    """Dead-letters up to ``limit`` waiting tasks whose deadline has passed."""

    nonce: bytes
    epoch: int
    lease_ms: int
    limit: int


@dataclass(frozen=True, slots=True)
class Collect:
    """Removes old tombstones, request records and dead tasks, up to ``limit`` of each."""

    limit: int


Operation = (
    Enqueue | Retrieve | Ack | RunAgain | Nack | Extend | Release | Snooze | Cancel | Reschedule
    | CancelByKey | Withdraw | Get | List | Redrive | PurgeDead | DeleteDead | Purge | Configure
    | Survey | Acquire | Resign | Promote | Reap | ExpireTasks | Collect
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Request:
    """One call. ``caller_ms`` is the caller's clock; ``not_after_ms`` 0 means no bound."""

    operations: tuple[Operation, ...]
    caller_ms: int
    request_id: str = ""
    not_after_ms: int = 0


@dataclass(frozen=True, slots=True)
class Response:
    """The answer to a call: ``status`` is OK, or a refusal with empty ``results``.

    Each result begins with its own status; the other elements depend on the operation.
    """

    status: str
    now_ms: int = 0
    results: tuple[tuple[object, ...], ...] = field(default=())
