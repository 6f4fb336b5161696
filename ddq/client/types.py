"""The arguments and results of the client's methods.

Times are datetimes in UTC by the store's clock, and durations are timedeltas. In a result, None
means "not set"; in an argument, it selects the documented default.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from ddq.errors import DdqError
from ddq.task import DropCause, Durability, OnConflict, ResultStatus, TaskState

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """How a task is retried after a failed attempt. A field that is None keeps the topic's value.

    The delay before a retry is ``min(max_backoff, initial_backoff * multiplier ** (attempt - 1))``,
    plus jitter. The defaults below are those of a new topic.

    Attributes:
        max_attempts: the number of attempts, including the first, before the task becomes dead; 1
            to 10,000, or UNLIMITED_ATTEMPTS. Default 5.
        initial_backoff: the delay before the first retry. Default 1 s.
        max_backoff: the upper limit of the delay, before jitter. Default 10 min.
        multiplier: the factor by which the delay grows with each attempt. Default 2.
        jitter: the largest random addition to the delay, as a fraction of it; 0 to 1. Default 0.1.
    """

    max_attempts: int | None = None
    initial_backoff: timedelta | None = None
    max_backoff: timedelta | None = None
    multiplier: float | None = None
    jitter: float | None = None


# Not frozen: that took an eighth of a producer's time. A call reads its tasks once, when it begins.
@dataclass(slots=True, unsafe_hash=True)
class NewTask:
    """A task to add with ``Client.enqueue_batch``.

    Attributes:
        payload: data for the worker, at most 1 MiB.
        id: identifies the task in its topic; 1 to 256 bytes of UTF-8. Defaults to a new UUIDv7.
        headers: up to 64 string pairs of metadata for the worker.
        delay: the time until the task is due, counted from when the store receives it.
        due: the time at which the task is due, as a timezone-aware datetime. Give either this or
            ``delay``; without both, the task is due immediately.
        retry_policy: overrides the topic's retry policy.
        on_conflict: what to do if a task with this id exists; see OnConflict.
        expected_revision: with REPLACE_IF_SCHEDULED or REPLACE_IF_FINISHED, replace the existing
            task only if it has this revision.
        debounce_limit: the longest time for which repeated enqueues may postpone the task, counted
            from the first one. Required with DEBOUNCE, and optional with DEBOUNCE_OR_FOLLOW.
        expire_after: how long after its due time the task may still start, 1 ms to 10 years. After
            that it is not delivered, and becomes dead with the error "expired", followed by its
            last failure if it had one.
        key: groups tasks, such as those of one order, so that they can be listed and cancelled
            together; 1 to 256 bytes of UTF-8.
        requested_delay: the delay from which ``due`` was computed, for a program that forwards
            enqueues. The server compares it instead of ``due`` to tell a duplicate from a conflict.
        key_limit: how many tasks with this ``key`` may be leased at once, 1 to 1,000. The others
            stay ready and use no attempt. It requires ``key``, and a topic with one shard.
        expected_functions: up to 16 names, with an ``on_conflict`` that replaces. The task then
            fails with WrongFunction rather than replace an App's call of any other function.
    """

    payload: bytes = b""
    id: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    delay: timedelta | None = None
    due: datetime | None = None
    retry_policy: RetryPolicy | None = None
    on_conflict: OnConflict = OnConflict.FAIL
    expected_revision: int | None = None
    debounce_limit: timedelta | None = None
    expire_after: timedelta | None = None
    key: str | None = None
    requested_delay: timedelta | None = None
    key_limit: int | None = None
    expected_functions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Receipt:
    """Reports how durably the store had saved a result when the server replied.

    Attributes:
        durability: the durability that was reached, or None if the server did not report it.
        replicas_acked: the number of replicas that confirmed the write. Always 0 with FAST.
        lineage_id: a random tag of the latest change to the shard. If the shard's journal still
            contains it after a failover, the result survived the failover.
        store_time: the time at which the store executed the request.
        fsynced: whether the nodes that confirmed the write had also synced it to disk.
    """

    durability: Durability | None
    replicas_acked: int
    lineage_id: bytes
    store_time: datetime | None
    fsynced: bool = False


@dataclass(frozen=True, slots=True)
class Task:
    """A stored task and its current state.

    A task that has succeeded, or was cancelled or purged, is finished. It no longer has a payload,
    headers, ``create_time``, ``retry_policy``, ``deadline``, or options such as ``key``.

    Attributes:
        payload: None if the payload was not requested, or the task has finished.
        revision: increases with every change to the task. Pass it as ``expected_revision`` to make
            a change conditional.
        incarnation: distinguishes tasks that have had the same id. A newer one has a higher number.
        promotion: the number of times that the scheduler has moved the task from SCHEDULED to
            READY.
        attempt: the number of the current or latest attempt. It is 0 before the first lease and
            after a redrive.
        run: starts at 1 and increases each time the task is redriven.
        last_error: the error of the latest nack, or a note that a lease or the task expired.
        payload_size_bytes: the size of the payload, even if the payload was not requested.
        snoozes: the number of times that the task was snoozed since it was enqueued or redriven.
        snooze_reason: the reason given with the latest snooze. The next lease shows it too. It is
            cleared when an attempt fails or the task finishes.
        deadline: the time after which the task is no longer delivered. None without
            ``expire_after``.
        has_successor: whether a successor waits for the task's lease to end; see
            ``OnConflict.DEBOUNCE_OR_FOLLOW``.
        result_status: whether a result was stored with the task's ack. Always NONE in a listing.
        result: the stored result; None if there is none, or the payload was not requested.
        drop_cause: why the result was dropped; None unless a worker or server has recorded that.
        cancel_requested: whether the task is leased and was cancelled, so this attempt is its last.
        first_due_time: the due time that the task was created with, if a retry, snooze, reschedule
            or redrive has changed ``due_time`` since. Otherwise None, as after it has finished.
    """

    topic: str
    id: str
    state: TaskState
    payload: bytes | None
    headers: Mapping[str, str]
    revision: int
    incarnation: int
    promotion: int
    attempt: int
    run: int
    create_time: datetime | None
    due_time: datetime | None
    update_time: datetime | None
    lease_expire_time: datetime | None
    retry_policy: RetryPolicy | None
    last_error: str
    payload_size_bytes: int
    snoozes: int = 0
    snooze_reason: str = ""
    deadline: datetime | None = None
    expire_after: timedelta | None = None
    key: str | None = None
    has_successor: bool = False
    key_limit: int | None = None
    result_status: ResultStatus = ResultStatus.NONE
    result: bytes | None = None
    drop_cause: DropCause | None = None
    cancel_requested: bool = False
    first_due_time: datetime | None = None


@dataclass(frozen=True, slots=True)
class LeaseRef:
    """Identifies a lease. This is all that ack, nack, extend, release and snooze need.

    Attributes:
        id: the id of the leased task.
        token: the secret that proves that the caller has the lease.
    """

    topic: str
    id: str
    token: bytes = field(repr=False)


@dataclass(frozen=True)
class Lease(LeaseRef):
    """A delivered task, which the caller may process until the lease expires.

    Attributes:
        task: the task, including its payload.
        expire_time: when the lease expires, by the store's clock.
        remaining: the time left on the lease when the store replied.
        max_run: the topic's time limit for one attempt, or None if it has no limit.
        topic_max_attempts: the topic's current ``max_attempts``; None if the server did not say.
        has_topic_attempts: whether the task stated no ``max_attempts``, and so took the topic's.
            For a task from before a change of that setting, it only says that the two are equal.
    """

    task: Task
    expire_time: datetime | None
    remaining: timedelta
    receipt: Receipt
    max_run: timedelta | None = None
    topic_max_attempts: int | None = None
    has_topic_attempts: bool = False

    # A whole task is slow to decode, and few handlers need it. So leases_of_reply leaves ``task``
    # unset. It sets ``_message`` and ``_decode`` instead, and the values that a worker reads.
    _message: ClassVar[Any] = None
    _headers: ClassVar[Mapping[str, str]]
    _due_time: ClassVar[datetime | None]
    _deadline: ClassVar[datetime | None]
    _has_delivery_limits: ClassVar[bool | None] = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Task:
            if name != "task" or self._message is None:
                raise AttributeError(f"'Lease' object has no attribute {name!r}")
            return vars(self).setdefault(name, self._decode(self._message))

    @property
    def payload(self) -> bytes:
        """The task's payload."""
        return (self._message or self.task).payload or b""

    @property
    def headers(self) -> Mapping[str, str]:
        """The task's headers."""
        return self._headers if self._message else self.task.headers

    @property
    def due_time(self) -> datetime | None:
        """When the task became due."""
        return self._due_time if self._message else self.task.due_time

    @property
    def deadline(self) -> datetime | None:
        """The latest time at which the task may start, if it was enqueued with ``expire_after``."""
        return self._deadline if self._message else self.task.deadline

    @property
    def attempt(self) -> int:
        """The number of this attempt. It starts at 1, and at 1 again after a redrive."""
        return (self._message or self.task).attempt

    @property
    def max_attempts(self) -> int | None:
        """The ``max_attempts`` of the task's retry policy; None if the server did not say."""
        policy = (self._message or self.task).retry_policy
        return policy.max_attempts or None if policy else None

    @property
    def key_limit(self) -> int | None:
        """How many tasks with this task's key may be leased at once; None without a limit."""
        return (self._message or self.task).key_limit or None

    @property
    def has_delivery_limits(self) -> bool | None:
        """Whether the topic has a rate or concurrency limit; None if the server did not say."""
        return self._has_delivery_limits

    @property
    def early(self) -> bool:
        """Whether the task was leased before its due time, by the store's clock."""
        store_time, due_time = self.receipt.store_time, self.due_time
        return store_time is not None and due_time is not None and store_time < due_time


