"""Tells which files of a store's server other users of the host can read."""

from __future__ import annotations

import contextlib
import re
import shlex
import stat
from pathlib import Path

LOG_FOLDER = "appendonlydir"
_PASSWORD = re.compile(
    rb"""^[ \t]*(?:(?:requirepass|masterauth|primaryauth|tls-\S+-pass)[ \t]+(?!""|'')\S"""
    rb"|user[ \t].*[ \t\"'][>#]\S)",
    re.IGNORECASE | re.MULTILINE,
)


def is_shared(data: Path, dirname: str | None = None) -> bool:
    """Return whether a task file has a mode on which another user's backup job may rely.

    Args:
        dirname: the server's ``appenddirname``, if it is set.
    """
    return any(_mode(path) & (stat.S_IRGRP | stat.S_IROTH) for path in _task_files(data, dirname))


def exposes_tasks(data: Path, dirname: str | None = None) -> bool:
    """Return whether every user who reaches the data folder can read a task file."""
    return bool(_mode(data) & stat.S_IXOTH) and any(map(_is_public, _task_files(data, dirname)))


def exposes_password(path: Path) -> bool:
    """Return whether every user can read a password, or its hash, in a file of settings."""
    with contextlib.suppress(OSError):
        return _is_public(path) and path.is_file() and bool(_PASSWORD.search(path.read_bytes()))
    return False


def closing_advice(path: Path) -> str:
    """Return how to close a file or folder to other users."""
    return (
        f"run `chmod o= {shlex.quote(str(path))}`, once each user who needs it is its owner or in "
        "its group"
    )


def _task_files(data: Path, dirname: str | None) -> list[Path]:
    with contextlib.suppress(OSError):
        return [*(data / (dirname or LOG_FOLDER)).glob("*"), *data.glob("*.rdb")]
    return []


def _is_public(path: Path) -> bool:
    return bool(_mode(path) & stat.S_IROTH and _mode(path.parent) & stat.S_IXOTH)


def _mode(path: Path) -> int:
    # A log rewrite removes files at any time.
    with contextlib.suppress(OSError):
        return path.stat().st_mode
    return 0
