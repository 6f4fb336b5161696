"""The command line that ``main`` passes to a command as ``ctx.obj``."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ddq.cli.work.child import ParentLink


class CommandLine(NamedTuple):
    """The arguments of ``ddq`` as they were typed, before and behind ``--``.

    Attributes:
        parent: set in a child of ``--processes``, which runs the command line of its parent.
    """

    arguments: list[str]
    behind_dashes: list[str]
    parent: ParentLink | None = None
