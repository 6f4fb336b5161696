"""Direct cancels and reschedules of calls that are still in the outbox."""

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from ddq import errors
from ddq.app import App
from ddq.app.function import CancelResult, RescheduleResult
from ddq.client import OnConflict, TaskState
from ddq.outbox import Outbox, RowState, withdrawal
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox
from ddq.outbox.table import RelayTable
from tests.outbox.shop import DEBOUNCE, HOUR, Crash, Shop, locked


@pytest.fixture
def shop(engine, ddq_queue, monkeypatch):
    """A shop that uses the test queue's server, but reaches its database as in production."""
    for hook in ("observer", "databases_of_test", "on_withdrawn"):
        monkeypatch.setattr(Outbox, hook, None)
    ddq_queue.client.create_topic("shop")
    return Shop(engine, ddq_queue.client)


def waiting(shop):
    return [row.task_id for row in shop.table.rows(RowState.WAITING)]


def claim(shop, duration_ms):
    ids = [row.id for row in shop.table.rows(RowState.WAITING)]
    RelayTable(shop.table.database, "shop").claim(ids, "keep:1", duration_ms)


def send_and_crash(shop):
    def send(requests, deadline_s):
        shop.send(requests, deadline_s)
        raise Crash

    with pytest.raises(Crash):
        shop.relay(send)


def test_a_cancel_deletes_only_its_rows_and_appends_none(shop):
    for task_id, key in [("a", None), ("b", "k"), ("c", "k"), ("d", "other")]:
        shop.enqueue(task_id, key=key)
    shop.note.options(key="k").enqueue("")
    assert shop.note.cancel("a") is CancelResult.CANCELLED
    assert shop.app.cancel_by_key("k").cancelled == 3
    assert shop.note.cancel("unknown") is CancelResult.NOT_FOUND
    assert waiting(shop) == ["d"]


@pytest.mark.parametrize("is_async_engine", [False, True])
@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
async def test_async_cancels(shop, is_async_engine):
    shop.enqueue("a")
    shop.enqueue("b", key="k", **DEBOUNCE)
    url = shop.engine.url.set(drivername="sqlite+aiosqlite")
    caller = Shop(create_async_engine(url, poolclass=sa.NullPool)) if is_async_engine else shop
    assert await caller.note.cancel_async("a") is CancelResult.CANCELLED
    assert (await caller.app.cancel_by_key_async("k")).cancelled == 1
    assert waiting(shop) == []


def test_a_cancel_waits_for_a_relay_that_is_sending(shop, monkeypatch):
    async def let_the_relay_finish(*_):
        shop.expire_claims()
        shop.relay()

    shop.enqueue("a", delay=HOUR)
    claim(shop, 3_600_000)
    with pytest.raises(errors.OutcomeUnknown, match="still sending"):
        shop.note.options(timeout_s=1).cancel("a")
    assert waiting(shop) == ["a"]
    monkeypatch.setattr(withdrawal.BlockingWithdrawal, "_sleep", let_the_relay_finish)
    assert shop.note.cancel("a") is CancelResult.CANCELLED
    assert shop.get("a").state is TaskState.CANCELLED


def test_the_row_and_the_task_of_a_dead_relay_are_both_stopped(shop):
    shop.enqueue("a", delay=HOUR, **DEBOUNCE)
    send_and_crash(shop)
    shop.expire_claims()
    assert shop.note.cancel("a") is CancelResult.CANCELLED
    assert (waiting(shop), shop.get("a").state) == ([], TaskState.CANCELLED)


def test_a_row_that_has_certainly_failed_needs_no_wait(shop):
    shop.enqueue("a")
    shop.relay(lambda *_: [errors.TopicFull("full")])
    shop.sql("UPDATE ddq_outbox SET claimed_until_ms = claimed_until_ms + 3600000")
    assert shop.note.cancel("a") is CancelResult.CANCELLED


def test_no_retry_revives_a_cancelled_call(shop):
    shop.enqueue("a")
    shop.enqueue("b", key="k")
    shop.relay(lambda requests, _: [errors.InvalidArgument("no")] * len(requests))
    shop.note.cancel("a")
    shop.app.cancel_by_key("k")
    assert (shop.table.retry(), shop.table.status().superseded) == ([], 2)


def test_the_row_of_another_function_stays(shop):
    other = shop.app.task(lambda: None, name="other")
    shop.enqueue("a")
    with pytest.raises(errors.WrongFunction, match="a task of note, so other"):
        other.cancel("a")
    assert waiting(shop) == ["a"]
    renamed = App("shop", outbox=shop.app.outbox).task(lambda: None, name="renamed")
    assert renamed.cancel("a") is CancelResult.CANCELLED


