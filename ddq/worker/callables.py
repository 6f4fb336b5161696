"""Inspect the callables of an application."""

import inspect
import sys
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., object], **options: Any) -> inspect.Signature:
    """Call ``inspect.signature``, and accept annotations that exist only for type checkers."""
    if sys.version_info >= (3, 14):
        import annotationlib  # noqa: PLC0415 - new in 3.14

        options["annotation_format"] = annotationlib.Format.FORWARDREF
    return inspect.signature(function, **options)
