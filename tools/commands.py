"""docs/reference/cli.md: the commands of `ddq`, from the program itself."""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

from ddq.base.exit_codes import MEANINGS
from ddq.cli.app import parser
from ddq.cli.common.help import notes, synopsis
from ddq.config import Settings, setting_names
from tools.markdown import code, sentence, table

_SHARED_BY = 10
"""An option that so many commands have is described once."""


def _leaves(command: Any, path: str) -> Iterator[tuple[str, Any]]:
    """The commands that do something, by their whole names."""
    if not hasattr(command, "commands"):
        yield path, command
        return
    for name, inner in command.commands.items():
        yield from _leaves(inner, f"{path} {name}")


def _is_setting(option: Any) -> bool:
    # By panel: `ddq token` has an --access-file of its own, and none of the other settings.
    return option.rich_help_panel == "Settings" and option.name in setting_names(Settings)


def _table(options: Iterable[Any]) -> str:
    """Return a table of flags and arguments, as the program describes them."""

    def row(option: Any) -> tuple[str, str]:
        remarks = f" ({'; '.join(notes(option))})" if notes(option) else ""
        return code(synopsis(option)), f"{option.help}{remarks}".replace("*", "\\*")

    return table(("option", ""), map(row, options))


def _described(help_text: str) -> str:
    """A docstring as Markdown: what is indented is an example."""
    text = inspect.cleandoc(help_text).replace("\b\n", "")

    def example(found: re.Match[str]) -> str:
        lines = [line.strip() for line in found[0].splitlines() if line.strip()]
        return "\n".join(["```sh", *lines, "```"])

    return re.sub(r"^ {4}.*(?:\n+ {4}.*)*", example, text, flags=re.MULTILINE).strip()


def commands() -> str:
    """Every command with its own options; those of most commands, and settings, are said once."""
    leaves = list(_leaves(parser(), "ddq"))
    # The same name may mean another thing, as --config does for `ddq node`.
    counted = Counter((each.opts[0], each.help) for _, leaf in leaves for each in leaf.params)
    options = {(each.opts[0], each.help): each for _, leaf in leaves for each in leaf.params}
    shared = {
        key: options[key]
        for key, count in counted.items()
        if count >= _SHARED_BY and key[0].startswith("--") and not _is_setting(options[key])
    }

    exits = ((str(each.value), sentence(said)) for each, said in MEANINGS.items())
    parts = [
        "# Commands\n",
        "`ddq COMMAND --help` shows the common options, and `--help-all` shows all of them.\n",
        "## Shared options\n",
        _table(shared.values()),
        "## Exit status\n",
        table(("status", ""), exits),
    ]
    for path, command in leaves:
        parts.append(f"## {path}\n\n{_described(command.help or '')}\n")
        visible = [each for each in command.params if not each.hidden]
        listed = [each for each in visible if not _is_setting(each)]
        common = [each for each in listed if (each.opts[0], each.help) in shared]
        if own := [each for each in listed if each not in common]:
            parts.append(_table(own))
        if common:
            names = ", ".join(code(each.opts[0]) for each in common)
            parts.append(f"[Shared options](#shared-options): {names}.\n")
        if len(listed) < len(visible):
            parts.append(
                "It also takes all [server settings](settings.md#servers-and-schedulers).\n"
            )
    return "\n".join(parts)
