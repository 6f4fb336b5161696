"""Backlogs on both sides of each bound of the rule for which tasks may wait for a slot."""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, eq=False)
class Backlog:
    """Four ready tasks, and a Retrieve for them. The defaults only just let every task wait.

    ``max_attempts``, ``has_failed`` and ``expire_after_ms`` describe the third task.

    Attributes:
        leased_count: the tasks in the reply, if nothing else has happened to the shard.
        age_ms: how long the tasks have been due.
        settings: changes to the topic.
        slots: how many of the four tasks are not extra.
    """

    leased_count: int
    max_attempts: int = 2
    has_failed: bool = False
    expire_after_ms: int = 0
    age_ms: int = 20
    settings: dict[str, Any] = field(default_factory=dict)
    slots: int = 1
    lease_ms: int = 5_000
    max_bytes: int = 1 << 20
    is_prefetch: bool = False


BACKLOGS = (
    Backlog(4),
    Backlog(2, max_attempts=1),
    Backlog(4, max_attempts=1, slots=3),
    Backlog(2, max_attempts=3, has_failed=True),
    Backlog(1, age_ms=19),
    Backlog(1, lease_ms=4_999),
    Backlog(4, expire_after_ms=65_021),
    Backlog(2, expire_after_ms=65_020),
    Backlog(3, expire_after_ms=20),
    Backlog(1, settings={"max_leased": 10}),
    Backlog(1, settings={"interval_us": 1_000}),
    Backlog(0, settings={"paused": True}),
    Backlog(2, max_bytes=6),
    Backlog(2, is_prefetch=True, slots=4, has_failed=True),
    Backlog(4, is_prefetch=True, slots=4, has_failed=True, max_attempts=3, age_ms=0),
    Backlog(2, is_prefetch=True, max_attempts=1),
)
