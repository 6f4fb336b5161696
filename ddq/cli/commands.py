"""The table of ddq's commands. Each is imported only when it is needed."""

from __future__ import annotations

__lazy_modules__ = ["ddq.cli.common.settings_flags"]

from pkgutil import resolve_name
from typing import NamedTuple

import typer

from ddq.cli.common.help import HelpCommand, HelpGroup
from ddq.cli.common.settings_flags import configured


class Entry(NamedTuple):
    """A command or a group of commands.

    Attributes:
        target: its function or its Typer, as MODULE:NAME below ``ddq.cli``.
        panel: its panel in ``ddq --help``.
        summary: the first line of its help, repeated so that ``ddq --help`` imports no command.
        config_flag: the flag for the configuration file, if no decorator adds that flag.
    """

    target: str
    panel: str
    summary: str
    config_flag: str = ""


COMMANDS = {
    "dev": Entry(
        "serve:dev",
        "Server",
        "Run a server, a scheduler and an embedded store for local development.",
    ),
    "serve": Entry("serve:serve", "Server", "Run a server on your Valkey or Redis store."),
    "node": Entry(
        "node:node",
        "Server",
        "Start a Valkey or Redis data node under Sentinel, without risking stale data.",
        "--ddq-config",
    ),
    "scheduler": Entry(
        "scheduler:scheduler",
        "Server",
        "Run a scheduler, which makes due tasks ready and reclaims expired leases.",
    ),
    "demo": Entry(
        "demo:demo",
        "Server",
        "Run a short live demo of delays, retries, cancels and a killed worker.",
    ),
    "enqueue": Entry(
        "enqueue:enqueue",
        "Tasks",
        "Enqueue one task, or many tasks from files or stdin.",
        "--config",
    ),
    "work": Entry(
        "work.flags:work",
        "Tasks",
        "Run a worker that runs a command or Python function for each due task, or prints it.",
        "--config",
    ),
    "cancel": Entry(
        "tasks:cancel", "Tasks", "Cancel tasks, so that they are never delivered again."
    ),
    "reschedule": Entry(
        "tasks:reschedule", "Tasks", "Change the due time of a scheduled or ready task."
    ),
    "get": Entry(
        "tasks:get", "Tasks", "Show a task's state, attempts, times, and payload or result."
    ),
    "list": Entry(
        "tasks:list_tasks",
        "Tasks",
        "List a topic's tasks by state or by key. Scheduled tasks come soonest first.",
    ),
    "console": Entry(
        "console:console",
        "Operators",
        "Serve a web console to inspect topics and to cancel, reschedule or redrive tasks.",
    ),
    "stats": Entry(
        "stats:stats", "Operators", "Show the number of tasks in each state, per topic."
    ),
    "workers": Entry(
        "workers:workers",
        "Operators",
        "List the workers of each topic, and the tasks that they have held longest.",
    ),
    "topics": Entry(
        "topics:app", "Operators", "Create, show, update, pause, purge and delete topics."
    ),
    "dead": Entry(
        "dead:app",
        "Operators",
        "List, count, redrive (retry) and delete dead tasks, which failed for good or expired.",
    ),
    "outbox": Entry(
        "outbox:app",
        "Operators",
        "Show, retry and delete the rows of an App's outbox. Needs the database, but no server.",
    ),
    "token": Entry("token:app", "Operators", "Create, list and revoke access tokens."),
    "store": Entry(
        "store:app", "Operators", "Check, back up, restore and repair the Valkey or Redis store."
    ),
    "terms": Entry(
        "terms:app", "Operators", "Manage the terms that make every Sentinel failover safe."
    ),
    "cold-start": Entry(
        "cold_start:app", "Operators", "Inspect and restart a store whose data nodes were all down."
    ),
    "config": Entry(
        "config:app", "Operators", "Validate the configuration, or show each value and its source."
    ),
}


def register(app: typer.Typer, name: str) -> None:
    """Import a command, and add it to ``app``."""
    entry = COMMANDS[name]
    target = resolve_name(f"ddq.cli.{entry.target}")
    if isinstance(target, typer.Typer):
        app.add_typer(target, name=name, rich_help_panel=entry.panel)
    else:
        function = configured(target, flag=entry.config_flag) if entry.config_flag else target
        app.command(name, rich_help_panel=entry.panel)(function)
    _use_short_help(app)


def register_summary(app: typer.Typer, name: str) -> None:
    """Add only a command's line in the help to ``app``. Such an ``app`` cannot run the command."""
    entry = COMMANDS[name]
    app.command(name, help=entry.summary, rich_help_panel=entry.panel)(lambda: None)


def _use_short_help(group: typer.Typer) -> None:
    for command in group.registered_commands:
        command.cls = HelpCommand
    for inner in group.registered_groups:
        inner.cls = HelpGroup
        assert inner.typer_instance is not None
        _use_short_help(inner.typer_instance)
