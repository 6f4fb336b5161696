"""The options of a task: one row each.

The name of an option is that of its field in ddq.v1.TaskSpec and ddq.v1.Task, and in the client's
NewTask and Task. The client, the server and the store convert and validate options by this table.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from typing import TypedDict

from ddq.config import LIMITS


class Kind(Enum):
    """The type of an option's value."""

    DURATION = "duration"
    """A timedelta in the client, and milliseconds in the server."""
    NAME = "name"
    """Text without control characters, measured in bytes of UTF-8."""
    COUNT = "count"
    """A whole number."""


@dataclass(frozen=True, slots=True, eq=False)
class Option:
    """One option.

    Attributes:
        tag: identifies the option in stored records and in prelude/options.lua; never reused.
        maximum: the largest value, in the unit of its kind. The smallest is 1.
    """

    tag: int
    name: str
    kind: Kind
    maximum: int
    help: str


EXPIRE_AFTER = Option(
    1,
    "expire_after",
    Kind.DURATION,
    LIMITS.expire_after_max_ms,
    "Do not start the task later than this after its due time; it is dead then.",
)
KEY = Option(
    2,
    "key",
    Kind.NAME,
    LIMITS.task_id_max_bytes,
    "Names a group of tasks, which can be listed and cancelled together.",
)
KEY_LIMIT = Option(
    3,
    "key_limit",
    Kind.COUNT,
    LIMITS.key_limit_max_count,
    "How many tasks with this key may be leased at once; the others wait. Requires a key.",
)

OPTIONS = (EXPIRE_AFTER, KEY, KEY_LIMIT)
"""All options, ordered by tag."""
OPTION_NAMES = tuple(option.name for option in OPTIONS)


class TaskOptions(TypedDict, total=False):
    """The options as keyword arguments; see ``ddq.client.NewTask``. None means not set."""

    expire_after: timedelta | None
    key: str | None
    key_limit: int | None


def check_option_names(function: str, options: TaskOptions) -> None:
    """Raise TypeError for a keyword argument of ``function`` that is not an option."""
    for name in options:
        if name not in OPTION_NAMES:
            raise TypeError(f"{function}() got an unexpected keyword argument {name!r}")
