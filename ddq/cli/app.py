"""The commands of ddq, put together."""

from __future__ import annotations

from typing import Annotated

import typer

from ddq import __version__
from ddq.cli import (
    cold_start,
    config,
    console,
    dead,
    demo,
    enqueue,
    node,
    outbox,
    scheduler,
    serve,
    stats,
    store,
    tasks,
    token,
    topics,
    workers,
)
from ddq.cli.exits import MEANINGS
from ddq.cli.help import HelpCommand, HelpGroup
from ddq.cli.settings_flags import configured
from ddq.cli.work.flags import work

_EXITS = "Exit status:\n\n" + "\n".join(f"- {code.value} {text}" for code, text in MEANINGS.items())

app = typer.Typer(
    cls=HelpGroup,
    add_completion=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="markdown",
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=_EXITS,
)


@app.callback(invoke_without_command=True)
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


_SERVER, _TASKS, _OPERATORS = "Server", "Tasks", "Operators"

app.command("dev", rich_help_panel=_SERVER)(serve.dev)
app.command("serve", rich_help_panel=_SERVER)(serve.serve)
app.command("node", rich_help_panel=_SERVER)(configured(node.node, flag="--ddq-config"))
app.command("scheduler", rich_help_panel=_SERVER)(scheduler.scheduler)
app.command("demo", rich_help_panel=_SERVER)(demo.demo)
app.command("enqueue", rich_help_panel=_TASKS)(configured(enqueue.enqueue))
app.command("work", rich_help_panel=_TASKS)(configured(work))
app.command("cancel", rich_help_panel=_TASKS)(tasks.cancel)
app.command("reschedule", rich_help_panel=_TASKS)(tasks.reschedule)
app.command("get", rich_help_panel=_TASKS)(tasks.get)
app.command("list", rich_help_panel=_TASKS)(tasks.list_tasks)
app.command("console", rich_help_panel=_OPERATORS)(console.console)
app.add_typer(topics.app, name="topics", rich_help_panel=_OPERATORS)
app.add_typer(dead.app, name="dead", rich_help_panel=_OPERATORS)
app.add_typer(outbox.app, name="outbox", rich_help_panel=_OPERATORS)
app.add_typer(token.app, name="token", rich_help_panel=_OPERATORS)
app.add_typer(store.app, name="store", rich_help_panel=_OPERATORS)
app.add_typer(cold_start.app, name="cold-start", rich_help_panel=_OPERATORS)
app.add_typer(config.app, name="config", rich_help_panel=_OPERATORS)
app.command("stats", rich_help_panel=_OPERATORS)(stats.stats)
app.command("workers", rich_help_panel=_OPERATORS)(workers.workers)


def _use_short_help(group: typer.Typer) -> None:
    for command in group.registered_commands:
        command.cls = HelpCommand
    for inner in group.registered_groups:
        inner.cls = HelpGroup
        assert inner.typer_instance is not None
        _use_short_help(inner.typer_instance)


_use_short_help(app)
