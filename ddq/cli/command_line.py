"""The command line of this process. Imported before the slow modules, so it imports none."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ddq.processes.work.child import ParentLink


class CommandLine(NamedTuple):
    """The arguments of ``ddq`` as they were typed, before and behind ``--``.

    Attributes:
        behind_dashes: None without ``--``.
        parent: set in a child of ``ddq work``, which runs the command line of its parent.
    """

    arguments: list[str]
    behind_dashes: list[str] | None
    parent: ParentLink | None = None


def is_ddq_program() -> bool:
    """Return whether this process is ``ddq`` itself, and not a program that calls ``main``."""
    return bool(sys.argv) and sys.argv[0].rpartition(os.sep)[2] == "ddq"
