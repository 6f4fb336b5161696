"""Explores every schedule within bounds, shortest first."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations

from models.terms import guard, store
from models.terms.state import Model, State, Step, initial, term_of


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a search.

    Attributes:
        schedule: the shortest sequence of actions that loses a confirmed write, or empty.
        exhausted: whether the search was complete.
        confirmed_term: the highest term in which any schedule confirmed a write.
    """

    schedule: tuple[str, ...]
    states_count: int
    exhausted: bool
    confirmed_term: int


def search(model: Model, states_max_count: int) -> Result:
    """Search breadth first from a healthy store."""
    start = initial(model)
    before: dict[State, State | None] = {_sorted(start): None}
    queue, term = deque([start]), 0
    while queue and len(before) <= states_max_count:
        state = queue.popleft()
        term = max([term, *map(term_of, state.confirmed)])
        for _, after in steps(state, model):
            if (key := _sorted(after)) in before:
                continue
            before[key] = state
            if lost(after, model):
                return Result(_schedule(after, before, model), len(before), False, term)
            queue.append(after)
    return Result((), len(before), not queue, term)


def steps(state: State, model: Model) -> Iterator[Step]:
    """Yield all possible next steps."""
    yield from store.steps(state, model)
    yield from guard.steps(state, model)


def lost(state: State, model: Model) -> bool:
    """Return whether one more term change could choose a node that lacks a confirmed write."""
    if not state.confirmed:
        return False
    readings = [(at, guard.read(node, model)) for at, node in enumerate(state.nodes)]
    return any(
        not state.nodes[at].log.startswith(write)
        for size in range(1, len(readings) + 1)
        for reached in combinations(readings, size)
        for at in guard.candidates(dict(reached), model)
        for write in state.confirmed
    )


def _sorted(state: State) -> State:
    return state._replace(nodes=tuple(sorted(state.nodes)))


def _schedule(state: State, before: Mapping[State, State | None], model: Model) -> tuple[str, ...]:
    names: list[str] = []
    while (earlier := before[_sorted(state)]) is not None:
        names.append(next(name for name, after in steps(earlier, model) if after == state))
        state = earlier
    return tuple(reversed(names))
