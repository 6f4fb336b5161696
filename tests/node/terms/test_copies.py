"""Which replication links count as silent."""

import pytest

from ddq.node.terms.copies import has_silent_link
from ddq.node.terms.state import NodeState
from ddq.store.term import Stamp

UP = {"master_link_status": "up", "master_last_io_seconds_ago": "3"}
COPY = {"master_sync_in_progress": "1", "master_sync_last_io_seconds_ago": "10"}


def node(address, **info):
    return NodeState(address, None, info, {}, {}, True, Stamp())


@pytest.mark.parametrize(
    ("info", "lag_s", "is_silent"),
    [
        (UP, 3, True),
        (UP, 2, False),
        (UP | {"master_last_io_seconds_ago": "1"}, 30, False),
        (COPY, 0, True),
        (COPY | {"master_sync_last_io_seconds_ago": "9"}, 0, False),
        (COPY | {"async_loading": "1"}, 0, False),
    ],
    ids=["dropped", "idle", "lagging", "dropped copy", "slow copy", "loaded from the socket"],
)
def test_a_link_is_silent_only_if_nothing_passes(info, lag_s, is_silent):
    leader = node("a:1", slave0=f"ip=b,port=1,state=online,offset=1,lag={lag_s}")
    replica = node("b:1", role="slave", master_host="a", master_port="1", **info)
    assert has_silent_link(replica, leader) == is_silent
