"""What the exit status of ddq means. The parent of ``ddq work`` reads it from its children."""

from __future__ import annotations

from enum import IntEnum


class ExitCode(IntEnum):
    """The exit statuses; ``ddq --help`` prints them from here."""

    OK = 0
    FAILED = 1
    USAGE = 2
    NOT_FOUND = 3
    CONFLICT = 4
    UNAVAILABLE = 5
    UNKNOWN = 6
    FULL = 7
    DENIED = 8
    PENDING = 9
    DEAD = 10
    CANCELLED = 11
    RESULT_DROPPED = 12
    RESULT_MISSING = 13
    INTERRUPTED = 130
    BROKEN_PIPE = 141
    TERMINATED = 143


MEANINGS = {
    ExitCode.OK: "success",
    ExitCode.FAILED: "any other error",
    ExitCode.USAGE: "invalid flag, argument or value",
    ExitCode.NOT_FOUND: "no such task or topic",
    ExitCode.CONFLICT: (
        "conflict: the name or id is in use, or the state or revision does not allow the change"
    ),
    ExitCode.UNAVAILABLE: "the server or store is unreachable or cannot start; nothing was changed",
    ExitCode.UNKNOWN: (
        "outcome unknown: no response arrived, so the change may or may not have been made"
    ),
    ExitCode.FULL: "the topic or the store is full",
    ExitCode.DENIED: "authentication failed, or permission denied",
    ExitCode.PENDING: "get --wait: the task has not ended yet",
    ExitCode.DEAD: "get --wait: the task is dead",
    ExitCode.CANCELLED: "get --wait: the task was cancelled or purged",
    ExitCode.RESULT_DROPPED: "get --wait: the task succeeded, but its result was dropped",
    ExitCode.RESULT_MISSING: "get --wait --raw: the task succeeded without a result",
    ExitCode.INTERRUPTED: "interrupted by Ctrl-C",
    ExitCode.BROKEN_PIPE: "the output pipe was closed",
    ExitCode.TERMINATED: "interrupted by SIGTERM",
}
