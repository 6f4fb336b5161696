"""Lets every flag take its value as people write it: ``~/queue``, ``10MB``, ``5s``, ``QUORUM``.

The kind of a value follows from its declaration, so a new flag needs nothing of its own.
"""

from __future__ import annotations

import copy
import functools
import inspect
import os
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin

import typer
from typer.models import ParameterInfo

from ddq.base.durations import parse_ms
from ddq.base.paths import data_folder, expand_path
from ddq.base.sizes import parse_size
from ddq.config import ENV_PREFIX, Kind, setting_specs


def with_spellings(parameter: inspect.Parameter) -> inspect.Parameter:
    """Return a parameter of a command that accepts a tilde, a unit or any letter case."""
    if get_origin(parameter.annotation) is not Annotated:
        return parameter
    hint, given = get_args(parameter.annotation)[:2]
    if not isinstance(given, ParameterInfo) or given.parser is not None:
        return parameter
    option = copy.copy(given)
    option.case_sensitive = False
    kind = _kind(option)
    if _mentions(hint, Path):
        option.parser = functools.partial(_parse_path, option=given, kind=kind)
        option.metavar = option.metavar or "PATH"
    elif kind in {Kind.PATH, Kind.DATA_FOLDER}:
        option.parser = functools.partial(_expand, kind=kind)
        option.metavar = option.metavar or "FILE"
    elif parameter.name.endswith("bytes") and _mentions(hint, int):
        option.parser = functools.partial(_parse_amount, parse=parse_size)
        option.metavar = "SIZE"
    elif parameter.name.endswith("_ms") and _mentions(hint, int):
        option.parser = functools.partial(_parse_amount, parse=parse_ms)
    return parameter.replace(annotation=Annotated[hint, option])


def _kind(option: ParameterInfo) -> Kind:
    """Return the kind of the setting that an option stands for."""
    name = str(option.envvar).removeprefix(ENV_PREFIX).lower()
    spec = setting_specs().get(name)
    return Kind.PLAIN if spec is None else Kind(spec.metadata["kind"])


def _mentions(hint: Any, wanted: type) -> bool:
    return hint is wanted or any(_mentions(each, wanted) for each in get_args(hint))


def _expand(value: str | Path, kind: Kind) -> str:
    try:
        return data_folder(str(value)) if kind is Kind.DATA_FOLDER else expand_path(str(value))
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def _parse_path(value: str | Path, option: ParameterInfo, kind: Kind) -> Path:
    """Expand a path, and make the checks that Typer skips for an option with a parser."""
    path = Path(_expand(value, kind))
    problem = ""
    if not os.path.exists(path):  # noqa: PTH110 - Path.exists raises without permission
        problem = "does not exist" if option.exists else ""
    elif path.is_dir() and not option.dir_okay:
        problem = "is a directory"
    elif path.is_file() and not option.file_okay:
        problem = "is a file"
    elif option.readable and not os.access(path, os.R_OK):
        problem = "is not readable"
    if problem:
        raise typer.BadParameter(f"{str(path)!r} {problem}")
    return path


def _parse_amount(value: str | int, parse: Callable[[str], int]) -> int:
    try:
        return parse(str(value))
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
