"""Names the values of options in --help as ``ddq`` does; the harness may not import ddq.cli."""

from __future__ import annotations

from typing import Any

import typer


def name_values(group: Any) -> Any:
    """Name each option's value, such as N or MS, and hide Python types; return the group."""
    for command in group.commands.values():
        for parameter in command.get_params(typer.Context(command)):
            if parameter.param_type_name == "option" and parameter.metavar is None:
                parameter.metavar = _value_name(parameter)
            elif parameter.param_type_name == "argument":
                # Typer prints an argument's Python type beside its name, even with a metavar.
                parameter.display_type_rich = lambda **_: None
    return group


def _value_name(option: Any) -> str:
    if option.is_flag:
        return ""
    last_word: str = option.opts[0].rpartition("-")[2].upper()
    kind = option.display_type(None).strip("<>")
    if "|" in kind:
        return str(kind)
    if last_word == "MS":
        return last_word
    return {"int": "N", "float": "NUMBER", "path": "PATH"}.get(kind.split()[0], last_word)
