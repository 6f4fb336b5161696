"""Remove faults from a failing schedule for as long as it still fails."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import count

from chaos.faults.nemesis import Schedule, Step

Schedules = tuple[Schedule, ...]


def faults(schedules: Schedules) -> list[Step]:
    """Return the faults of all schedules as one flat list."""
    return [step for schedule in schedules for step in schedule.steps]


def shrink(schedules: Schedules, fails: Callable[[Schedules], bool], attempts: int) -> Schedules:
    """Return the schedules with as many faults removed as possible while they still fail.

    Try to remove half of the faults, then a quarter, and so on down to single faults. At least one
    fault remains.

    Args:
        fails: runs the given schedules, and returns whether the failure still occurs.
        attempts: how many times to try every removal before giving up. Failures depend on timing,
            so a single passing run does not prove that the removed faults are needed.
    """
    misses = 0
    while misses < attempts:
        smaller = next(filter(fails, _candidates(schedules)), None)
        schedules, misses = (schedules, misses + 1) if smaller is None else (smaller, 0)
    return schedules


def _candidates(schedules: Schedules) -> Iterator[Schedules]:
    total = size = len(faults(schedules))
    while size > 1:
        size = (size + 1) // 2
        # Try the latest faults first: a fault that came after the anomaly cannot have caused it.
        for end in range(total, 0, -size):
            yield _without(schedules, range(end - size, end))


def _without(schedules: Schedules, removed: range) -> Schedules:
    """Replace the removed faults with equally long waits, to keep the timing of the others."""
    positions = count()

    def kept(track: tuple[Step, ...]) -> Iterator[Step]:
        gap_ms = number = 0
        for step in track:
            if step.round != number:
                gap_ms, number = 0, step.round
            if next(positions) in removed:
                gap_ms += step.wait_ms + step.hold_ms
            else:
                yield replace(step, wait_ms=step.wait_ms + gap_ms)
                gap_ms = 0

    smaller = [replace(one, tracks=tuple(tuple(kept(t)) for t in one.tracks)) for one in schedules]
    return tuple(one for one in smaller if any(one.tracks))
