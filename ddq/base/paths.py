"""Paths that begin with ``~``.

A shell does not expand the tilde in ``--data=~/queue``, in a URL, in quotes or in a file.
"""

from __future__ import annotations

import functools
import logging
import os
import shlex
from pathlib import Path

log = logging.getLogger(__name__)

_STORE_FILES = ("appendonlydir", "appendonly.aof", "dump.rdb", "node.conf")


def expand_path(text: str) -> str:
    """Return a path with its leading ``~`` or ``~USER`` replaced by the home folder.

    A file that exists only under its literal name keeps that name.
    """
    expanded = os.path.expanduser(text)  # noqa: PTH111 - Path would turn ./~ into ~
    if os.path.lexists(text) and not os.path.lexists(expanded):
        return _unambiguous(text)
    return _unambiguous(expanded)


def data_folder(text: str) -> str:
    """Return the folder of a store, with its leading ``~`` expanded.

    An existing store in a folder that is named ``~`` stays in use, with a warning, because the home
    folder would show an empty queue.

    Raises:
        ValueError: the path names the home folder of an unknown user.
    """
    if not text.startswith("~"):
        return _unambiguous(text)
    literal, expanded = _unambiguous(text), os.path.expanduser(text)  # noqa: PTH111
    if any(os.path.lexists(Path(literal, name)) for name in _STORE_FILES):
        if expanded != text:
            _warn_once(literal, expanded)
        return literal
    if expanded == text:
        raise ValueError(
            f"{text!r} is in the home folder of an unknown user; give an absolute path, or "
            f"./{text} for a folder of that name"
        )
    return expanded


def _unambiguous(text: str) -> str:
    """Make a path absolute if its first name begins with a tilde, so that no one expands it."""
    path = Path(text)
    return str(path.absolute()) if str(path).startswith("~") else text


@functools.cache
def _warn_once(literal: str, expanded: str) -> None:
    source, target = shlex.quote(literal), shlex.quote(expanded)
    if os.path.lexists(expanded):
        advice = f"{expanded} exists too, so give the absolute path of the folder that you mean"
    else:
        parent = shlex.quote(str(Path(expanded).parent))
        advice = f"to move it, stop ddq and run: mkdir -p {parent} && mv {source} {target}"
    log.warning(
        "using the existing store in %(folder)s, whose ~ is a literal folder name and not the home "
        "folder, so that store is found only from this working directory; %(advice)s",
        {"folder": literal, "advice": advice},
    )
