"""The store check's judgement of the server's settings."""

from __future__ import annotations

from ddq.store.runtime.checks.node_settings import of_priorities
from ddq.store.term import PRIORITY_MARK
from ddq.store.topology import Node


def test_a_guards_mark_is_no_difference_in_priority() -> None:
    first, second = Node("127.0.0.1", 1), Node("127.0.0.1", 2)
    assert not of_priorities({first: "100", second: str(PRIORITY_MARK + 100)})
    assert of_priorities({first: "100", second: str(PRIORITY_MARK + 10)})
