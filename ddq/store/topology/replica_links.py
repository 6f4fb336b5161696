"""Reads a node's replicas from its INFO, which has a line for each link."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.store.topology.node import Node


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
