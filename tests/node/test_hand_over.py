"""A hand-over without terms counts replicas, and not their links."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ddq.node.without_terms.hand_over import _order


@pytest.mark.parametrize(("links", "is_ordered"), [("b9 b9", False), ("b4 b9 c9", True)])
async def test_a_dead_link_neither_counts_nor_blocks(links, is_ordered):
    role = [b"master", 9, [[host, "1", offset] for host, offset in links.split()]]
    client = SimpleNamespace(execute_command=AsyncMock(return_value=role))
    assert await _order(client, AsyncMock(), 2) is is_ordered
