"""Describes a store's terms to an operator."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TypeAlias

from ddq.errors import Unavailable
from ddq.node.guard.advice import confirms_writes, node_problems, store_problem
from ddq.node.guard.link import LinkError, as_pairs, checked
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer, connected_guards
from ddq.node.guard.state import NodeState
from ddq.store.sickness import SETTINGS, Sickness, blocked_nodes, diagnose, sickness_of
from ddq.store.topology.info import info_fields

COLUMNS = ("node", "state", "term>", "count>", "guard")
Row: TypeAlias = tuple[str, str, int | None, int | None, str]


async def read_status(observer: Observer) -> tuple[list[Row], list[str]]:
    """Return a row for each data node, and sentences of which the last gives the next step.

    Raises:
        Unavailable: no data node responds.
    """
    group, choice = await observer.observe()
    lines = [f"Sentinel {at} {why}." for at, why in sorted(observer.sentinels.failures.items())]
    missing = {at: observer.cause(at, group) for at in group.members if at not in group.nodes}
    loading = group.loading
    for at in loading:
        missing[at] = await _sickness_while_loading(observer, group, at) or missing[at]
    seen = set[str]().union(*await asyncio.gather(*map(connected_guards, group.nodes.values())))
    for at in blocked_nodes(" ".join(seen)) & missing.keys():
        missing[at] = str(diagnose(Sickness.SLOW_DISK, {}, ()))
    causes = [f"{at} {cause}." for at, cause in missing.items()]
    if not group.nodes:
        hint = "" if observer.peers else " Give this command --peers."
        raise Unavailable(f"no data node can be queried. {' '.join([*causes, *lines])}{hint}")
    guarded = {name.split("/")[1] for name in seen}
    rows: list[Row] = []
    for at in group.members:
        guard = "connected" if at in guarded else "missing"
        if node := group.nodes.get(at):
            state = _state(node, group) + (", sick" if node.sickness else "")
            rows.append((at, state, *node.position, guard))
        else:
            state = "another store" if at in group.foreign else "unreachable"
            rows.append((at, "loading" if at in loading else state, None, None, guard))
    if choice.named:
        lines.append(f"The Sentinels name {choice.named} as master.")
    if (len(missing) - len(loading), len(group.members)) == (2, 5):
        lines.append('If both hosts are lost for good, see the runbook "Lose two of five hosts".')
    step = store_problem(observer, group, choice)
    if not (guarded or group.runs_without_terms):
        step = "No guard is connected, so no failover works. If that lasts, restart a replica."
    if step is None or group.is_working:
        lines.append(_summary(group))
    *details, last = [*causes, *lines, *node_problems(group), *filter(None, [step])]
    return rows, [*(s for s in details if s.removeprefix("Sentinel ")[:-1] not in last), last]


async def _sickness_while_loading(observer: Observer, group: Group, address: str) -> str | None:
    """Query a node that has no NodeState. A node whose copies fail may load most of the time."""
    with (
        contextlib.suppress(LinkError),
        contextlib.closing(await observer.access.to_node(address)) as link,
    ):
        reply, config = checked(await link.send(("INFO",), ("CONFIG", "GET", *SETTINGS)))
        info = info_fields(reply)
        if sickness := sickness_of(info, as_pairs(config)):
            return str(diagnose(sickness, info, [node.info for node in group.nodes.values()]))
    return None


def _state(node: NodeState, group: Group) -> str:
    if node is group.leader:
        return "leader"
    if node.is_connected:
        return "replica" if node.is_intact or group.runs_without_terms else "replica, restarted"
    if group.runs_without_terms and node.promise is None:
        return "replica, not in sync" if node.source else "master"
    if group.leader and node.source == group.leader.address and node.promise:
        return "not in sync" if node.sickness is Sickness.FAILING_COPY else "copying"
    return "waiting" if node.stamp.store else "waiting, empty"


def _summary(group: Group) -> str:
    if group.is_working:
        outcome = "and confirms writes" if confirms_writes(group) else "but confirms nothing"
        return f"The store is in term {group.stamp.term}, {outcome}."
    if any(node.sickness for node in group.nodes.values()):
        return "The store confirms nothing. If that lasts, the guards have too few healthy nodes."
    return "The guards are restoring a majority. If that lasts, the data nodes' logs say why."
