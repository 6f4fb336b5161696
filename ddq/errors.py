"""What can go wrong, as one tree.

    DdqError
    ├── InvalidArgument          INVALID_ARGUMENT
    │   └── PayloadTooLarge
    ├── NotFound                 NOT_FOUND
    │   ├── TaskNotFound
    │   └── TopicNotFound
    ├── AlreadyExists            ALREADY_EXISTS
    │   ├── TaskIdConflict
    │   └── TopicExists
    ├── FailedPrecondition       FAILED_PRECONDITION
    │   ├── LeaseLost
    │   ├── SnoozeLimit
    │   ├── TaskReady
    │   ├── TaskLeased
    │   ├── TaskFinished
    │   ├── TaskNotDead
    │   ├── WrongFunction
    │   ├── RequestExpired
    │   └── UpgradeRequired
    ├── ResourceExhausted        RESOURCE_EXHAUSTED
    │   ├── TopicFull
    │   ├── StoreFull
    │   └── Overloaded
    ├── Aborted                  ABORTED
    │   ├── RevisionMismatch
    │   └── TopicChanged
    ├── Unavailable              UNAVAILABLE
    │   ├── StoreUnreachable
    │   ├── NotEnoughReplicas
    │   ├── WriteOutcomeUnknown
    │   ├── RollbackDetected
    │   └── ClockUnsafe
    ├── StoreMalformed           DATA_LOSS
    ├── Unauthenticated          UNAUTHENTICATED
    ├── PermissionDenied         PERMISSION_DENIED
    ├── Unimplemented            UNIMPLEMENTED
    ├── OutcomeUnknown           raised by the client only
    │   └── OptionIgnored
    └── TransportError           raised by the client only: gRPC's own codes
        └── NotConnected

An error is *definite* when the request it answers certainly had no effect. That holds for the
request as a whole only if no earlier attempt of it ended indefinitely: LEASE_LOST after an
unknown nack says nothing about that nack. COVERS_MS describes an exception. The table in
docs/reference/ is generated from here.

NoResult and its subclasses are DdqErrors too. They describe a task, and no request fails with them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Self

import grpc

DOMAIN = "ddq.v1"

SUCCESSOR_REMOVED = "successor_removed"
"""A metadata key of TaskLeased: "true" if the cancel has removed the task's successor."""

SAME_CONTENT = "same_content"
"""A metadata key of TaskIdConflict: "true" if an equal task has the id, but will not run."""

FUNCTION = "function"
"""A metadata key of WrongFunction: the name of the function that the stored task calls."""

OVERSIZED = "oversized"
"""A metadata key of TopicFull: "true" if the task would not fit into the empty topic either."""

MIGRATING = "migrating"
"""A metadata key of StoreUnreachable: "true" if the shard only has to finish its migration."""

COVERS_MS = "covers_ms"
"""Metadata of a rejection that the store has recorded. Attempts of the same request that failed
with WRITE_OUTCOME_UNKNOWN and were sent up to this many ms earlier have no effect either."""


@dataclass(frozen=True, slots=True)
class FieldViolation:
    """An invalid field of a request.

    Attributes:
        field: the field's path in the request message, for example ``items[3].task.id``.
        description: what is wrong with the value, and which values are allowed.
    """

    field: str
    description: str


