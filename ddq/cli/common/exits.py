"""What the exit status of ddq means, and how an error becomes one line."""

from __future__ import annotations

__lazy_modules__ = ["asyncio", "ddq", "ddq.errors"]

import asyncio
import os
import re
import sys
from collections.abc import Coroutine
from enum import IntEnum
from typing import Any, TypeVar

import typer

from ddq import errors
from ddq.errors import DdqError
from ddq.visible import replace_hidden

R = TypeVar("R")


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


class CommandError(Exception):
    """A command cannot continue; the message is the one line that is printed."""

    def __init__(self, message: str, code: ExitCode = ExitCode.FAILED) -> None:
        super().__init__(message)
        self.code = code


class UsageError(CommandError):
    """The given options do not fit together."""

    def __init__(self, message: str) -> None:
        super().__init__(message, ExitCode.USAGE)


def reject_on_windows(
    what: str,
    remedy: str = "run it in WSL or in ddq's container image",
    code: ExitCode = ExitCode.UNAVAILABLE,
) -> None:
    """Raise CommandError on Windows, for a command or a flag that needs a POSIX system."""
    if sys.platform == "win32":
        raise CommandError(f"{what} does not work on Windows; {remedy}", code)


def exit_code(error: DdqError) -> ExitCode:
    """Return the exit status for an error."""
    codes: tuple[tuple[type[DdqError], ExitCode], ...] = (
        (errors.OutcomeUnknown, ExitCode.UNKNOWN),
        (errors.TaskPending, ExitCode.PENDING),
        (errors.TaskDead, ExitCode.DEAD),
        (errors.TaskCancelled, ExitCode.CANCELLED),
        (errors.ResultDropped, ExitCode.RESULT_DROPPED),
        (errors.ResultMissing, ExitCode.RESULT_MISSING),
        (errors.InvalidArgument, ExitCode.USAGE),
        (errors.NotFound, ExitCode.NOT_FOUND),
        (errors.AlreadyExists, ExitCode.CONFLICT),
        (errors.FailedPrecondition, ExitCode.CONFLICT),
        (errors.Aborted, ExitCode.CONFLICT),
        (errors.ResourceExhausted, ExitCode.FULL),
        (errors.Unavailable, ExitCode.UNAVAILABLE),
        (errors.TransportError, ExitCode.UNAVAILABLE),
        (errors.Unauthenticated, ExitCode.DENIED),
        (errors.PermissionDenied, ExitCode.DENIED),
    )
    for kind, code in codes:
        if isinstance(error, kind):
            return code
    return ExitCode.FAILED


def one_line(text: str) -> str:
    """Text that cannot break out of its line, nor steer a terminal."""
    return " ".join(replace_hidden(text, lambda _: " ").split())


def complain(text: str) -> None:
    """One line on stderr, without the passwords of a URL that was given to the wrong option."""
    text = re.sub(r"(?<=://)[^\s']+(?=@)|(?<=password=)[^\s']+", "***", text)
    # Of stderr nothing can be reported, not even that it is closed.
    try:
        sys.stderr.write(f"ddq: {one_line(text)}\n")
        sys.stderr.flush()
    except OSError:
        pass


def run(work: Coroutine[Any, Any, R]) -> R:
    """Runs a command's coroutine; an exception that a task group wraps comes out bare."""

    async def unwrapped() -> R:
        try:
            return await work
        except BaseExceptionGroup as group:
            first: BaseException = group
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
            raise first from None

    return asyncio.run(unwrapped())


def guarded(work: Coroutine[Any, Any, R]) -> R:
    """Runs a command's coroutine and turns what goes wrong into a line and an exit status."""
    try:
        return run(work)
    except DdqError as error:
        complain(str(error))
        raise typer.Exit(exit_code(error)) from None
    except CommandError as error:
        complain(str(error))
        raise typer.Exit(error.code) from None
    except BrokenPipeError:
        close_stdout()
        raise typer.Exit(ExitCode.BROKEN_PIPE) from None
    except KeyboardInterrupt:
        raise typer.Exit(ExitCode.INTERRUPTED) from None
    except OSError as error:
        flush_or_discard_stdout()
        complain(str(error))
        raise typer.Exit(ExitCode.FAILED) from None


def sure(question: str, *, yes: bool) -> None:
    """Returns if --yes was given or a person confirms it.

    Raises:
        CommandError: it was not confirmed.
    """
    if yes:
        return
    if not sys.stdin.isatty():
        raise CommandError(f"{question} Add --yes to confirm without a terminal.", ExitCode.USAGE)
    if not typer.confirm(question, err=True):
        raise CommandError("not confirmed; nothing was changed", ExitCode.FAILED)


def flush_or_discard_stdout() -> None:
    """Drop output that cannot be written, or Python would retry at its exit and use status 120."""
    try:
        sys.stdout.flush()
    except OSError:
        close_stdout()


def close_stdout() -> None:
    """Points stdout nowhere, else Python complains about the broken pipe when it exits."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, sys.stdout.fileno())
    os.close(devnull)
