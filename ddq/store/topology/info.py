"""Parses INFO, the fallback on managed stores that disable CONFIG or ROLE."""

from __future__ import annotations

import re
from collections.abc import Mapping

from ddq.store.connection import Reply
from ddq.store.topology.node import Node

INFO_REPLICATION = ("INFO", "replication")
_ONLINE_REPLICA = re.compile(
    rb"^slave\d+:ip=([^,]*),port=(\d+),state=online(?:,offset=(\d+))?", re.MULTILINE
)


def info_fields(reply: Reply) -> dict[str, str]:
    """Return the fields of INFO or CLUSTER INFO by name; empty for an error reply."""
    lines = reply.decode(errors="replace").split("\r\n") if isinstance(reply, bytes) else []
    return dict(line.split(":", 1) for line in lines if ":" in line)


def role_from_info(reply: Reply) -> Reply:
    """Convert a reply to INFO into ROLE's format; a missing offset is 0. Pass errors through."""
    fields = info_fields(reply)
    if "role" not in fields:
        return reply
    links = [[host, port, int(acked or 0)] for host, port, acked in _ONLINE_REPLICA.findall(reply)]
    offset = fields.get("master_repl_offset", "")
    return [fields["role"].encode(), int(offset) if offset.isdecimal() else 0, links]


def replica_lags_s(info: Mapping[str, str]) -> dict[Node, int]:
    """Return the time since each replica that has finished its sync last reported.

    A replica that has reconnected can have a second, silent link for another minute.
    """
    lags_s: dict[Node, int] = {}
    for line in (value for name, value in info.items() if name.startswith("slave")):
        fields = dict(pair.partition("=")[::2] for pair in line.split(","))
        port, lag = fields.get("port", ""), fields.get("lag", "")
        if fields.get("state") == "online" and port.isdecimal() and lag.isdecimal():
            node = Node(fields.get("ip", ""), int(port))
            lags_s[node] = min(int(lag), lags_s.get(node, int(lag)))
    return lags_s