class DdqError(Exception):
    """Base class of ddq's errors.

    Attributes:
        code: the gRPC status code.
        reason: a stable name to branch on, sent as the ``reason`` of ``google.rpc.ErrorInfo``.
        definite: True if the failed attempt certainly had no effect.
        repeatable: True if a retry of the same request may succeed.
        retry_delay_s: seconds to wait before a retry, sent as ``google.rpc.RetryInfo``.
        metadata: additional details, with string keys and values.
        violations: the invalid fields of the request, if any.
    """

    code: ClassVar[grpc.StatusCode] = grpc.StatusCode.UNKNOWN
    reason: ClassVar[str] = "UNKNOWN"
    definite: ClassVar[bool] = False
    repeatable: ClassVar[bool] = False
    retry_delay_s: ClassVar[float | None] = None

    def __init__(
        self,
        message: str,
        *,
        metadata: Mapping[str, str] | None = None,
        violations: tuple[FieldViolation, ...] = (),
    ) -> None:
        super().__init__(message)
        self.message = message
        self.metadata = dict(metadata or {})
        self.violations = violations

    def copy(self) -> Self:
        """Return a copy without a traceback, so that several callers can each raise their own.

        A shared exception would accumulate the frames of every call that raised it.
        """
        return type(self)(self.message, metadata=self.metadata, violations=self.violations)

    def __str__(self) -> str:
        return self.message


class InvalidArgument(DdqError):
    """The request has invalid fields, which the error names."""

    code = grpc.StatusCode.INVALID_ARGUMENT
    reason = "INVALID_ARGUMENT"
    definite = True


class PayloadTooLarge(InvalidArgument):
    """The payload or the whole request exceeds its size limit."""

    reason = "PAYLOAD_TOO_LARGE"


class NotFound(DdqError):
    """The task or topic does not exist."""

    code = grpc.StatusCode.NOT_FOUND
    reason = "NOT_FOUND"
    definite = True


class TaskNotFound(NotFound):
    """No task has this id. A finished task is forgotten after the topic's tombstone_retention."""

    reason = "TASK_NOT_FOUND"


class TopicNotFound(NotFound):
    """The topic does not exist, or is being deleted."""

    reason = "TOPIC_NOT_FOUND"


class AlreadyExists(DdqError):
    """The task id or topic name is already in use."""

    code = grpc.StatusCode.ALREADY_EXISTS
    reason = "ALREADY_EXISTS"
    definite = True


class TaskIdConflict(AlreadyExists):
    """The id belongs to a different, cancelled or dead task, which on_conflict does not replace."""

    reason = "TASK_ID_CONFLICT"


class TopicExists(AlreadyExists):
    """A topic with this name exists with different settings, or is still being deleted."""

    reason = "TOPIC_EXISTS"


class FailedPrecondition(DdqError):
    """The current state does not allow the request. An immediate retry will not help."""

    code = grpc.StatusCode.FAILED_PRECONDITION
    reason = "FAILED_PRECONDITION"
    definite = True


class LeaseLost(FailedPrecondition):
    """The lease is no longer valid: it expired and was taken back, or the task has finished."""

    reason = "LEASE_LOST"


class SnoozeLimit(FailedPrecondition):
    """The task has been snoozed the maximum number of times. The lease is still valid."""

    reason = "SNOOZE_LIMIT"


class TaskReady(FailedPrecondition):
    """The task is already due and waiting for a worker, so on_conflict cannot replace it."""

    reason = "TASK_READY"


class TaskLeased(FailedPrecondition):
    """A worker is processing the task. A cancel has still made this attempt its last."""

    reason = "TASK_LEASED"


class TaskFinished(FailedPrecondition):
    """The request is too late: the task has succeeded, is dead, or was cancelled or purged."""

    reason = "TASK_FINISHED"


class TaskNotDead(FailedPrecondition):
    """The task is not dead, so it cannot be redriven or deleted."""

    reason = "TASK_NOT_DEAD"


class WrongFunction(FailedPrecondition):
    """The id belongs to a call of another function, which was left as it is."""

    reason = "WRONG_FUNCTION"


class RequestExpired(FailedPrecondition):
    """The request reached the store after its deadline (not_after) and had no effect."""

    reason = "REQUEST_EXPIRED"


class UpgradeRequired(FailedPrecondition):
    """A server of 0.10.0 rejected the request because of the store's format; upgrade the server."""

    reason = "UPGRADE_REQUIRED"


