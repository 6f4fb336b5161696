"""Tells a retired address from a host that is only down. Uses no I/O and no clock.

A retired address may belong to a stranger by now, so it must get no password. Sentinels keep
listing a peer that is down, until an operator resets them.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

_GROUP_MIN_COUNT = 3


def is_whole(members_count: int, known_counts: Collection[int]) -> bool:
    """Return whether the Sentinels all know a full group of this size, and no further member.

    A Sentinel that is new or was just reset knows too few members to show that any member is gone.

    Args:
        known_counts: how many members each responding Sentinel knows.
    """
    return members_count >= _GROUP_MIN_COUNT and set(known_counts) == {members_count}


@dataclass(slots=True)
class Retirements:
    """The addresses that a group has listed, and those of them that it has dropped.

    An address that was never listed, such as a host name or a load balancer, is never retired,
    because no list would show its return.
    """

    announced: set[str] = field(default_factory=set)
    retired: set[str] = field(default_factory=set)

    def update(self, listed: set[str], responding: set[str], *, is_complete: bool) -> None:
        """Take in one round of reports. ``is_complete`` says that they list every member."""
        self.announced |= listed
        if is_complete:
            self.retired |= self.announced
        self.retired -= listed | responding
