"""The actions of servers and data nodes: writes, replication and restarts."""

from __future__ import annotations

from collections.abc import Iterator
from string import ascii_lowercase

from models.terms.state import NAMES, Model, Node, State, Step, prefixes, term_of, up_to_stamp


def steps(state: State, model: Model) -> Iterator[Step]:
    """Yield every action of a server or a data node."""
    for at in range(model.nodes):
        if state.writes_count < model.writes:
            yield from _write(state, at, model)
        yield from _copy(state, at, model)
        yield from _receive(state, at, model)
        if state.restarts_count < model.restarts:
            yield from _restart(state, at, model)


def _write(state: State, at: int, model: Model) -> Iterator[Step]:
    node = state.nodes[at]
    if model.has("only-leader-ticks") and not (node.leads and node.leads == up_to_stamp(node.log)):
        return
    log = node.log + ascii_lowercase[state.writes_count]
    sent = state.sent | {log} if node.user else state.sent
    after = state.with_node(at, node._replace(log=log, waiting=(*node.waiting, log)))
    yield f"{NAMES[at]} writes", after._replace(sent=sent, writes_count=state.writes_count + 1)


def _copy(state: State, at: int, model: Model) -> Iterator[Step]:
    """Point the node at any other node, whose data replaces its own if the login succeeds."""
    node = state.nodes[at]
    for source, master in enumerate(state.nodes):
        if source != at and (0 < master.user == node.promise or not model.has("login")):
            after = state.with_node(at, _loaded(node, master.log, ()))
            yield f"{NAMES[at]} copies {NAMES[source]}", _acknowledge(after, at, source, model)
            if node.needs_login:
                yield f"{NAMES[at]} logs in", state.with_node(at, node._replace(needs_login=False))


def _receive(state: State, at: int, model: Model) -> Iterator[Step]:
    """Deliver data late or in part, even if its leader is gone."""
    node = state.nodes[at]
    if node.needs_login:
        return
    for sent in sorted(state.sent):
        term = term_of(sent)
        if term == node.user or term not in (node.promise, *node.old_links):
            continue
        may_load = not node.log.startswith(sent) or not model.has("fresh-snapshot")
        for log in prefixes(sent):
            if log == node.log or not (log.startswith(node.log) or (log == sent and may_load)):
                continue
            after = state.with_node(at, _loaded(node, log, () if term == node.promise else (term,)))
            for source, master in enumerate(state.nodes):
                if master.user == term and master.log.startswith(log):
                    after = _acknowledge(after, at, source, model)
            yield f"{NAMES[at]} receives {log} in term {term}", after


def _loaded(node: Node, log: str, old_links: tuple[int, ...]) -> Node:
    node = node._replace(log=log, old_links=old_links, needs_login=False)
    return node._replace(is_damaged=False) if node.is_damaged and node.is_intact else node


def _acknowledge(state: State, at: int, source: int, model: Model) -> State:
    """Acknowledge the writes that wait on the source. Like WAIT, compare only the offsets."""
    node = state.nodes[at]
    writes = [write for write in state.nodes[source].waiting if len(write) <= len(node.log)]
    if model.has("count-nodes"):
        writes = [write for write in writes if write not in node.acked]
    if not writes:
        return state
    state = state.with_node(at, node._replace(acked=tuple(sorted((*node.acked, *writes)))))
    acked = [write for each in state.nodes for write in each.acked]
    done = {write for write in writes if acked.count(write) >= model.nodes // 2}
    nodes = tuple(
        each._replace(
            waiting=tuple(write for write in each.waiting if write not in done),
            acked=tuple(write for write in each.acked if write not in done),
        )
        for each in state.nodes
    )
    return state._replace(nodes=nodes, confirmed=state.confirmed | done)


def _restart(state: State, at: int, model: Model) -> Iterator[Step]:
    old, name = state.nodes[at], NAMES[at]
    state = state._replace(restarts_count=state.restarts_count + 1)
    node = Node(
        visits=tuple(each._replace(is_open=False, knows_run_id=False) for each in old.visits),
        log=old.log,
        user=0 if model.has("user-ends-with-process") else old.user,
        is_damaged=old.is_damaged,
        acked=old.acked,
    )
    starts = {f"{name} restarts{how}": each for how, each in _starts(old, node, model)}
    for action, started in starts.items():
        yield action, state.with_node(at, started)
    others = state.nodes[:at] + state.nodes[at + 1 :]
    if model.has("one-disk-at-a-time") and any(other.is_damaged for other in others):
        return
    # Only a later restart reads the mark, so the last restart saves states by omitting it.
    is_damaged = state.restarts_count < model.restarts
    earlier = (log for log in state.sent if term_of(log) < term_of(old.log))
    for log in sorted({*prefixes(old.log)[:-1], *earlier}):
        for action, started in starts.items():
            older = started._replace(log=log, is_damaged=is_damaged)
            yield f"{action} with {log or 'only its promise'}", state.with_node(at, older)
    # An image may also hold writes that the node has since discarded.
    discarded = (log for log in state.sent if not log.startswith(old.log))
    for log in sorted({*prefixes(old.log)[1:], *discarded}):
        image = _started(node._replace(log=log, is_damaged=is_damaged), term_of(log), model)
        yield f"{name} restarts from an image with {log}", state.with_node(at, image)
    empty = Node(node.visits, is_damaged=is_damaged, acked=node.acked)
    yield f"{name} restarts empty", state.with_node(at, empty)


def _starts(old: Node, node: Node, model: Model) -> Iterator[tuple[str, Node]]:
    """Yield the new process for each promise that the disk may have, and for each release."""
    for index, (promise, ended) in enumerate([(old.promise, old.ended), *old.fallbacks]):
        how = f" under promise {promise or ended}" if index else ""
        yield how, _started(node, promise or ended, model)
        if model.mixed and promise:
            kept = promise if model.has("promise-on-disk") else 1
            needs_login = old.needs_login or bool(index)
            yield f" as 0.10.0{how}", node._replace(promise=kept, needs_login=needs_login)


def _started(node: Node, stored: int, model: Model) -> Node:
    if not model.has("promise-ends-with-process"):
        return node._replace(promise=stored, needs_login=True)
    return node._replace(ended=stored if model.has("new-number") else 0)
