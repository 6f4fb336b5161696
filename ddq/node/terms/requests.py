"""An operator's side of terms: enables and disables them, and overrides a wait."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace

from ddq.node.terms.advice import newest
from ddq.node.terms.change import ChangeError, TermChange
from ddq.node.terms.choice import Choice
from ddq.node.terms.link import LinkError, checked
from ddq.node.terms.membership import NODES_MIN_COUNT, Group
from ddq.node.terms.observer import Observer, unguarded
from ddq.store.schema.keys import TERM
from ddq.store.sickness import Sickness, diagnose

READY_TIMEOUT_S = 5.0
DONE_TIMEOUT_S = 30.0
_POLL_S = 0.2
_ELECTIONS_MAX_COUNT = 3
# The count orders this request after earlier stamps. New terms take their members from --peers.
_REQUEST = """#!lua flags=allow-oom
redis.call('HSET', KEYS[1], 'enabled', ARGV[1])
redis.call('HSETNX', KEYS[1], 'store', ARGV[2])
redis.call('HINCRBY', KEYS[1], 'count', 1)
if ARGV[3] == '0' then redis.call('HDEL', KEYS[1], 'members', 'leader') end
"""


class TermsError(Exception):
    """An operator's request cannot be carried out; the message says why and what to do."""


async def set_enabled(observer: Observer, *, enabled: bool) -> bool:
    """Ask the guards to start or end terms, and wait for them. Return False if nothing changed.

    Raises:
        TermsError: the store is not ready for the change, or the guards did not finish.
    """
    was_tried = False

    async def unsent(group: Group, choice: Choice) -> str | None:
        nonlocal was_tried
        if was_tried and group.stamp.enabled is enabled:
            return None
        if found := await obstacle(observer, group, choice, needs_guards=enabled):
            return found
        assert choice.named is not None
        link = group.nodes[choice.named].link
        arguments = (int(enabled), secrets.token_hex(8), int(group.has_terms))
        try:
            checked(await link.send(("EVAL", _REQUEST, 1, TERM, *arguments)))
        except LinkError as error:
            was_tried = True
            return f"{choice.named} {error}; run the command again"
        return None

    async def unfinished(group: Group, choice: Choice) -> str | None:
        if _is_set(group, enabled=enabled) and group.is_whole(choice.named):
            return None
        return "the request is stored, but the guards have not finished; see `ddq terms status`"

    group, _ = await observer.observe()
    if _is_set(group, enabled=enabled):
        return False
    await _until_none(observer, unsent, READY_TIMEOUT_S)
    await _until_none(observer, unfinished, DONE_TIMEOUT_S)
    return True


def _is_set(group: Group, *, enabled: bool) -> bool:
    if enabled:
        return group.stamp.has_terms and group.has_terms
    return bool(group.nodes) and not group.stamp.enabled and not group.has_terms


async def obstacle(
    observer: Observer, group: Group, choice: Choice, *, needs_guards: bool
) -> str | None:
    """Return why terms cannot be enabled or disabled now, or None."""
    if choice.named is None:
        return "; ".join(f"Sentinel {at} {why}" for at, why in observer.sentinels.failures.items())
    if missing := sorted(group.members.keys() - group.nodes.keys()):
        causes = "; ".join(f"{at} {observer.cause(at, group)}" for at in missing)
        if group.has_terms:
            causes += (
                '. For hosts that are gone, see the runbooks "Replace a host" and '
                '"Lose two of five hosts"'
            )
        return f"every data node must be running: {causes}"
    if needs_guards and group.has_terms and group.stamp.enabled is False:
        # A guard's release of a node could arrive after that node's next promise.
        return "terms are still being disabled; retry when `ddq terms status` shows no terms"
    if needs_guards and len(group.members) < NODES_MIN_COUNT:
        return f"terms need at least {NODES_MIN_COUNT} data nodes; list all of them in --peers"
    if not group.is_whole(choice.named):
        return (
            f"the master {choice.named} must be in --peers, and have exactly the other nodes as "
            "replicas in sync; retry when `ddq store check` passes"
        )
    return await _first_term_obstacle(group) if needs_guards else None


async def _first_term_obstacle(group: Group) -> str | None:
    for at, node in group.nodes.items():
        if node.sickness is Sickness.NO_WRITES or node.sickness is Sickness.NO_PROMISE:
            return f"{at} {diagnose(node.sickness, node.info, ())}"
    if nodes := await unguarded(group):
        return (
            f"no guard with these --peers runs on {', '.join(nodes)}, or it cannot log in to every "
            "node. Restart each such node with `ddq node` and the same --peers; "
            "its log names any setting that rules terms out"
        )
    return None


async def _until_none(
    observer: Observer,
    check: Callable[[Group, Choice], Awaitable[str | None]],
    timeout_s: float,
) -> None:
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while problem := await check(*await observer.observe()):
        if loop.time() >= deadline_s:
            raise TermsError(problem)
        await asyncio.sleep(_POLL_S)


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
