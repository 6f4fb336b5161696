"""The command line: ``ddq``."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from ddq.base.first_process import exit_on_sigterm
from ddq.cli.command_line import CommandLine, is_ddq_program

# Before the slow imports, and only for the command: an application's signals are its own.
if is_ddq_program():
    exit_on_sigterm()
# Before gRPC is loaded. Its log lines do not describe errors of ddq.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
# gRPC's fork handlers can crash the children that ddq starts, which never use their parent's
# channels. `ddq work` runs the application's code, which may need those handlers.
if sys.argv[1:2] != ["work"]:
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.app import parser
from ddq.cli.common.exits import CommandError, close_stdout, complain, flush_or_discard_stdout

if TYPE_CHECKING:
    from ddq.processes.work.child import ParentLink

    _ParserError = typer.TyperException
else:
    # The base of the parser's errors has no public name before Typer 0.28.
    _ParserError = next(each for each in typer.BadParameter.__mro__ if Exception in each.__bases__)


def main(arguments: Sequence[str] | None = None, *, parent: ParentLink | None = None) -> int:
    """Runs ``ddq`` and returns its exit status; see ``ddq --help`` for what that means.

    Args:
        parent: given in a child of ``ddq work``.
    """
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            # It was started with a closed one: what it does is to be done all the same.
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115, PTH123 - until it ends
    # A payload or an id that the locale cannot show is escaped. To fail would be to fail the task.
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")
    given = list(sys.argv[1:] if arguments is None else arguments)
    behind_dashes: list[str] | None = None
    # `ddq work TOPIC -- COMMAND`: the parser would take the command for more topics.
    if given[:1] == ["work"] and "--" in given:
        at = given.index("--")
        given, behind_dashes = given[:at], given[at + 1 :]
    try:
        status = parser(given).main(
            given,
            prog_name="ddq",
            standalone_mode=False,
            obj=CommandLine(given, behind_dashes, parent),
        )
        sys.stdout.flush()
    except _ParserError as error:
        complain(f"{error.format_message()} (try {_help_of(error)})")
        return ExitCode.USAGE
    except CommandError as error:
        complain(str(error))
        return error.code
    except typer.Abort:
        return ExitCode.INTERRUPTED
    except (BrokenPipeError, SystemExit):
        # The parser turns the first into the second, where it prints the help itself.
        close_stdout()
        return ExitCode.BROKEN_PIPE
    except OSError as error:
        flush_or_discard_stdout()
        complain(str(error))
        return ExitCode.FAILED
    except Exception as error:
        # The last resort: a bug, and that in one line too.
        if os.environ.get("DDQ_TRACEBACK"):
            raise
        complain(
            f"internal error: {type(error).__name__}: {error} (set DDQ_TRACEBACK=1 for a "
            "traceback, and please report it)"
        )
        return ExitCode.FAILED
    return int(status or 0)


def _help_of(error: _ParserError) -> str:
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "ddq"
    return f"{path} --help"


__all__ = ["main"]
