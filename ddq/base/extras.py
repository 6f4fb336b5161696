"""How to install ddq's optional dependencies."""

from __future__ import annotations

import re


def install_command(extra: str) -> str:
    """Return a command that installs the packages of an extra.

    It names them directly: ddq is not on PyPI, so its name could fetch somebody else's package.
    """
    # Late: every client imports this module, and only an error needs the metadata.
    from importlib import metadata  # noqa: PLC0415

    try:
        requirements = metadata.requires("ddq") or []
    except metadata.PackageNotFoundError:
        return f'pip install ".[{extra}]" (in a clone of ddq)'
    wanted = [each for each in requirements if re.search(f"extra == .{extra}.$", each)]
    return "pip install " + " ".join(f'"{each.partition(";")[0].strip()}"' for each in wanted)