class ResourceExhausted(DdqError):
    """A capacity limit was reached. Retry later, or free some capacity."""

    code = grpc.StatusCode.RESOURCE_EXHAUSTED
    reason = "RESOURCE_EXHAUSTED"
    definite = True
    repeatable = True
    retry_delay_s = 1.0


class TopicFull(ResourceExhausted):
    """The task would put the topic over its max_tasks or max_bytes limit."""

    reason = "TOPIC_FULL"


class StoreFull(ResourceExhausted):
    """The store has reached maxmemory. It rejects new tasks, but stored tasks still run."""

    reason = "STORE_FULL"


class Overloaded(ResourceExhausted):
    """The server or the client has too many calls queued or in flight. Retry with backoff."""

    reason = "OVERLOADED"
    retry_delay_s = 0.1


class Aborted(DdqError):
    """A concurrent change got in the way. Read the current state before you retry."""

    code = grpc.StatusCode.ABORTED
    reason = "ABORTED"
    definite = True


class RevisionMismatch(Aborted):
    """The task or topic has changed: its revision is not the expected one."""

    reason = "REVISION_MISMATCH"


class TopicChanged(Aborted):
    """The topic's settings changed repeatedly while the request was running. Retry it."""

    reason = "TOPIC_CHANGED"
    repeatable = True
    retry_delay_s = 0.1


class Unavailable(DdqError):
    """The store is temporarily unable to serve the request."""

    code = grpc.StatusCode.UNAVAILABLE
    reason = "UNAVAILABLE"
    repeatable = True
    retry_delay_s = 0.2


class StoreUnreachable(Unavailable):
    """The server cannot reach the store. The request had no effect."""

    reason = "STORE_UNREACHABLE"
    definite = True


class NotEnoughReplicas(Unavailable):
    """The store rejected the write because too few replicas are connected to the master."""

    reason = "NOT_ENOUGH_REPLICAS"
    definite = True


class WriteOutcomeUnknown(Unavailable):
    """The store did not confirm the request in time. It may or may not have taken effect."""

    reason = "WRITE_OUTCOME_UNKNOWN"


class RollbackDetected(Unavailable):
    """The store has lost confirmed writes. If the error persists, an operator must recover it."""

    reason = "ROLLBACK_DETECTED"
    definite = True


class ClockUnsafe(Unavailable):
    """The store's clock jumped back, or differs from the server's, by more than max_clock_skew."""

    reason = "CLOCK_UNSAFE"
    definite = True
    retry_delay_s = 1.0


class StoreMalformed(DdqError):
    """A key or record in the store is corrupt; the message names it.

    The request may have had a partial effect, because a script that fails is not rolled back.
    """

    code = grpc.StatusCode.DATA_LOSS
    reason = "STORE_MALFORMED"


class Unauthenticated(DdqError):
    """The token or client certificate is missing, unknown, revoked or expired."""

    code = grpc.StatusCode.UNAUTHENTICATED
    reason = "UNAUTHENTICATED"
    definite = True


class PermissionDenied(DdqError):
    """The caller's token or certificate lacks the scope that the request needs."""

    code = grpc.StatusCode.PERMISSION_DENIED
    reason = "PERMISSION_DENIED"
    definite = True


class Unimplemented(DdqError):
    """The server does not support the request, or the client does not support the response."""

    code = grpc.StatusCode.UNIMPLEMENTED
    reason = "UNIMPLEMENTED"
    definite = True


class OutcomeUnknown(DdqError):
    """The client has stopped retrying a write, which may or may not have taken effect.

    Repeat an enqueue only with the same ``task_id`` and options, or the task may exist twice. The
    Python client gives the task's ``topic`` and ``id`` in the metadata.
    """

    reason = "OUTCOME_UNKNOWN"


class OptionIgnored(OutcomeUnknown):
    """The server executed the request but ignored an option that it does not support."""

    reason = "OPTION_IGNORED"


