"""The steps of a term change, as in ddq/node/guard/change.py.

A guard starts at any time, reaches any nodes, takes one step on one node at a time, and may die
after any step. A sick node is fenced in memory only, and takes part like any other node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping

from models.terms.state import NAMES, Model, Node, Stage, State, Step, Visit, term_of, up_to_stamp


def steps(state: State, model: Model) -> Iterator[Step]:
    """Yield every step of a guard."""
    for guard, term in enumerate(state.chosen):
        for name, after in (_change if term else _lock)(state, guard, model):
            yield f"guard {guard + 1} {name}", after
        if any(node.visits[guard].stage for node in state.nodes):
            yield f"guard {guard + 1} dies", _forget(state, guard)


def read(node: Node, model: Model) -> Visit:
    """Return a guard's reading of a fenced node."""
    is_intact = node.is_intact or not model.has("restarted-do-not-count")
    return Visit(Stage.READ, is_open=True, is_intact=is_intact, log=node.log, knows_run_id=True)


def candidates(readings: Mapping[int, Visit], model: Model) -> list[int]:
    """Return the nodes that may lead after these readings. Any node may win a tie."""
    if not _is_enough(readings.values(), model):
        return []
    intact = (visit.is_intact for visit in readings.values())
    prefers = _is_majority(intact, model) or not model.has("prefer-only-majority")

    def rank(visit: Visit) -> tuple[int, ...]:
        if not model.has("furthest"):
            return ()
        if not model.has("term-before-count"):
            return (len(visit.log),)
        count = len(visit.log) - len(up_to_stamp(visit.log)) if model.has("count") else 0
        return term_of(visit.log), prefers and visit.is_intact, count

    best = max(map(rank, readings.values()))
    return [at for at, visit in readings.items() if rank(visit) == best]


def _is_majority(votes: Iterable[bool], model: Model) -> bool:
    return sum(votes) > model.nodes // 2


def _is_enough(visits: Collection[Visit], model: Model) -> bool:
    """Return whether an intact majority stored the promise, or any majority with all fenced."""
    if not model.has("majority"):
        return bool(visits)
    stored = [visit for visit in visits if visit.is_stored or not model.has("stored-majority")]
    has_all = len(visits) == model.nodes or not model.has("all-fenced")
    return _is_majority((has_all or visit.is_intact for visit in stored), model)


def _lock(state: State, guard: int, model: Model) -> Iterator[Step]:
    for at, node in enumerate(state.nodes):
        promise = max(node.promise, node.ended, term_of(node.log))
        if node.visits[guard].stage or promise >= model.terms:
            continue
        after = _without_clients(node, model)
        if model.has("lock"):
            after = after._replace(visits=tuple(v._replace(is_open=False) for v in node.visits))
        is_intact = read(node, model).is_intact
        visit = Visit(Stage.LOCKED, is_open=True, promise=promise, is_intact=is_intact)
        yield f"locks {NAMES[at]}", state.with_node(at, _visited(after, guard, visit))
    locked = [node.visits[guard] for node in state.nodes if node.visits[guard].stage]
    if locked and (_is_enough(locked, model) or not model.has("majority-before-fence")):
        chosen = _forget(state, guard, max(visit.promise for visit in locked) + 1)
        for at, node in enumerate(state.nodes):
            if node.visits[guard].is_open:
                visit = Visit(Stage.LOCKED, is_open=True)
                chosen = chosen.with_node(at, _visited(node, guard, visit))
        if any(visit.is_open for visit in locked):
            yield "chooses a term", chosen


def _change(state: State, guard: int, model: Model) -> Iterator[Step]:
    term, visits = state.chosen[guard], [node.visits[guard] for node in state.nodes]
    leaders = candidates({at: v for at, v in enumerate(visits) if v.stage is Stage.READ}, model)
    for at, (name, node, visit) in enumerate(zip(NAMES, state.nodes, visits, strict=False)):
        if not visit.is_open:
            continue
        if visit.stage is Stage.LOCKED:
            yield f"fences {name}", state.with_node(at, _fence(node, guard, term, model))
            if node.fallbacks or sum(bool(each.fallbacks) for each in state.nodes) < model.sick:
                sick = _fence(node, guard, term, model, is_stored=False)
                yield f"fences {name} in memory", state.with_node(at, sick)
        elif visit.stage is Stage.FENCED:
            cut = node._replace(old_links=()) if model.has("cut-link") else node
            reading = read(node, model)._replace(is_stored=visit.is_stored)
            yield f"reads {name}", state.with_node(at, _visited(cut, guard, reading))
        elif at in leaders:
            yield f"stamps {name}", _stamp(state, guard, at, model)
        elif visit.stage is Stage.STAMPED:
            after = _forget(state.with_node(at, node._replace(user=term)), guard)
            yield f"adds the user on {name}", after._replace(sent=state.sent | {node.log})


def _fence(node: Node, guard: int, term: int, model: Model, *, is_stored: bool = True) -> Node:
    if model.has("promise"):
        links = {*node.old_links, node.promise} - {0}
        node = node._replace(
            promise=term,
            ended=0,
            old_links=() if node.needs_login else tuple(sorted(links)),
            fallbacks=() if is_stored else (*node.fallbacks, (node.promise, node.ended)),
            needs_login=False,
        )
    if model.has("delete-user"):
        node = node._replace(user=0)
    return _visited(node, guard, Visit(Stage.FENCED, is_open=True, is_stored=is_stored))


def _stamp(state: State, guard: int, at: int, model: Model) -> State:
    term = state.chosen[guard]
    log = f"{state.nodes[at].log}{term}"
    nodes = tuple(
        node._replace(joined=(*node.joined, log))
        if node.visits[guard].knows_run_id and not log.startswith(node.joined)
        else node
        for node in state.nodes
    )
    leader = _without_clients(nodes[at], model)._replace(log=log, leads=log, is_damaged=False)
    after = _forget(state._replace(nodes=nodes), guard, term)
    return after.with_node(at, _visited(leader, guard, Visit(Stage.STAMPED, is_open=True)))


def _without_clients(node: Node, model: Model) -> Node:
    return node._replace(waiting=()) if model.has("disconnect-clients") else node


def _visited(node: Node, guard: int, visit: Visit) -> Node:
    return node._replace(visits=(*node.visits[:guard], visit, *node.visits[guard + 1 :]))


def _forget(state: State, guard: int, term: int = 0) -> State:
    """Drop the guard's connections and readings, and set its term."""
    return state._replace(
        nodes=tuple(_visited(node, guard, Visit()) for node in state.nodes),
        chosen=(*state.chosen[:guard], term, *state.chosen[guard + 1 :]),
    )
