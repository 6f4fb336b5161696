"""Split requests into steps, so that the requests for one id or key apply in order.

The requests of a step are independent of each other, and are sent together.
"""

from collections.abc import Iterator, Sequence
from typing import Protocol, TypeAlias

from ddq.config import LIMITS, MIB
from ddq.deferred.requests import KEY_CANCELS, Kind

STEP_MAX_COUNT = LIMITS.batch_max_items
STEP_MAX_BYTES = 2 * MIB
KEY_CANCELS_MAX_COUNT = 32
"""Cancels of keys have no batch form, so each is a call of its own."""

Label: TypeAlias = tuple[str, str | None]


class Ordered(Protocol):
    """The fields of a request that decide its step."""

    @property
    def kind(self) -> str: ...
    @property
    def task_id(self) -> str | None: ...
    @property
    def key(self) -> str | None: ...
    @property
    def size_bytes(self) -> int: ...


def labels(request: Ordered) -> tuple[list[Label], list[Label]]:
    """Return the labels of a request, and the labels of the earlier requests that it waits for."""
    if request.kind in KEY_CANCELS:
        # A relay's step has one request id, so the store would take one kind for the other's retry.
        other = Kind.REVOKE_KEY if request.kind == Kind.CANCEL_KEY else Kind.CANCEL_KEY
        return (
            [("cancels key", request.key), ("cancels any key", None), (request.kind, request.key)],
            [("has key", request.key), ("depends on state", None), (other, request.key)],
        )
    own: list[Label] = [("id", request.task_id)]
    awaited = [*own]
    if request.key is not None:
        own.append(("has key", request.key))
        awaited.append(("cancels key", request.key))
    if request.kind == Kind.REPLACE:
        # The task to replace may have any key, and a cancel of that key changes its state.
        own.append(("depends on state", None))
        awaited.append(("cancels any key", None))
    return own, awaited


def steps(requests: Sequence[Ordered]) -> Iterator[list[int]]:
    """Yield the positions of the requests, one step at a time."""
    if len({each.task_id for each in requests if each.kind not in KEY_CANCELS}) == len(requests):
        # With distinct ids and no cancel of a key, no request waits for another.
        yield from limited(requests, range(len(requests)))
        return
    levels: list[list[int]] = []
    last_level: dict[Label, int] = {}
    for position, request in enumerate(requests):
        own, awaited = labels(request)
        level = 1 + max([last_level.get(label, -1) for label in awaited])
        for label in own:
            last_level[label] = max(level, last_level.get(label, 0))
        if level == len(levels):
            levels.append([])
        levels[level].append(position)
    for positions in levels:
        yield from limited(requests, positions)


def limited(requests: Sequence[Ordered], positions: Sequence[int]) -> Iterator[list[int]]:
    """Split independent requests, so that each step fits into the timeout of one request."""
    step: list[int] = []
    size_bytes = key_cancels = 0
    for position in positions:
        step.append(position)
        size_bytes += requests[position].size_bytes
        key_cancels += requests[position].kind in KEY_CANCELS
        is_full = len(step) == STEP_MAX_COUNT or size_bytes >= STEP_MAX_BYTES
        if is_full or key_cancels == KEY_CANCELS_MAX_COUNT:
            yield step
            step, size_bytes, key_cancels = [], 0, 0
    if step:
        yield step
