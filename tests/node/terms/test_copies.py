"""Which replication links count as silent."""

from dataclasses import replace

import pytest

from ddq.node.guard.copies import has_lost_link, has_silent_link, slow_receivers
from ddq.node.guard.state import NodeState
from ddq.store.sickness import REPORT_SETTING, Sickness
from ddq.store.term import Stamp
from tests.node.terms import observations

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


@pytest.mark.parametrize(
    ("info", "missed_s", "report", "is_lost"),
    [
        pytest.param(UP, {}, "", True, id="dropped"),
        pytest.param(COPY, {}, "", False, id="stalled"),
        pytest.param(COPY, {"a:1": 9}, "", True, id="leader missed"),
        pytest.param(COPY, {"b:1": 9}, "", True, id="receiver missed"),
        pytest.param(COPY, {"b:1": 11}, "", False, id="receiver restarted before the copy"),
        pytest.param(COPY, {"c:1": 0}, "", False, id="another node missed"),
        pytest.param(COPY, {"b:1": 9}, Sickness.SLOW_DISK.report, False, id="slow disk"),
    ],
)
def test_a_copy_that_stands_still_is_lost_only_beside_a_cut(info, missed_s, report, is_lost):
    replica = observations.node("b", "a", info)
    replica = replace(replica, config={**replica.config, REPORT_SETTING: report})
    leader = observations.leader(copying="b" if replica.is_receiving else "")
    assert has_lost_link(replica, observations.group(leader, replica, missed_s=missed_s)) == is_lost


@pytest.mark.parametrize(
    ("still_s", "report", "is_slow"),
    [(0, Sickness.SLOW_DISK.report, True), (1, Sickness.SLOW_DISK.report, False), (0, "", False)],
    ids=["slow", "hanging", "healthy"],
)
def test_a_receiver_is_slow_once_its_copy_has_advanced_on_a_slow_disk(still_s, report, is_slow):
    replica = observations.node("b", "a", COPY | {"master_sync_last_io_seconds_ago": str(still_s)})
    replica = replace(replica, config={**replica.config, REPORT_SETTING: report})
    group = observations.group(observations.leader(copying="b"), replica)
    assert slow_receivers(group, ()) == ({"b:1"} if is_slow else set())
    assert slow_receivers(group, {"b:1", "c:1"}) == ({"b:1"} if report else set())
