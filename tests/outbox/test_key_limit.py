"""A row keeps its `key_limit`. tests/compat/test_old_relay.py runs the relay of 0.7.0."""

import pytest

from ddq import errors
from ddq.client import NewTask
from ddq.deferred.requests import Kind, Request
from ddq.outbox import RowState
from ddq.outbox.rows import columns_of
from ddq.outbox.table import RelayTable
from tests.outbox.shop import Shop


@pytest.fixture
def shop(engine, ddq_queue):
    shop = Shop(engine, ddq_queue.client)
    shop.enqueue("a", key="k", key_limit=2)
    return shop


def test_a_row_without_a_limit_has_the_bytes_of_0_7():
    columns = columns_of(Request("shop", Kind.ENQUEUE, "a", "k", NewTask(b"p", "a", key="k")))
    assert columns["task"] == b"\n\t\n\x01a\x12\x01pB\x01k\x10\x01"
    assert "claimed_until_ms" not in columns


def test_a_claim_expires_and_excludes_other_relays(shop):
    table = RelayTable(shop.table.database, "shop")
    ids = [row.id for row in table.waiting(1)]
    assert [len(table.claim(ids, "r", ms)) for ms in (0, 3_600_000, 0)] == [1, 1, 0]


@pytest.mark.parametrize(
    ("error", "state"),
    [(errors.UpgradeRequired, RowState.WAITING), (errors.OptionIgnored, RowState.REJECTED)],
)
def test_an_old_store_or_server_is_reported_and_the_row_is_kept(shop, caplog, error, state):
    shop.relay(lambda *_: [error("too old")])
    (row,) = shop.table.rows(state)
    assert ("too old" in row.error, "too old" in caplog.text) == (True, True)
    assert row.payload == shop.note.payload("")
    shop.table.retry()
    shop.expire_claims()
    shop.relay()
    assert (shop.get("a").key_limit, shop.table.rows(state)) == (2, [])
    assert "clocks" not in caplog.text
