"""The relay of 0.7.0 neither sends a row without its `key_limit` nor loses the row."""

import sys
from pathlib import Path

import pytest

from chaos.systems.ddq.previous_release import COMMITS
from ddq import errors
from ddq.outbox import RowState
from tests.compat.test_data_nodes import source
from tests.compat.version import Version
from tests.outbox.conftest import ddq_address, ddq_queue, engine, postgres
from tests.outbox.shop import Shop

__all__ = ["ddq_address", "ddq_queue", "engine", "postgres", "source"]
pytestmark = [pytest.mark.parametrize("commit", [COMMITS["0.7.0"]]), pytest.mark.timeout(600)]

RETRY_AND_RELAY = """
import sys, sqlalchemy
from ddq.client import SyncClient
from ddq.outbox.background import send_by
from ddq.outbox.relay import Relay
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox
from ddq.outbox.table import RelayTable

(table,) = SQLAlchemyOutbox(sqlalchemy.create_engine(sys.argv[1])).tables("shop")
table.retry()
with SyncClient(sys.argv[2]) as client:
    send = lambda *step: client.run(send_by(client.client, *step))
    relay = Relay(RelayTable(table.database, "shop"), send)
    while relay.run_round():
        pass
"""


def test_a_limited_row_waits_for_a_new_relay(source, engine, ddq_queue):
    shop, limit = Shop(engine, ddq_queue.client), {"key": "k", "key_limit": 2}
    for task_id in ("new retry", "old retry"):
        shop.enqueue(task_id, **limit)
    shop.relay(lambda requests, _: [errors.InvalidArgument("no")] * len(requests))
    shop.table.retry([shop.table.rows(RowState.REJECTED)[0].id])
    shop.enqueue("fresh", **limit)
    shop.enqueue("unlimited", key="k")

    url = engine.url.render_as_string(hide_password=False)
    old = Version("0.7.0", source, Path(sys.executable))
    old.run("the relay", "-c", RETRY_AND_RELAY, url, ddq_queue.address)
    assert shop.client.stats("shop").counts.enqueued == 1
    kept = [[row.task_id for row in shop.table.rows(state)] for state in RowState]
    assert kept == [["new retry", "fresh"], ["old retry"], []]

    shop.table.retry()
    shop.relay()
    assert [shop.get(each).key_limit for each in ("new retry", "old retry", "fresh")] == [2] * 3
