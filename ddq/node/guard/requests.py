"""An operator's side of terms: removes a data node, and overrides a wait."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from ddq.node.guard.advice import newest
from ddq.node.guard.change import ChangeError, TermChange
from ddq.node.guard.membership import NODES_MIN_COUNT, Group
from ddq.node.guard.observer import Observer, unguarded
from ddq.node.guard.step_down import step_down
from ddq.node.guard.trial import Trial

READY_TIMEOUT_S = 5.0
DONE_TIMEOUT_S = 30.0
_POLL_S = 0.2
_ELECTIONS_MAX_COUNT = 3


class TermsError(Exception):
    """An operator's request cannot be carried out; the message says why and what to do."""


async def remove(observer: Observer, node: str) -> list[str]:
    """Drop a stopped node from the members, and return the remaining members.

    Raises:
        TermsError: the node runs, too few nodes would remain, or the store did not settle.
    """
    loop = asyncio.get_running_loop()
    deadline_s, was_member = loop.time() + DONE_TIMEOUT_S, False
    while True:
        group, _ = await observer.observe()
        members = group.stamp.members
        if node in group.nodes or node in group.loading:
            raise TermsError(f"{node} is running; stop that data node first")
        if node in members and len(members) <= NODES_MIN_COUNT:
            raise TermsError(
                f'a store needs {NODES_MIN_COUNT} data nodes; see the runbook "Replace a host"'
            )
        was_member |= node in members
        problem = "the store must have a leader, and a majority in sync; see `ddq terms status`"
        if group.is_working and group.has_settled():
            if node in members:
                problem = await _start_term_without(observer, group, node) or problem
            elif was_member:
                return list(members)
            else:
                raise TermsError(f"{node} is not among the data nodes {', '.join(members)}")
        if loop.time() >= deadline_s:
            raise TermsError(f"the removal of {node} is not complete: {problem}")
        await asyncio.sleep(_POLL_S)


async def _start_term_without(observer: Observer, group: Group, node: str) -> str | None:
    """Try one term change, and return why it failed. The guards recover from a failure."""
    assert group.leader is not None
    user, leader = observer.access.replication_user, group.leader
    try:
        sick = await Trial().run(group, can_wait=True)
        await step_down(leader)
        change = TermChange(group.members, None, user, leader.address, leaving=node, sick=sick)
        await change.run(group.nodes.values())
    except ChangeError as error:
        return str(error)
    return None


def objection(group: Group, node: str) -> str | None:
    """Return why an operator may not elect this node, or None."""
    if group.is_working:
        return "no node was elected. The store has a leader, and confirms writes"
    if not group.nodes:
        return "no data node responded, as happens during a term change; see `ddq terms status`"
    if node not in group.nodes:
        return f"{node} is not a waiting data node; waiting: {', '.join(group.nodes)}"
    best = newest(group)
    if group.nodes[best].position > group.nodes[node].position:
        return f"{best} has newer data than {node}; elect {best}, or stop it to discard its data"
    return None


async def _has_shrunk(observer: Observer) -> bool:
    """Return whether the running nodes are set up as the smaller store of ``observer.peers``."""
    peers = dict.fromkeys(observer.peers, "")
    # The guard of a node that has just started needs a moment to connect.
    for _ in range(round(READY_TIMEOUT_S / _POLL_S)):
        group, _choice = await observer.observe()
        needed = {node.config["min-replicas-to-write"] for node in group.nodes.values()}
        is_smaller = group.nodes.keys() == peers.keys() < group.members.keys()
        if not is_smaller or len(peers) < NODES_MIN_COUNT or needed != {str(len(peers) // 2)}:
            return False
        if not await unguarded(replace(group, members=peers)):
            return True
        await asyncio.sleep(_POLL_S)
    return False


async def elect(observer: Observer, node: str) -> str:
    """Start a term without the missing nodes. Writes that only those nodes have are lost.

    The missing nodes stay members, unless all other nodes were started with the caller's shorter
    ``--peers``, and have the ``min-replicas-to-write`` of that smaller store.

    Returns:
        The leader. That is another node if it is further by writes without a tick.

    Raises:
        TermsError: see ``objection``; or the node failed meanwhile.
    """
    shrinks = await _has_shrunk(observer)
    group, _ = await observer.observe()
    waiting, user = set(group.nodes), observer.access.replication_user
    failure: ChangeError | None = None
    # A Sentinel that reconfigures a node closes the link, and the change then fails or omits that
    # node. No guard can admit the node while the store lacks a majority.
    for _attempt in range(_ELECTIONS_MAX_COUNT):
        if found := objection(group, node):
            raise TermsError(found)
        change = TermChange(observer.peers, None, user, node, forced=True, shrinks=shrinks)
        failure = None
        try:
            _, node = await change.run(group.nodes.values())
        except ChangeError as error:
            failure = error
        group, _ = await observer.observe()
        present = (each for at, each in group.nodes.items() if at in waiting)
        is_complete = all(group.stamp.lists(each.run_id) for each in present)
        if failure is None and (is_complete or group.is_working):
            break
    if failure:
        raise TermsError(f"cannot restart the store from {node}: {failure}") from failure
    return node
