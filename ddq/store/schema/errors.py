"""Converts the store's errors and the statuses of scripts to ddq errors."""

from __future__ import annotations

import re

import redis.exceptions

from ddq.errors import (
    FUNCTION,
    OVERSIZED,
    SAME_CONTENT,
    SUCCESSOR_REMOVED,
    DdqError,
    FieldViolation,
    InvalidArgument,
    LeaseLost,
    NotEnoughReplicas,
    RevisionMismatch,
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
    TopicFull,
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
