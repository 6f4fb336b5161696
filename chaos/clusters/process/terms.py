"""Reads a store's term from its data nodes, independently of ddq's own code for that."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from chaos.clusters import ClusterError, StoreNode
from chaos.clusters.process.watching import NodeWatcher
from chaos.clusters.resp import ReplyError, as_info, as_list, as_pairs
from chaos.eventually import NotYetError

TERM_KEY = "ddq:term"
_SCRIPT = "return {redis.call('INFO', 'server', 'replication'), redis.call('HGETALL', KEYS[1])}"
_TIMEOUT_S = 0.5


class TermView(NamedTuple):
    """The term of one node's data, and whether the node's process leads it or has joined it."""

    term: int
    leads: bool
    has_joined: bool


async def _view(watcher: NodeWatcher, node: StoreNode) -> TermView | None:
    try:
        reply = await watcher.command(node, "EVAL_RO", _SCRIPT, "1", TERM_KEY, timeout_s=_TIMEOUT_S)
    except (OSError, ReplyError):
        return None
    text, fields = as_list(reply)
    info, stamp = as_info(text), as_pairs(fields)
    leads = info["role"] == "master" and stamp.get("leader") == info["run_id"]
    return TermView(int(stamp.get("term", 0)), leads, info["run_id"] in stamp.get("members", ""))


async def _views(watcher: NodeWatcher, nodes: Sequence[StoreNode]) -> dict[StoreNode, TermView]:
    views = await asyncio.gather(*(_view(watcher, node) for node in nodes))
    return {node: view for node, view in zip(nodes, views, strict=True) if view}


async def find_leader(watcher: NodeWatcher, nodes: Sequence[StoreNode]) -> StoreNode:
    """Return the leader of the highest term; ClusterError unless it and a majority respond."""
    views = await _views(watcher, nodes)
    for node, view in views.items():
        if view.leads and len(views) > len(nodes) // 2 and view.term == max(views.values()).term:
            return node
    raise ClusterError("the store's highest term has no leader")


async def have_joined(watcher: NodeWatcher, nodes: Sequence[StoreNode]) -> bool:
    """Return True if all nodes have joined a term that has a leader, or raise NotYetError."""
    views = await _views(watcher, nodes)
    if missing := [node.name for node in nodes if not (node in views and views[node].has_joined)]:
        raise NotYetError(f"the term lacks {', '.join(missing)}")
    if not any(view.leads for view in views.values()):
        raise NotYetError("the term has no leader")
    return True
