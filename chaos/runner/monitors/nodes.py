"""Samples each data node's role, replication links and newest write into the history.

The checks of the safety rules read these samples; see chaos/checker/facts/nodes.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from chaos.clusters import StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.terms import TERM_KEY
from chaos.clusters.resp import ReplyError, as_info, as_list, as_text
from chaos.history.notes import NodeNote, NodeState
from chaos.history.writer import HistoryWriter

PERIOD_S = 0.25
TIMEOUT_S = 0.3
_SCRIPT = """
local last_write_ms = 0
for _, key in ipairs(KEYS) do
  last_write_ms = math.max(last_write_ms, tonumber(redis.call('HGET', key, 'mark_ms')) or 0)
end
local leader, term = unpack(redis.call('HMGET', ARGV[1], 'leader', 'term'))
return {redis.call('INFO', 'server', 'replication'), last_write_ms, leader, term or '0'}
"""
"""A script is atomic, so the role and the data in its reply belong to the same moment."""


async def watch_nodes(cluster: SentinelCluster, writer: HistoryWriter, keys: Sequence[str]) -> None:
    """Sample the configured data nodes until cancelled.

    Args:
        keys: the control hash of every shard of the recorded topics.
    """

    async def record(node: StoreNode) -> None:
        writer.note(node.name, "node", await sample(cluster, node, keys, writer.now_ns()))

    while True:
        await asyncio.gather(asyncio.sleep(PERIOD_S), *map(record, cluster.data))


async def sample(
    cluster: SentinelCluster, node: StoreNode, keys: Sequence[str], asked_ns: int
) -> NodeNote:
    """Query one node. If it does not answer, report the state of its process."""
    before = _process_state(cluster, node)
    command = ("EVAL_RO", _SCRIPT, str(len(keys)), *keys, TERM_KEY)
    try:
        reply = as_list(await cluster.command(node, *command, timeout_s=TIMEOUT_S))
    except ReplyError:
        return NodeNote("unknown", asked_ns)
    except OSError:
        return NodeNote(before if before == _process_state(cluster, node) else "unknown", asked_ns)
    text, last_write_ms, leader, term = reply
    assert isinstance(last_write_ms, int)
    info, names = as_info(text), {each.ip: each.name for each in cluster.data}
    links = [names.get(ip, ip) for ip in _linked_ips(info)]
    state: NodeState = "master" if info["role"] == "master" else "replica"
    if cluster.has_terms and state == "master" and leader != info["run_id"]:
        state = "promoted"
    return NodeNote(state, asked_ns, info["run_id"], links, last_write_ms, int(as_text(term)))


def _process_state(cluster: SentinelCluster, node: StoreNode) -> NodeState:
    if not cluster.alive(node):
        return "stopped"
    return "paused" if cluster.paused(node) else "unknown"


def _linked_ips(info: dict[str, str]) -> list[str]:
    """Return the addresses of a master's online replicas, or of a replica's connected master."""
    if info["role"] != "master":
        return [info["master_host"]] if info["master_link_status"] == "up" else []
    # A replica's line reads "ip=127.0.1.2,port=7000,state=online,...".
    online = (line for line in info.values() if ",state=online," in line)
    return [line.removeprefix("ip=").partition(",")[0] for line in online]