@dataclass(frozen=True, slots=True)
class Enqueued:
    """The result of an enqueue. It describes the new task, or the existing one that was kept.

    Attributes:
        created: False if a task with this id already existed and was kept, because it has the same
            content or ``on_conflict`` was RETURN_EXISTING. It is also False if this call itself
            created the task, but lost the reply and retried.
        state: the task's state. SUCCEEDED means that the task has already run. It is DEAD,
            CANCELLED or PURGED only with RETURN_EXISTING, or if the client had to retry and the
            task ended in between.
        is_successor: True if DEBOUNCE_OR_FOLLOW kept the new task as the successor of a leased
            task. ``state``, ``revision`` and ``incarnation`` then describe the leased task. The
            successor is due at ``due_time``, or when the lease ends if that is later.
    """

    id: str
    created: bool
    state: TaskState
    revision: int
    incarnation: int
    due_time: datetime | None
    receipt: Receipt
    is_successor: bool = False


@dataclass(frozen=True, slots=True)
class Acked:
    """The result of an ack: the task has succeeded.

    Attributes:
        result_status: what became of the task's result. NONE if an earlier ack carried no result,
            or a successor has replaced the task. None if this ack carried no result.
    """

    revision: int
    receipt: Receipt
    result_status: ResultStatus | None = None


