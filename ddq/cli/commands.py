"""The table of ddq's commands. Each is imported only when it is needed."""

from __future__ import annotations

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
        config_flag: the flag for the configuration file, if no decorator adds that flag.
    """

    target: str
    panel: str
    config_flag: str = ""


COMMANDS = {
    "dev": Entry("serve:dev", "Server"),
    "serve": Entry("serve:serve", "Server"),
    "node": Entry("node:node", "Server", "--ddq-config"),
    "scheduler": Entry("scheduler:scheduler", "Server"),
    "demo": Entry("demo:demo", "Server"),
    "enqueue": Entry("enqueue:enqueue", "Tasks", "--config"),
    "work": Entry("work.flags:work", "Tasks", "--config"),
    "cancel": Entry("tasks:cancel", "Tasks"),
    "reschedule": Entry("tasks:reschedule", "Tasks"),
    "get": Entry("tasks:get", "Tasks"),
    "list": Entry("tasks:list_tasks", "Tasks"),
    "console": Entry("console:console", "Operators"),
    "stats": Entry("stats:stats", "Operators"),
    "workers": Entry("workers:workers", "Operators"),
    "topics": Entry("topics:app", "Operators"),
    "dead": Entry("dead:app", "Operators"),
    "outbox": Entry("outbox:app", "Operators"),
    "token": Entry("token:app", "Operators"),
    "store": Entry("store:app", "Operators"),
    "terms": Entry("terms:app", "Operators"),
    "cold-start": Entry("cold_start:app", "Operators"),
    "config": Entry("config:app", "Operators"),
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


def _use_short_help(group: typer.Typer) -> None:
    for command in group.registered_commands:
        command.cls = HelpCommand
    for inner in group.registered_groups:
        inner.cls = HelpGroup
        assert inner.typer_instance is not None
        _use_short_help(inner.typer_instance)
