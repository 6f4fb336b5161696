"""The root of the command line; commands.py lists its commands."""

from __future__ import annotations

import functools
import gc
from collections.abc import Sequence
from typing import Annotated, Any

import typer
from typer.main import get_command

from ddq import __version__
from ddq.cli.command_line import is_ddq_program
from ddq.cli.commands import COMMANDS, register
from ddq.cli.common.exits import MEANINGS
from ddq.cli.common.help import HelpGroup

_EXITS = "Exit status:\n\n" + "\n".join(f"- {code.value} {text}" for code, text in MEANINGS.items())


def parser(arguments: Sequence[str] = ()) -> Any:
    """Return a parser that has the command which the arguments name, or else all commands."""
    if arguments and arguments[0] in COMMANDS:
        return _parser_of(arguments[0])
    return _parser_of() if list(arguments) == ["--version"] else _parser_of(*COMMANDS)


@functools.cache
def _parser_of(*names: str) -> Any:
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
        register(app, name)
    return get_command(app)


def root(
    ctx: typer.Context,
    version: Annotated[bool, typer.Option("--version", help="Print the version.")] = False,
) -> None:
    """A distributed delay queue: enqueue a task now, and a worker receives it when it is due.

    Run `ddq dev` for a local server, or `ddq demo` for a demonstration.
    """
    if is_ddq_program():
        # The chosen command is loaded by now, and no application is. Collecting ddq's own modules
        # at the exit would take over a tenth of a short command's time.
        gc.freeze()
    if version:
        typer.echo(f"ddq {__version__}")
        raise typer.Exit
    if ctx.invoked_subcommand is None:
        typer.echo(ctx.get_help())
        raise typer.Exit