@pytest.mark.parametrize(
    ("mode", "state"),
    [
        (OnConflict.DEBOUNCE, TaskState.CANCELLED),
        (OnConflict.REPLACE_IF_SCHEDULED, TaskState.CANCELLED),
        (OnConflict.REPLACE_IF_FINISHED, TaskState.SCHEDULED),
    ],
)
def test_a_cancel_of_a_key_stops_what_its_row_would_replace(shop, mode, state):
    shop.note.options(task_id="a", key="old", delay=HOUR).enqueue("")
    shop.enqueue("a", key="new", on_conflict=mode)
    assert shop.app.cancel_by_key("new").cancelled == 1
    assert (waiting(shop), shop.get("a").state) == ([], state)


def test_the_last_row_of_an_id_decides_its_key(shop):
    for task_id, keys in {"stopped": ("old", "k"), "moved": ("k", "new")}.items():
        for key in keys:
            shop.enqueue(task_id, key=key, **DEBOUNCE)
    shop.app.cancel_by_key("k")
    assert [(row.task_id, row.key) for row in shop.table.rows("waiting")] == [("moved", "new")]


def test_a_row_stays_until_the_task_that_it_replaces_is_cancelled(shop, monkeypatch):
    async def fail(*_):
        return [errors.StoreUnreachable("down")]

    shop.enqueue("a", key="k", **DEBOUNCE)
    monkeypatch.setattr(withdrawal, "send_by", fail)
    with pytest.raises(errors.StoreUnreachable):
        shop.app.cancel_by_key("k")
    assert waiting(shop) == ["a"]


def test_a_task_that_a_row_will_replace_has_no_revision_and_no_due_time(shop):
    revision = shop.note.options(task_id="a", delay=HOUR).enqueue("").revision
    shop.enqueue("a", delay=HOUR, **DEBOUNCE)
    with pytest.raises(errors.RevisionMismatch):
        shop.note.options(expected_revision=revision).cancel("a")
    assert shop.note.reschedule("a", delay=2 * HOUR) is RescheduleResult.NOT_FOUND
    shop.relay()
    assert shop.note.reschedule("a", delay=2 * HOUR) is RescheduleResult.RESCHEDULED


def test_a_rollback_of_the_caller_revives_nothing(shop):
    shop.enqueue("a")
    with shop.engine.connect() as using:
        shop.note.options(using=using, task_id="b").enqueue_on_commit("")
        if shop.engine.name == "sqlite":
            hasty = Shop(sa.create_engine(shop.engine.url, poolclass=sa.NullPool))
            with pytest.raises(errors.OutcomeUnknown, match="one writer"):
                hasty.note.options(timeout_s=1).cancel("a")
            using.rollback()
        shop.note.cancel("a")
    assert waiting(shop) == []


def test_a_cancel_fails_without_its_database(shop):
    # The query that times out ends after the test, and a pool would leave its connection open.
    hasty = Shop(sa.create_engine(shop.engine.url, poolclass=sa.NullPool))
    with locked(shop.engine), pytest.raises(errors.OutcomeUnknown, match="did not reply"):
        hasty.note.options(timeout_s=0.05).cancel("a")
    shop.sql("DROP TABLE ddq_outbox")
    with pytest.raises(sa.exc.DBAPIError, match="call outbox_table"):
        shop.app.cancel_by_key("k")
    down = SQLAlchemyOutbox(sa.create_engine("sqlite:////dev/null/db"))
    with pytest.raises(sa.exc.OperationalError, match="not sent to the server"):
        App("shop", outbox=down).cancel_by_key("k")


def test_a_session_of_another_database_is_rejected(shop, tmp_path):
    url, options = shop.engine.url, {"poolclass": sa.NullPool}
    others = [sa.create_engine(f"sqlite:///{tmp_path}/other", **options)]
    if shop.engine.name == "sqlite":
        (tmp_path / "link").symlink_to(url.database)
        same = sa.create_engine(f"sqlite:///{tmp_path}/link", **options)
        others.append(sa.create_engine("sqlite://", **options))
    else:
        same = sa.create_engine(url.update_query_dict({"application_name": "web"}), **options)
        others.append(sa.create_engine(url.set(database="template1"), **options))
        path = {"options": "-c search_path=tenant"}
        others.append(sa.create_engine(url, connect_args=path, **options))
    for other in others:
        with Session(other) as using, pytest.raises(ValueError, match="another database"):
            shop.note.cancel_on_commit("lost", using=using)
    with same.begin() as using:
        shop.note.cancel_on_commit("kept", using=using)
    assert waiting(shop) == ["kept"]


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
async def test_a_sync_and_an_async_engine_share_a_database(shop):
    url = shop.engine.url.set(drivername="sqlite+aiosqlite")
    made = create_async_engine(url, poolclass=sa.NullPool)
    async with made.begin() as using:
        await shop.note.cancel_on_commit_async("a", using=using)
    with shop.engine.begin() as using:
        Shop(made).note.cancel_on_commit("b", using=using)
    assert waiting(shop) == ["a", "b"]
