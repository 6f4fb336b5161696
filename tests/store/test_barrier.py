"""The setting data_nodes."""

import pytest

from ddq.store.barrier import DataNodes


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("", DataNodes(1)),
        ("3", DataNodes(3)),
        ("a:1, b:1,c:1", DataNodes(3, frozenset({("a", 1), ("b", 1), ("c", 1)}))),
        ("[::1]:7", DataNodes(1, frozenset({("::1", 7)}))),
    ],
)
def test_data_nodes_are_read(text: str, nodes: DataNodes) -> None:
    assert DataNodes.parse(text) == nodes


@pytest.mark.parametrize("text", ["0", "a", "a:", ":1", "a:1,,b:1", "a:1,a:1", "-3"])
def test_data_nodes_that_cannot_be_read_are_named(text: str) -> None:
    with pytest.raises(ValueError, match=r"^data_nodes .*give HOST:PORT"):
        DataNodes.parse(text)


@pytest.mark.parametrize(("count", "majority"), [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)])
def test_a_majority_includes_the_master(count: int, majority: int) -> None:
    assert DataNodes(count).majority_replicas_count == majority
