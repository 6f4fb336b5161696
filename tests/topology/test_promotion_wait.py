"""A server waits for the Sentinel of a planned failover, unless that Sentinel is cut off."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ddq.store.topology import Node
from ddq.store.topology.sentinel import SentinelTopology
from ddq.store.topology.url import parse_store_url

LEADER = Node("127.0.0.1", 1)


def answer(**fields):
    return SimpleNamespace(given={"sentinel": SimpleNamespace(promoted=(LEADER,), **fields)})


@pytest.mark.parametrize(("silent_s", "waits"), [(1.0, True), (2.1, True), (3.0, False)])
async def test_the_wait_outlasts_one_lost_reply_to_info(silent_s, waits):
    topology = SentinelTopology(parse_store_url("sentinel://127.0.0.1:1/mymaster"))
    topology.terms.survey = AsyncMock(return_value=SimpleNamespace(leader=LEADER))
    topology._ask_sentinels = AsyncMock(
        side_effect=[
            answer(is_promoting=True, promoted_silent_s=silent_s),
            answer(is_promoting=False, promoted_silent_s=0.0),
        ]
    )
    await topology._until_promotion_is_seen(LEADER)
    assert topology._ask_sentinels.await_count == 1 + waits
