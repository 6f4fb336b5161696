"""Signatures of wrapped commands, from which Typer makes their flags."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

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


def with_parameters(wrapper: F, parameters: Iterable[inspect.Parameter]) -> F:
    """Declare the parameters that Typer passes to ``wrapper``, and return it.

    All become keyword-only, so one without a default may follow one that has a default.
    """
    declared = [
        with_metavar(with_spellings(each)).replace(kind=inspect.Parameter.KEYWORD_ONLY)
        for each in parameters
    ]
    wrapper.__signature__ = inspect.Signature(declared, return_annotation=None)  # type: ignore[attr-defined]
    # Newer versions of Typer prefer these to the signature.
    wrapper.__annotations__ = {each.name: each.annotation for each in declared}
    return wrapper
