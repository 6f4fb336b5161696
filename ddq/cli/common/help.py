"""The help of a command: its common options for --help, and every option for --help-all.

An option that has a ``rich_help_panel`` appears only in --help-all, unless COMMON names it.
docs/reference/cli.md is generated from the same descriptions.
"""

from __future__ import annotations

__lazy_modules__ = ["ddq.config", "rich.console", "rich.padding", "rich.text"]

import copy
import inspect
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Annotated, Any, get_args, get_origin

from rich.console import Console
from rich.padding import Padding
from rich.text import Text
from typer.core import TyperCommand, TyperGroup
from typer.models import OptionInfo

from ddq.cli.common.repeats import check_repeats
from ddq.config import MIB

HELP_ALL = "--help-all"
_ACCESS = ("tls_server_cert", "tls_server_key", "access_file", "insecure")
COMMON = {
    "dev": ("fsync", "auto_create_topics", *_ACCESS),
    "serve": ("durability", "data_nodes", *_ACCESS),
    "scheduler": ("data_nodes", "leader_lease_ms"),
    "store check": ("durability", "fsync", "data_nodes"),
    "store restore": ("data_nodes",),
    "store reset-clock": ("max_clock_skew_ms",),
}
"""Command -> the settings that its short help shows."""
_NAME_MAX_CHARS = 31
type _Row = tuple[str, Text]


class HelpCommand(TyperCommand):
    """A command with --help and --help-all, which checks flags that are given twice."""

    def get_help_option_names(self, ctx: Any) -> list[str]:
        """Make --help-all another name of the help option."""
        return [*super().get_help_option_names(ctx), HELP_ALL]

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Note which help was requested, which the parser does not pass on."""
        ctx.meta[HELP_ALL] = HELP_ALL in args
        rest = super().parse_args(ctx, list(args))
        if not ctx.resilient_parsing:
            check_repeats(self, ctx, args)
        return rest

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Print the usage, the description and the options."""
        del formatter
        visible: list[Any] = [each for each in self.params if not getattr(each, "hidden", False)]
        common = COMMON.get(ctx.command_path.partition(" ")[2], ())
        panels: dict[str, list[Any]] = {"Arguments": [], "Options": []}
        for each in visible:
            if _is_argument(each):
                panels["Arguments"].append(each)
            elif not each.rich_help_panel or each.name in common:
                panels["Options"].append(each)
            elif ctx.meta.get(HELP_ALL):
                panels.setdefault(each.rich_help_panel, []).append(each)
        omitted = len(visible) - sum(map(len, panels.values()))
        _print_page(
            [ctx.command_path, "[OPTIONS]", *map(synopsis, panels["Arguments"])],
            self.help or "",
            {title: [*map(_row, parameters)] for title, parameters in panels.items()},
            f"Run `{ctx.command_path} {HELP_ALL}` for {omitted} more options." if omitted else "",
        )


class HelpGroup(TyperGroup):
    """A group of commands, whose help looks like that of HelpCommand."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Print the usage, the description, the commands and the options."""
        del formatter
        panels: dict[str, list[_Row]] = {}
        for name, command in self.commands.items():
            summary = (command.help or "").partition("\n")[0]
            title = getattr(command, "rich_help_panel", None) or "Commands"
            panels.setdefault(title, []).append((name, Text(summary)))
        panels["Options"] = [*map(_row, self.get_params(ctx))]
        usage = [ctx.command_path, "[OPTIONS]", "COMMAND"]
        _print_page(usage, self.help or "", panels, self.epilog or "")


def _row(parameter: Any) -> _Row:
    text = Text((parameter.help or "").replace("`", ""))
    if remarks := notes(parameter):
        text.append(f" [{'; '.join(remarks)}]", style="dim")
    return synopsis(parameter), text


def _print_page(
    usage: Iterable[str], description: str, panels: Mapping[str, Sequence[_Row]], epilog: str
) -> None:
    # Late: a command that shows no help need not load these.
    from rich.markdown import Markdown  # noqa: PLC0415
    from rich.panel import Panel  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    console = Console(highlight=False)
    console.print(Padding(Text(f"Usage: {' '.join(usage)}", style="bold"), 1))
    console.print(Padding(Markdown(inspect.cleandoc(description)), (0, 1, 1, 1)))
    for title, rows in panels.items():
        table = Table.grid(padding=(0, 2), expand=True)
        table.add_column(style="bold cyan", max_width=_NAME_MAX_CHARS, overflow="fold")
        table.add_column(overflow="fold", ratio=1)
        for name, text in rows:
            table.add_row(Text(name), text)
        if rows:
            console.print(Panel(table, title=title, title_align="left", border_style="dim"))
    if epilog:
        console.print(Padding(Markdown(epilog), (0, 1)))


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def synopsis(parameter: Any) -> str:
    """Return a parameter as it is typed: ``-a, --address HOST:PORT`` or ``[PAYLOAD]``."""
    if _is_argument(parameter):
        name = str(parameter.metavar or parameter.name.upper())
        return name if parameter.required or name.startswith("[") else f"[{name}]"
    names = ", ".join([*sorted(parameter.opts, key=len), *parameter.secondary_opts])
    return f"{names} {parameter.metavar}" if parameter.metavar else names


def notes(parameter: Any) -> list[str]:
    """Return whether an option is required, its default and its environment variable."""
    if _is_argument(parameter):
        return []
    found = ["required"] if parameter.required else []
    if default := _default(parameter):
        found.append(f"default: {default}")
    if parameter.envvar:
        found.append(f"env: {parameter.envvar}")
    return found


def _default(option: Any) -> str:
    value = option.default
    if isinstance(option.show_default, str):
        return option.show_default
    if value is None or option.required or not option.show_default:
        return ""
    if isinstance(value, bool):
        return ("on" if value else "off") if option.secondary_opts else ""
    if option.metavar == "SIZE" and value % MIB == 0:
        return f"{value // MIB}MiB"
    return str(value.value if isinstance(value, Enum) else value)


def with_metavar(parameter: inspect.Parameter) -> inspect.Parameter:
    """Return an option whose value has a name, such as N or LEVEL, and whose choices are listed."""
    if get_origin(parameter.annotation) is not Annotated:
        return parameter
    hint, given = get_args(parameter.annotation)[:2]
    kinds = (hint, *get_args(hint))
    if not isinstance(given, OptionInfo) or given.metavar or bool in kinds:
        return parameter
    option = copy.copy(given)
    option.metavar = parameter.name.rpartition("_")[2].upper()
    if int in kinds and option.metavar != "MS":
        option.metavar = "N"
    elif float in kinds:
        option.metavar = "NUMBER"
    for kind in kinds:
        if isinstance(kind, type) and issubclass(kind, Enum):
            option.help = f"{option.help} One of: {', '.join(each.value for each in kind)}."
    return parameter.replace(annotation=Annotated[hint, option])
