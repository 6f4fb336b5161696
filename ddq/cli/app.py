"""The root of the command line; commands.py lists its commands."""

from __future__ import annotations

import contextlib
import functools
import gc
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Any

import typer
from typer.main import get_command

from ddq import __version__
from ddq.base.exit_codes import MEANINGS
from ddq.cli.command_line import is_ddq_program
from ddq.cli.commands import COMMANDS, register, register_summary
from ddq.cli.common.help import HelpGroup

_EXITS = "Exit status:\n\n" + "\n".join(f"- {code.value} {text}" for code, text in MEANINGS.items())


def parser(arguments: Sequence[str] = ()) -> Any:
    """Return a parser that has the command which the arguments name, or else all commands."""
    if arguments and arguments[0] in COMMANDS:
        return _parser_of(register, arguments[0])
    runs_no_command = list(arguments) in (["--version"], ["--help"], ["-h"])
    return _parser_of(register_summary if runs_no_command else register, *COMMANDS)


@contextlib.contextmanager
def _loading() -> Iterator[None]:
    """Keep the garbage collector away from ddq's own modules, which live until the exit.

    Scanning them would take a fifth of a short command's time. No application is loaded yet.
    """
    if not is_ddq_program():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@functools.cache
@_loading()
def _parser_of(add: Callable[[typer.Typer, str], None], *names: str) -> Any:
    app = typer.Typer(
        cls=HelpGroup,
        add_completion=True,
        pretty_exceptions_enable=False,
        rich_markup_mode="markdown",
        context_settings={"help_option_names": ["-h", "--help"]},
        epilog=_EXITS,
    )
    app.callback(invoke_without_command=True)(root)
    for name in names:
        add(app, name)
    return get_command(app)


def root(
    ctx: typer.Context,
    version: Annotated[bool, typer.Option("--version", help="Print the version.")] = False,
) -> None:
    """A distributed delay queue: enqueue a task now, and a worker receives it when it is due.

    Run `ddq dev` for a local server, or `ddq demo` for a demonstration.
    """
    if version:
        typer.echo(f"ddq {__version__}")
        raise typer.Exit
    if ctx.invoked_subcommand is None:
        typer.echo(ctx.get_help())
        raise typer.Exit
