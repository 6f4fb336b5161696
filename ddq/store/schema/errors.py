"""Converts the store's errors and the statuses of scripts to ddq errors."""

from __future__ import annotations

import re

import redis.exceptions

from ddq.base.durations import moment_text
from ddq.errors import (
    FUNCTION,
    OVERSIZED,
    SAME_CONTENT,
    SUCCESSOR_REMOVED,
    ClockUnsafe,
    DdqError,
    FieldViolation,
    InvalidArgument,
    LeaseLost,
    NotEnoughReplicas,
    RequestExpired,
    RevisionMismatch,
    RollbackDetected,
    SnoozeLimit,
    StoreFull,
    StoreMalformed,
    StoreUnreachable,
    TaskFinished,
    TaskIdConflict,
    TaskLeased,
    TaskNotDead,
    TaskNotFound,
    TaskReady,
    TopicChanged,
    TopicFull,
    TopicNotFound,
    WriteOutcomeUnknown,
    WrongFunction,
)
from ddq.store.reply_errors import error_code
from ddq.store.schema.scripts import Script
from ddq.store.schema.types import Enqueued
from ddq.task import TaskState, Topic

NOT_HERE = (
    redis.exceptions.MovedError,
    redis.exceptions.AskError,
    redis.exceptions.TryAgainError,
    redis.exceptions.ClusterDownError,
)
"""Answers of a Cluster node that does not serve the keys, or not now."""
_NOT_RUN = {"READONLY", "LOADING", "MASTERDOWN", "MISCONF", "BUSY", "CLUSTERDOWN", "NOAUTH"}

_MALFORMED = re.compile(r"MALFORMED ([^;]*);")
"""An error that a script raises itself."""
_DENIED_IN_SCRIPT = re.compile("(ERR )?(ACL failure in script|The user executing the script)")
"""The ACL denied a command that a running script called. The code of that error is only ERR."""


class NotHereError(Exception):
    """The node did not run the script: another node has the keys, or they are being moved.

    Attributes:
        reply: the node's error: MOVED, ASK, TRYAGAIN or CLUSTERDOWN.
    """

    def __init__(self, reply: redis.exceptions.RedisError) -> None:
        super().__init__(str(reply))
        self.reply = reply


def malformed_text(detail: str) -> str:
    """Return the message for what ddq did not write, and the remedy."""
    return f"the store holds data that ddq did not write: {detail}; remove or repair it"


def store_error(script: Script, error: redis.exceptions.RedisError) -> DdqError:
    """Return the error of ddq for an error with which the store answered a script."""
    code, text = error_code(error), str(error) or type(error).__name__
    if code == "OOM":
        return StoreFull(
            "the store is at its maxmemory and takes no new tasks; raise maxmemory, or let tasks "
            "finish. The id of each finished task takes memory until its topic's "
            "tombstone retention is over, even after a purge: see `ddq topics update "
            "--tombstone-retention`"
        )
    if code == "NOREPLICAS":
        return NotEnoughReplicas(
            "the store has fewer replicas than it needs for a write; `ddq store check` "
            "names the missing ones"
        )
    if code in _NOT_RUN:
        return StoreUnreachable(f"the store cannot run scripts now: {text}")
    if code == "NOPERM":
        return StoreUnreachable(f"the store's ACL denies ddq's scripts (NOPERM): {text}")
    if _DENIED_IN_SCRIPT.match(text):
        return WriteOutcomeUnknown(
            f"the store's ACL denies a command of script {script.name}: {text}"
        )
    if found := _MALFORMED.search(text):
        return StoreMalformed(malformed_text(found[1]))
    return StoreMalformed(f"script {script.name} failed in the store: {text}")


_CALL_REFUSALS: dict[bytes, tuple[type[DdqError], str]] = {
    b"MALFORMED": (StoreMalformed, malformed_text("{detail}")),
    b"FORMAT": (StoreMalformed, "{detail}, which this ddq does not know; use a newer ddq"),
    b"ROLLBACK": (
        RollbackDetected,
        (
            "the store has lost writes that it had confirmed ({detail}); find out why, "
            "then resume service with: ddq store accept-rollback"
        ),
    ),
    b"CLOCK_UNSAFE": (
        ClockUnsafe,
        (
            "the clocks differ by too much ({detail}); synchronize the store's and ddq's hosts "
            "with NTP"
        ),
    ),
    b"REQUEST_EXPIRED": (
        RequestExpired,
        (
            "the request reached the store after its not_after time (by default, its "
            "deadline); it had no effect"
        ),
    ),
    b"TOPIC_DELETING": (TopicNotFound, "topic {topic!r} is being deleted"),
}


def refusal(status: bytes, detail: bytes = b"", topic: str = "", store_ms: int = 0) -> DdqError:
    """Return the error for a status with which a script rejects the whole call.

    Args:
        store_ms: the store's time when the script ran. A client whose request expired can tell from
            it whether its own clock is wrong.
    """
    kind, message = _CALL_REFUSALS[status]
    text = detail.decode(errors="replace")
    if kind is ClockUnsafe:
        # Lua cannot format dates, so convert the script's Unix times here.
        text = re.sub(r"(\d+) ms", lambda found: moment_text(int(found[1])), text)
    metadata = {"store_time_ms": str(store_ms)} if kind is RequestExpired else {}
    return kind(message.format(detail=text, topic=topic), metadata=metadata)


