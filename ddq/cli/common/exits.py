"""How an error becomes one line and an exit status."""

from __future__ import annotations

__lazy_modules__ = ["asyncio", "ddq", "ddq.errors"]

import asyncio
import os
import re
import sys
from collections.abc import Coroutine
from typing import Any, TypeVar

import typer

from ddq import errors
from ddq.base.exit_codes import ExitCode
from ddq.base.visible import replace_hidden
from ddq.errors import DdqError

R = TypeVar("R")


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