@dataclass(frozen=True, slots=True)
class RanAgain:
    """The result of ``run_again``: the task has succeeded, and its next occurrence is enqueued.

    ``revision``, ``incarnation`` and ``due_time`` describe the next occurrence as it was created.

    Attributes:
        cancelled: True if the task was cancelled during the attempt. There is then no next
            occurrence: the other fields describe the cancelled task, and ``due_time`` is None.
    """

    revision: int
    incarnation: int
    due_time: datetime | None
    receipt: Receipt
    cancelled: bool = False


@dataclass(frozen=True, slots=True)
class Nacked:
    """The result of a nack: the attempt is recorded as failed.

    Attributes:
        state: SCHEDULED if the task will be retried, CANCELLED if it was cancelled during the
            attempt, otherwise DEAD.
        due_time: when the retry is due, or None if there is none.
    """

    state: TaskState
    revision: int
    due_time: datetime | None
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class Extended:
    """The result of extending a lease.

    Attributes:
        expire_time: when the lease now expires, by the store's clock.
        remaining: the time left on the lease when the store replied.
    """

    expire_time: datetime | None
    remaining: timedelta
    revision: int
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class Released:
    """The result of a release: the attempt did not count.

    The task is ready again, unless it was cancelled during the attempt.
    """

    revision: int
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class Snoozed:
    """The result of a snooze: the task is postponed, and the attempt did not count.

    Attributes:
        due_time: when the task is due again, or None if it was cancelled.
    """

    due_time: datetime | None
    revision: int
    receipt: Receipt

    @property
    def cancelled(self) -> bool:
        """Whether the task was cancelled during the attempt, and so does not run again."""
        return self.due_time is None


@dataclass(frozen=True, slots=True)
class Cancelled:
    """The result of a cancel: the task is never delivered again.

    Attributes:
        already_cancelled: True if the task was already cancelled, by another call or by an earlier
            attempt of this one.
    """

    already_cancelled: bool
    revision: int
    incarnation: int
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class KeyCancelled:
    """The result of ``cancel_by_key``.

    Attributes:
        cancelled: the number of tasks and successors that were cancelled.
        running: the number of tasks that workers are processing. The current attempt of each goes
            on, and is its last.
        receipts: one receipt per shard of the topic, in shard order.
    """

    cancelled: int
    running: int
    receipts: tuple[Receipt, ...] = field(default=(), compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Rescheduled:
    """The result of a reschedule, with the task's new due time."""

    due_time: datetime | None
    revision: int
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class DeadDeleted:
    """The result of ``delete_dead``: the dead task was discarded."""

    revision: int
    receipt: Receipt


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """One page of a listing.

    Attributes:
        items: the entries of this page. A short or empty page is not necessarily the last.
        next_page_token: the ``page_token`` for the next page. Empty on the last page.
    """

    items: tuple[T, ...]
    next_page_token: str


@dataclass(frozen=True, slots=True)
class ItemResult(Generic[T]):
    """The outcome of one item of a batch.

    Attributes:
        id: the task's id.
        value: the result, or None if the item failed.
        error: the error, or None if the item succeeded.
    """

    id: str
    value: T | None = None
    error: DdqError | None = None

    def unwrap(self) -> T:
        """Return the value, or raise the error."""
        if self.error is not None:
            raise self.error
        assert self.value is not None
        return self.value
