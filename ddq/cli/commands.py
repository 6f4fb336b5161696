"""The table of ddq's commands. Each is imported and built when it is first needed."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from pkgutil import resolve_name
from typing import Any, NamedTuple

import typer
import typer.main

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
_LOCK = threading.RLock()
"""A program may call ``main`` in several threads."""


class LazyTyper(typer.Typer):
    """A Typer that registers all of COMMANDS when its commands are first read or extended."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        del self.registered_commands, self.registered_groups
        self._loaded = typer.Typer(**options)
        self._pending = dict(COMMANDS)

    def __getattr__(self, name: str) -> Any:
        if name not in {"registered_commands", "registered_groups"}:
            raise AttributeError(name)
        self._load(COMMANDS)
        return getattr(self._loaded, name)

    def loaded_for(self, arguments: Sequence[str]) -> typer.Typer:
        """Return a Typer that has the command which the arguments name, or else all commands."""
        if arguments and arguments[0] in COMMANDS:
            self._load(arguments[:1])
        elif list(arguments) != ["--version"]:
            self._load(COMMANDS)
        self._loaded.info = self.info
        self._loaded.registered_callback = self.registered_callback
        return self._loaded

    def _load(self, names: Iterable[str]) -> None:
        with _LOCK:
            for name in names:
                if name in self._pending:
                    _register(self._loaded, name, self._pending[name])
                    del self._pending[name]


def get_command(app: typer.Typer) -> Any:
    """Return the parser of a Typer. Build it again only if the Typer's commands have changed."""
    with _LOCK:
        return _build(app, tuple(_registrations(app)))


@lru_cache(maxsize=1)
def _build(app: typer.Typer, _cache_key: tuple[object, ...]) -> Any:
    return typer.main.get_command(app)


def _register(app: typer.Typer, name: str, entry: Entry) -> None:
    target = resolve_name(f"ddq.cli.{entry.target}")
    if isinstance(target, typer.Typer):
        app.add_typer(target, name=name, rich_help_panel=entry.panel)
    else:
        function = configured(target, flag=entry.config_flag) if entry.config_flag else target
        app.command(name, rich_help_panel=entry.panel)(function)
    _use_short_help(app)
    # The help has the order of the table, whichever command ran first.
    for registered in (app.registered_commands, app.registered_groups):
        registered.sort(key=lambda each: list(COMMANDS).index(str(each.name)))


def _registrations(group: typer.Typer) -> Iterator[object]:
    """Yield the callbacks and commands of a group, including those that a program has added."""
    yield group.registered_callback
    yield from group.registered_commands
    for inner in group.registered_groups:
        assert inner.typer_instance is not None
        yield from _registrations(inner.typer_instance)


def _use_short_help(group: typer.Typer) -> None:
    for command in group.registered_commands:
        command.cls = HelpCommand
    for inner in group.registered_groups:
        inner.cls = HelpGroup
        assert inner.typer_instance is not None
        _use_short_help(inner.typer_instance)
