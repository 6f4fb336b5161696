"""Compiled twins of the functions that run for each task of a batch.

A function that ``compiled`` decorates is written twice: in Python, where it is described, and under
the same name in a module of this folder, in Cython, on the bytes of the messages. The second one
runs where it was built: when ddq is installed, a C compiler and the headers of Python are there.
Everything works without the compiled modules. The Python functions are several times slower, but
they are a small part of a task's cost: an App uses about 10% more CPU to enqueue a task, and about
20% more to run an empty task.

DDQ_NATIVE=0 in the environment leaves the compiled functions out. tests/unit/test_native.py holds
both to the same results.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

SWITCH = "DDQ_NATIVE"
"""The name of the environment variable; 0: use the Python functions."""

TWINS: dict[str, tuple[Callable[..., Any], Callable[..., Any]]] = {}
"""The Python function and its compiled twin, by their name."""

_BUILT = any(Path(__file__).parent.glob(f"_*{EXTENSION_SUFFIXES[0]}"))


def describe() -> str:
    """Return which implementation is in use, for the log at start."""
    if os.environ.get(SWITCH) == "0":
        return f"pure Python ({SWITCH}=0)"
    return "compiled modules" if _BUILT else "pure Python (installed without the compiled modules)"


def compiled(module: str) -> Callable[[F], F]:
    """Replaces a function by its compiled twin, if that was built.

    Args:
        module: of this folder, without the underscore that its name begins with.

    Raises:
        ImportError: the modules were built, but this one is missing, damaged or out of date.
    """

    def choose(function: F) -> F:
        if os.environ.get(SWITCH) == "0" or not _BUILT:
            return function
        name = f"ddq.native._{module}"
        try:
            twin: F = getattr(importlib.import_module(name), function.__name__)
        except (ImportError, AttributeError) as error:
            raise ImportError(
                f"the compiled module {name} is broken ({error}); reinstall ddq, or set "
                f"{SWITCH}=0 to run without compiled modules",
                name=name,
            ) from error
        TWINS[function.__name__] = function, twin
        return twin

    return choose
