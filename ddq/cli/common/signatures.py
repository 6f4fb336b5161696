"""Signatures of wrapped commands, from which Typer makes their flags."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterable
from typing import Annotated, Any, TypeVar, get_args, get_origin

from typer.models import OptionInfo

from ddq.cli.common.help import with_metavar
from ddq.cli.common.spellings import with_spellings

F = TypeVar("F", bound=Callable[..., Any])


def parameters_of(command: Callable[..., Any]) -> dict[str, inspect.Parameter]:
    """Return the parameters of a command by name, with their annotations evaluated."""
    return dict(inspect.signature(command, eval_str=True).parameters)


def keyword(
    name: str, annotation: Any, default: Any = inspect.Parameter.empty
) -> inspect.Parameter:
    """Return a new keyword-only parameter."""
    return inspect.Parameter(
        name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation
    )


def _named(parameter: inspect.Parameter) -> inspect.Parameter:
    """Spell out a flag that Typer before 0.28 would name after its metavar, such as --PASSWORD."""
    if get_origin(parameter.annotation) is not Annotated:
        return parameter
    hint, given = get_args(parameter.annotation)[:2]
    # Within Annotated, the first name of an option takes the place of its default.
    if not isinstance(given, OptionInfo) or given.param_decls or isinstance(given.default, str):
        return parameter
    flag = parameter.name.replace("_", "-")
    if (given.metavar or "").lower().replace("_", "-") != flag:
        return parameter
    option = copy.copy(given)
    option.param_decls = (f"--{flag}",)
    return parameter.replace(annotation=Annotated[hint, option])


def with_parameters(wrapper: F, parameters: Iterable[inspect.Parameter]) -> F:
    """Declare the parameters that Typer passes to ``wrapper``, and return it.

    All become keyword-only, so one without a default may follow one that has a default.
    """
    declared = [
        _named(with_metavar(with_spellings(each))).replace(kind=inspect.Parameter.KEYWORD_ONLY)
        for each in parameters
    ]
    wrapper.__signature__ = inspect.Signature(declared, return_annotation=None)  # type: ignore[attr-defined]
    # Newer versions of Typer prefer these to the signature.
    wrapper.__annotations__ = {each.name: each.annotation for each in declared}
    return wrapper