def wrong_shard(asked: Topic, index: int, current: Topic) -> TopicChanged | TopicNotFound:
    """Return the error for a shard that the current version of a topic does not have."""
    if current.shards != asked.shards:
        return TopicChanged(
            f"topic {asked.name!r} was recreated with another number of shards during this request"
        )
    # A scheduler may still refer to a shard of a deleted topic that had the same name.
    return TopicNotFound(f"topic {asked.name!r} has no shard {index}")


_REFUSALS: dict[str, tuple[type[DdqError], str]] = {
    "CONFLICT": (
        TaskIdConflict,
        "{name} exists with other content; use another id, or set on_conflict",
    ),
    "SCHEDULED": (
        TaskIdConflict,
        "{name} is scheduled, and this on_conflict mode replaces only finished tasks",
    ),
    "READY": (TaskReady, "{name} is ready, and this on_conflict mode does not replace ready tasks"),
    "LEASED": (TaskLeased, "{name} is leased by a worker"),
    "UNFOLLOWED": (
        TaskLeased,
        "{name} is leased by a worker; the attempt continues, but its successor was removed",
    ),
    "FINISHED": (TaskFinished, "{name} has already finished"),
    "REVISION": (
        RevisionMismatch,
        "{name} is at revision {revision}, not at the expected revision",
    ),
    "FULL": (
        TopicFull,
        "no room for {name}: the topic holds max_tasks already; retry later or raise the limit",
    ),
    "FULL_BYTES": (
        TopicFull,
        "no room for {name}: the topic would exceed max_bytes; retry later or raise the limit",
    ),
    "OVERSIZED": (
        TopicFull,
        (
            "no room for {name}: the task alone exceeds a shard's share of the topic's max_bytes; "
            "raise the limit and retry, or send a smaller task"
        ),
    ),
    "NOT_FOUND": (TaskNotFound, "{name} was not found"),
    "NOT_DEAD": (TaskNotDead, "{name} is not dead"),
    "SNOOZED_OUT": (
        SnoozeLimit,
        "{name} was snoozed too often in this run; nack it, which counts as an attempt",
    ),
    "LEASE_LOST": (
        LeaseLost,
        "the lease token no longer holds {name}: the lease expired, was revoked or was settled",
    ),
    "MALFORMED": (StoreMalformed, "the record of {name} in the store cannot be read"),
}
_DEAD_TASKS_ADVICE = (
    ", and dead tasks count toward the limit ({revision} in this task's shard); retry later, raise "
    "the limit, or redrive or delete the tasks that `ddq dead list {topic}` shows"
)


def refused(topic: Topic, task_id: str, status: str, revision: int) -> DdqError:
    """Return the error that a script's status for one task stands for."""
    name = f"task {task_id!r} in topic {topic.name!r}"
    metadata = {"topic": topic.name, "id": task_id}
    if status == "SHARDED":
        problem = (
            f"needs a topic with one shard, and topic {topic.name!r} has {topic.shards}; enqueue "
            "to a topic with one shard, or leave out key_limit"
        )
        violations = (FieldViolation("key_limit", problem),)
        return InvalidArgument(f"key_limit: {problem}", metadata=metadata, violations=violations)
    status, _, function = status.partition(" ")
    if status == "WRONG_FUNCTION":
        return WrongFunction(
            f"{name} is a call of {function!r}, and was left as it is; use that function for this "
            "id, or give each function its own ids",
            metadata=metadata | {FUNCTION: function},
        )
    kind, message = _REFUSALS[status]
    if revision and kind is TopicFull:
        # The script gives the number of dead tasks instead of a revision.
        message = message.partition(";")[0] + _DEAD_TASKS_ADVICE
    elif revision:
        metadata["revision"] = str(revision)
    if status == "UNFOLLOWED":
        metadata[SUCCESSOR_REMOVED] = "true"
    elif status == "OVERSIZED":
        metadata[OVERSIZED] = "true"
    return kind(message.format(name=name, revision=revision, topic=topic.name), metadata=metadata)


def stopped(topic: Topic, task: Enqueued, *, has_same_content: bool) -> TaskIdConflict:
    """Return the error for a plain enqueue of the id of a task that will not run (again)."""
    state, modes = task.state.name, "REPLACE_IF_FINISHED or DEBOUNCE_OR_FOLLOW"
    metadata = {"topic": topic.name, "id": task.id, "revision": str(task.revision), "state": state}
    if has_same_content:
        metadata |= {
            SAME_CONTENT: "true",
            "incarnation": str(task.incarnation),
            "due_ms": str(task.due_ms),
        }
    if task.state <= TaskState.LEASED:
        state, modes = f"{state} and was cancelled", "DEBOUNCE_OR_FOLLOW"
    return TaskIdConflict(
        f"task {task.id!r} in topic {topic.name!r} is {state}, so nothing was enqueued; to use "
        f"its id again, set on_conflict to {modes}",
        metadata=metadata,
    )
