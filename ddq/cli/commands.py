"""The table of ddq's commands. Each is imported and built when it is first needed."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterator, Mapping
from functools import cache
from pkgutil import resolve_name
from typing import Any, NamedTuple

import typer
from typer.main import get_group

from ddq.cli.help import HelpCommand, HelpGroup
from ddq.cli.settings_flags import configured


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
    "cold-start": Entry("cold_start:app", "Operators"),
    "config": Entry("config:app", "Operators"),
}


class RootGroup(HelpGroup):
    """A group that has all of COMMANDS, beside any commands that are registered with its Typer."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.commands = ChainMap(self.commands, _LazyCommands())  # type: ignore[arg-type]  # writes go to the first map


class _LazyCommands(Mapping[str, Any]):
    def __getitem__(self, name: str) -> Any:
        return _build(name)

    def __contains__(self, name: object) -> bool:
        return name in COMMANDS

    def __iter__(self) -> Iterator[str]:
        return iter(COMMANDS)

    def __len__(self) -> int:
        return len(COMMANDS)


@cache
def _build(name: str) -> Any:
    entry = COMMANDS[name]
    target = resolve_name(f"ddq.cli.{entry.target}")
    parent = typer.Typer(rich_markup_mode="markdown")
    if isinstance(target, typer.Typer):
        parent.add_typer(target, name=name, rich_help_panel=entry.panel)
    else:
        function = configured(target, flag=entry.config_flag) if entry.config_flag else target
        parent.command(name, rich_help_panel=entry.panel)(function)
    _use_short_help(parent)
    return get_group(parent).commands[name]


def _use_short_help(group: typer.Typer) -> None:
    for command in group.registered_commands:
        command.cls = HelpCommand
    for inner in group.registered_groups:
        inner.cls = HelpGroup
        assert inner.typer_instance is not None
        _use_short_help(inner.typer_instance)
