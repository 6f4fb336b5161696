"""Spellings of IPv6 addresses in ddq's settings."""

import pytest

from ddq.config import Settings
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.replicas import ReplicaSet, of_replicas
from ddq.store.topology.node import Node, parse_address_map, parse_node

SPELLINGS = ["fd00::a", "FD00::A", "fd00:0:0:0:0:0:0:000a"]


@pytest.mark.parametrize("host", SPELLINGS)
def test_an_address_map_matches_every_spelling(host: str) -> None:
    mapped = parse_address_map(f"[{host}]=any,[{host}]:7=exact:8")
    assert mapped.reach(Node("fd00::a", 7)) == Node("exact", 8)
    assert mapped.reach(Node("fd00::a", 9)) == Node("any", 9)
    assert mapped.reach(Node("fd00::b", 7)) == Node("fd00::b", 7)


@pytest.mark.parametrize("announced", SPELLINGS)
@pytest.mark.parametrize("listed", SPELLINGS)
def test_data_nodes_match_every_spelling(listed: str, announced: str) -> None:
    settings = Settings(data_nodes=f"[{listed}]:1,[{listed}]:2")
    nodes, master = DataNodes.parse(settings.data_nodes), Node(announced, 1)
    assert nodes.unconfigured({(announced, 2), (announced, 3)}) == {(announced, 3)}
    found = ReplicaSet("sentinel", master, (master,), frozenset({Node(announced, 2)}))
    assert of_replicas(found, nodes, settings) == []


def test_missing_brackets_are_named() -> None:
    with pytest.raises(ValueError, match=r"lacks brackets: \[IPV6]:PORT"):
        parse_node("fd00::a:7", 1)
    assert parse_node("[fd00::a]:7", 1) == Node("fd00::a", 7)
