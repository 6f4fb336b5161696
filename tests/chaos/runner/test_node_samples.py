"""A sample of a data node states only what the node or its process showed."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from chaos.clusters import NodeKind, StoreNode
from chaos.clusters.resp import ReplyError
from chaos.history.notes import NodeNote
from chaos.runner.monitors.nodes import sample

DATA = [StoreNode(f"d{n}", NodeKind.DATA, f"h{n}", f"127.0.1.{n}", 7000) for n in (1, 2, 3)]
MASTER = """run_id:a
role:master
slave0:ip=127.0.1.2,port=7000,state=wait_bgsave,offset=0,lag=0
slave1:ip=127.0.1.3,port=7000,state=online,offset=9,lag=0
"""
REPLICA = "run_id:a\nrole:slave\nmaster_host:127.0.1.2\nmaster_link_status:"


@pytest.mark.parametrize(
    ("reply", "paused", "expected"),
    [
        (["run_id:a\nrole:master", 7, "b", "4"], [False], NodeNote("promoted", 1, "a", [], 7, 4)),
        ([MASTER, 7, "a", "4"], [True], NodeNote("master", 1, "a", ["d3"], 7, 4)),
        ([REPLICA + "up", 7, "a", "4"], [False], NodeNote("replica", 1, "a", ["d2"], 7, 4)),
        ([REPLICA + "down", 7, "a", "4"], [False], NodeNote("replica", 1, "a", [], 7, 4)),
        (ReplyError("LOADING"), [True, True], NodeNote("unknown", 1)),
        (TimeoutError(), [True, True], NodeNote("paused", 1)),
        (TimeoutError(), [True, False], NodeNote("unknown", 1)),
        (TimeoutError(), [False, True], NodeNote("unknown", 1)),
    ],
)
async def test_a_sample_reports_the_reply_or_an_unchanged_process(reply, paused, expected):
    cluster = SimpleNamespace(
        data=DATA,
        has_terms=True,
        command=AsyncMock(side_effect=[reply]),
        alive=lambda _: True,
        paused=Mock(side_effect=paused),
    )
    assert await sample(cluster, DATA[0], ["key"], 1) == expected