class TransportError(DdqError):
    """The connection to the server failed, or the call was interrupted.

    The gRPC code is in ``metadata["code"]``. After DEADLINE_EXCEEDED, CANCELLED, UNAVAILABLE or
    INTERNAL, the request may or may not have taken effect.
    """

    reason = "TRANSPORT_ERROR"
    repeatable = True


class NotConnected(TransportError):
    """The client cannot connect to the server. The request was not sent."""

    reason = "NOT_CONNECTED"
    definite = True


class NoResult(DdqError):
    """A wait for a task has ended without a result. The subclass says why.

    Attributes:
        task: the ``ddq.client.Task`` as it was last read; None while the task is in an outbox.
    """

    reason = "NO_RESULT"
    definite = True

    def __init__(
        self,
        message: str,
        *,
        task: Any = None,
        metadata: Mapping[str, str] | None = None,
        violations: tuple[FieldViolation, ...] = (),
    ) -> None:
        super().__init__(message, metadata=metadata, violations=violations)
        self.task = task

    def copy(self) -> Self:
        """Return a copy without a traceback."""
        copied = super().copy()
        copied.task = self.task
        return copied


class TaskPending(NoResult):
    """The task had not finished by the timeout. It may still succeed."""

    reason = "TASK_PENDING"


class TaskDead(NoResult):
    """The task is dead, and gets no result unless it is redriven."""

    reason = "TASK_DEAD"

    @property
    def last_error(self) -> str:
        """The error of the task's last attempt, or the message if no task was stored."""
        return self.message if self.task is None else str(self.task.last_error)


class TaskCancelled(NoResult):
    """The task was cancelled or purged."""

    reason = "TASK_CANCELLED"


class ResultMissing(NoResult):
    """The task succeeded without a result."""

    reason = "RESULT_MISSING"


class ResultDropped(ResultMissing):
    """The task succeeded, but its result was too large, over the budget or not encodable."""

    reason = "RESULT_DROPPED"


def all_errors() -> list[type[DdqError]]:
    """Return the errors of requests, parents before children, in the order of their definition."""

    def walk(cls: type[DdqError]) -> list[type[DdqError]]:
        return [cls, *(found for child in cls.__subclasses__() for found in walk(child))]

    return [cls for cls in walk(DdqError) if not issubclass(cls, NoResult)]


BY_REASON: dict[str, type[DdqError]] = {cls.reason: cls for cls in all_errors()}

__all__ = [
    "BY_REASON",
    "COVERS_MS",
    "DOMAIN",
    "FUNCTION",
    "MIGRATING",
    "OVERSIZED",
    "SAME_CONTENT",
    "SUCCESSOR_REMOVED",
    "Aborted",
    "AlreadyExists",
    "ClockUnsafe",
    "DdqError",
    "FailedPrecondition",
    "FieldViolation",
    "InvalidArgument",
    "LeaseLost",
    "NoResult",
    "NotConnected",
    "NotEnoughReplicas",
    "NotFound",
    "OptionIgnored",
    "OutcomeUnknown",
    "Overloaded",
    "PayloadTooLarge",
    "PermissionDenied",
    "RequestExpired",
    "ResourceExhausted",
    "ResultDropped",
    "ResultMissing",
    "RevisionMismatch",
    "RollbackDetected",
    "SnoozeLimit",
    "StoreFull",
    "StoreMalformed",
    "StoreUnreachable",
    "TaskCancelled",
    "TaskDead",
    "TaskFinished",
    "TaskIdConflict",
    "TaskLeased",
    "TaskNotDead",
    "TaskNotFound",
    "TaskPending",
    "TaskReady",
    "TopicChanged",
    "TopicExists",
    "TopicFull",
    "TopicNotFound",
    "TransportError",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "UpgradeRequired",
    "WriteOutcomeUnknown",
    "WrongFunction",
    "all_errors",
]
