"""Replays the journal of each key that has a limit, to find when the key's slots were taken.

The journal does not show which ready task has a slot. So the slots that no lease takes are given to
the tasks that leave the ready state first. If that guess is wrong, the true holder stayed ready for
even longer. Either way, each free slot leaves one ready task without an excuse.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import NamedTuple
from weakref import WeakKeyDictionary

from chaos.checker.facts.cases import Case
from chaos.checker.facts.spans import Spans
from chaos.checker.inference.options import Life, lives
from chaos.checker.view import RunView
from chaos.history.journal import Entry


class Stay(NamedTuple):
    """The time that a task with a limit spent in one state.

    Attributes:
        position, entry: the transition that began the stay.
        until: the position of the task's next transition; infinite if there is none.
    """

    position: int
    entry: Entry
    until: float
    limit: int


@dataclass(slots=True)
class Slots:
    """The use of all slots in a run. A position names the entry that made a task ready.

    Attributes:
        leased: a key and its leased tasks, after each transition that began or ended a lease.
        waits_ms: position → the store times in which other tasks took the slots. An end of None
            is the end of the run.
        handovers: position → the transitions of other tasks that may have given the task a slot.
        contended: each lease of a task that had to wait for a slot, after the task's ready stay.
    """

    leased: list[tuple[str, list[Stay]]] = field(default_factory=list)
    waits_ms: dict[int, list[tuple[int, int | None]]] = field(default_factory=dict)
    handovers: dict[int, list[Entry]] = field(default_factory=dict)
    contended: list[tuple[Stay, Stay]] = field(default_factory=list)


_SLOTS: WeakKeyDictionary[RunView, Slots] = WeakKeyDictionary()


def slots_of(view: RunView) -> Slots:
    """Return the use of slots by the tasks whose key and limit are known."""
    return _SLOTS.get(view) or _SLOTS.setdefault(view, _replay_keys(view.cases))


def key_waits(view: RunView, position: int) -> Spans:
    """Return when other tasks took the slots of the task that this journal entry made ready."""
    return Spans(
        (
            view.store_span_ns(begin_ms)[0],
            view.history.end_ns if end_ms is None else view.store_span_ns(end_ms)[1],
        )
        for begin_ms, end_ms in slots_of(view).waits_ms.get(position, ())
    )


def _replay_keys(cases: Iterable[Case]) -> Slots:
    by_key: defaultdict[tuple[str, str], list[Stay]] = defaultdict(list)
    for case in cases:
        if any(op.request.key_limit for op in case.enqueues):
            for key, stay in _stays(case):
                by_key[case.topic, key].append(stay)
    slots = Slots()
    for (_, key), stays in by_key.items():
        _replay(slots, key, sorted(stays, key=lambda stay: stay.position))
    return slots


def _stays(case: Case) -> Iterator[tuple[str, Stay]]:
    options = {e.incarnation: _options(case, life) for life in lives(case) for e in life.entries}
    for (position, entry), following in zip_longest(case.entries, case.entries[1:]):
        key, limit = options.get(entry.incarnation, ("", 0))
        if limit:
            yield key, Stay(position, entry, following[0] if following else math.inf, limit)


def _options(case: Case, life: Life) -> tuple[str, int]:
    """Return a task's key and limit; no limit if neither its enqueues nor its leases decide."""
    options = {(op.request.key, op.request.key_limit) for op in life.enqueues}
    if len(options) > 1:
        incarnations = {entry.incarnation for entry in life.entries}
        leases = (each.lease for each in case.deliveries if each.lease.incarnation in incarnations)
        options &= {(lease.key, lease.key_limit) for lease in leases}
    return options.pop() if len(options) == 1 else ("", 0)


def _replay(slots: Slots, key: str, stays: list[Stay]) -> None:
    active: dict[str, Stay] = {}
    ready: list[Stay] = []
    waiting: list[Stay] = []
    for stay, following in zip_longest(stays, stays[1:]):
        entry, before = stay.entry, active.pop(stay.entry.id, None)
        if entry.after in {"ready", "leased"}:
            active[entry.id] = stay
        elif before and waiting:
            for each in ready:
                slots.handovers.setdefault(each.position, []).append(entry)
        if entry.op == "lease" and before and before.position in slots.waits_ms:
            slots.contended.append((before, stay))
        leased = [each for each in active.values() if each.entry.after == "leased"]
        if leased and (entry.before == "leased") != (entry.after == "leased"):
            slots.leased.append((key, leased))
        ready = [each for each in active.values() if each.entry.after == "ready"]
        ready.sort(key=lambda each: each.until)
        # No task overtakes a waiting task of its key, so the lowest limit can hold all of them up.
        limit = min((each.limit for each in ready), default=0)
        waiting = ready[max(0, limit - len(leased)) :]
        for each in waiting:
            _add_wait(slots, each, entry.at_ms, following.entry.at_ms if following else None)


def _add_wait(slots: Slots, stay: Stay, begin_ms: int, end_ms: int | None) -> None:
    waits_ms = slots.waits_ms.setdefault(stay.position, [])
    if waits_ms and waits_ms[-1][1] == begin_ms:
        begin_ms = waits_ms.pop()[0]
    waits_ms.append((begin_ms, end_ms))
