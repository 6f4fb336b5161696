"""Finds the store node that serves a key, given the store's URL.

``parse_store_url`` parses the URL, and ``open_topology`` returns the matching implementation from
``single``, ``sentinel`` or ``cluster``. ``base`` defines their common interface.
"""

from __future__ import annotations

from ddq.store.topology.base import (
    Listener,
    Redirect,
    Replica,
    SentinelState,
    Topology,
    info_fields,
    is_lost_role,
)
from ddq.store.topology.cluster import ClusterTopology
from ddq.store.topology.cluster_report import importing_slots
from ddq.store.topology.node import AddressMap, Node, parse_address_map
from ddq.store.topology.sentinel import SentinelTopology
from ddq.store.topology.single import SingleTopology
from ddq.store.topology.url import FORMS, Access, StoreUrl, StoreUrlError, parse_store_url


def open_topology(url: StoreUrl) -> Topology:
    """Return the topology for a URL. It connects on first use.

    For an embedded store, start its process first and pass the URL of its Unix socket.
    """
    if url.kind == "sentinel":
        return SentinelTopology(url)
    if url.kind == "cluster":
        return ClusterTopology(url)
    return SingleTopology(url.node, url.connector(), url.access.username)


__all__ = [
    "FORMS",
    "Access",
    "AddressMap",
    "ClusterTopology",
    "Listener",
    "Node",
    "Redirect",
    "Replica",
    "SentinelState",
    "SentinelTopology",
    "SingleTopology",
    "StoreUrl",
    "StoreUrlError",
    "Topology",
    "importing_slots",
    "info_fields",
    "is_lost_role",
    "open_topology",
    "parse_address_map",
    "parse_store_url",
]
