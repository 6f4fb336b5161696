"""A row keeps its `key_limit`."""

import pytest
import sqlalchemy as sa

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


def mark(shop):
    """Give the row the marked encoding, which stored rows may have."""
    with shop.engine.begin() as connection:
        task = connection.scalar(sa.text("SELECT task FROM ddq_outbox"))
        update = sa.text("UPDATE ddq_outbox SET task = :task, claimed_until_ms = :claim")
        connection.execute(update, {"task": b"\0" + bytes(task), "claim": 1 << 52})


@pytest.mark.parametrize(
    ("key_limit", "stored"),
    [
        (None, b"\n\t\n\x01a\x12\x01pB\x01k\x10\x01"),
        (2, b"\n\x0b\n\x01a\x12\x01pB\x01kH\x02\x10\x01"),
    ],
)
def test_the_stored_form(key_limit, stored):
    task = NewTask(b"p", "a", key="k", key_limit=key_limit)
    columns = columns_of(Request("shop", Kind.ENQUEUE, "a", "k", task))
    assert columns["task"] == stored
    assert "claimed_until_ms" not in columns


def test_a_marked_row_is_sent_with_its_limit(shop):
    mark(shop)
    shop.relay()
    assert (shop.get("a").key_limit, shop.table.status().waiting) == (2, 0)


def test_a_claim_of_a_marked_row_expires_and_excludes_other_relays(shop):
    mark(shop)
    table = RelayTable(shop.table.database, "shop")
    ids = [row.id for row in table.waiting(1)]
    assert [len(table.claim(ids, "r", ms)) for ms in (0, 3_600_000, 0)] == [1, 1, 0]


@pytest.mark.parametrize(
    ("error", "state"),
    [(errors.UpgradeRequired, RowState.WAITING), (errors.OptionIgnored, RowState.REJECTED)],
)
def test_an_unsupported_option_is_reported_and_the_row_is_kept(shop, caplog, error, state):
    shop.relay(lambda *_: [error("no limits")])
    (row,) = shop.table.rows(state)
    assert ("no limits" in row.error, "no limits" in caplog.text) == (True, True)
    assert row.payload == shop.note.payload("")
    shop.table.retry()
    shop.expire_claims()
    shop.relay()
    assert (shop.get("a").key_limit, shop.table.rows(state)) == (2, [])
    assert "clocks" not in caplog.text
