"""Sync and async sessions, with a worker's relay and with the test queue."""

import asyncio
import contextlib
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa
import time_machine
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from chaos.eventually import eventually
from ddq.app import App
from ddq.client import Client, TaskState
from ddq.outbox import Outbox, background
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from tests.outbox.shop import HOUR, Shop


@pytest.fixture
async def async_engine(engine):
    name = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+asyncpg"}[engine.name]
    made = create_async_engine(engine.url.set(drivername=name))
    yield made
    await made.dispose()


def texts(queue, shop):
    return [call.arguments["text"] for call in queue.enqueued(shop.note)]


def test_only_committed_requests_take_effect(engine, ddq_queue):
    shop = Shop(engine)
    with orm.Session(engine) as session:
        note = shop.note.options(using=session, delay=HOUR)
        note.enqueue_on_commit("rolled back")
        session.rollback()
        kept = note.enqueue_on_commit("kept")
        with session.begin_nested() as savepoint:
            note.cancel_on_commit(kept)
            savepoint.rollback()
        assert texts(ddq_queue, shop) == []
        session.commit()
    assert [(call.id, call.delay) for call in ddq_queue.enqueued(shop.note)] == [(kept, HOUR)]


def test_the_producer_opens_no_connection_to_ddq(engine, monkeypatch):
    monkeypatch.setattr("ddq.app.connection.SyncClient", None)
    shop = Shop(engine)
    shop.enqueue("a")
    shop.cancel("a")
    shop.cancel_key("k")
    assert shop.table.status().waiting == 3
    assert shop.app.outbox.tables("other")[0].status().waiting == 0


def test_pending_changes_are_written_before_the_row(engine):
    class Order(orm.declarative_base()):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)

    with orm.Session(engine) as session:
        Order.metadata.create_all(session.connection())
        session.add(order := Order())
        Shop(engine).note.options(using=session).enqueue_on_commit("")
        assert order.id == 1


async def test_a_worker_relays_the_rows_of_async_sessions(async_engine, ddq_queue):
    shop = Shop(async_engine)
    async with AsyncSession(async_engine) as session, Client(ddq_queue.address) as client:
        note = shop.note.options(using=session)
        await note.enqueue_on_commit_async("rolled back")
        await session.rollback()
        await note.cancel_on_commit_async(await note.enqueue_on_commit_async("cancelled"))
        for key in "ab":
            await note.options(key=key).enqueue_on_commit_async("cancelled")
        await note.cancel_by_key_on_commit_async("a")
        await shop.app.cancel_by_key_on_commit_async("b", using=session)
        for number in range(20):
            await note.enqueue_on_commit_async(str(number))
        await session.commit()
        await shop.app.worker(client, max_jobs=20, concurrency=1).run()
    assert shop.runs == [str(number) for number in range(20)]
    assert texts(ddq_queue, shop) == []


async def test_a_worker_says_how_to_create_the_table_and_recovers(engine, ddq_queue, caplog):
    shop, metadata = Shop(engine), sa.MetaData()
    shop.sql("DROP TABLE ddq_outbox")
    async with Client(ddq_queue.address) as client:
        working = asyncio.create_task(shop.app.worker(client, max_jobs=1).run())
        await eventually(lambda: "call outbox_table(metadata)" in caplog.text, 60)
        outbox_table(metadata)
        metadata.create_all(engine)
        shop.enqueue("a", "sent")
        await working
    assert shop.runs == ["sent"]


def test_the_test_queue_joins_the_transaction_and_the_clock_of_a_test(engine, ddq_queue):
    shop = Shop(sa.create_engine("postgresql+psycopg://"))  # never connects
    with (
        engine.connect() as connection,
        connection.begin(),
        time_machine.travel(datetime(2020, 1, 1, tzinfo=UTC), tick=False) as clock,
    ):
        with orm.Session(connection) as session, session.begin():
            shop.note.options(using=session, delay=HOUR).enqueue_on_commit("due")
            shop.note.options(using=session, delay=2 * HOUR).enqueue_on_commit("later")
        clock.shift(HOUR)
        ddq_queue.run(shop.app, within=timedelta(0))
    assert shop.runs == ["due"]


async def test_the_test_queue_joins_the_transaction_of_an_async_test(async_engine, ddq_queue):
    shop = Shop(async_engine)
    async with async_engine.begin() as connection:
        await shop.note.options(using=connection).enqueue_on_commit_async("a")
        with pytest.raises(RuntimeError, match="relay_async"):
            texts(ddq_queue, shop)
        await ddq_queue.relay_async()
        assert texts(ddq_queue, shop) == ["a"]
        await shop.note.options(using=connection).enqueue_on_commit_async("b")
        await ddq_queue.run_async(shop.app)
    assert shop.runs == ["a", "b"]


async def test_a_wrong_use_says_what_to_do():
    note = Shop(sa.create_engine("sqlite://")).note
    plain = App("shop").task(note)
    for task, advice in [
        (note, "using is missing; give the session"),
        (note.options(using=orm.sessionmaker()), "sessionmaker; give the session"),
        (note.options(using=AsyncSession()), "await the method's async form"),
        (plain.options(using=orm.Session()), "give it outbox=SQLAlchemyOutbox"),
    ]:
        with pytest.raises(TypeError, match=advice):
            task.enqueue_on_commit("")
    for task, advice in [(note.options(using=orm.Session()), "sync form"), (plain, "an outbox")]:
        with pytest.raises(TypeError, match=advice):
            await task.enqueue_on_commit_async("")
    with pytest.raises(TypeError, match="create_engine"):
        SQLAlchemyOutbox("sqlite://")
    with pytest.raises(TypeError, match="DjangoOutbox"):
        App("shop", outbox=True)


@pytest.mark.parametrize("method", ["enqueue", "prepare", "cancel", "cancel_by_key"])
def test_a_method_that_would_ignore_the_session_is_rejected(engine, ddq_queue, method):
    shop = Shop(engine)
    with orm.Session(engine) as session, session.begin():
        note = shop.note.options(using=session).options(delay=HOUR)
        with pytest.raises(TypeError, match="use enqueue_on_commit"):
            getattr(note, method)("direct")
        note.enqueue_on_commit("row")
    assert texts(ddq_queue, shop) == ["row"]


def test_the_test_queue_leaves_the_rows_of_earlier_tests(engine, ddq_queue, monkeypatch):
    shop = Shop(engine)
    with monkeypatch.context() as earlier_test:
        earlier_test.setattr(Outbox, "observer", None)
        shop.enqueue("a", "left")
    shop.enqueue("a", "mine")
    assert texts(ddq_queue, shop) == ["mine"]


async def test_a_relay_with_a_silent_connection_is_replaced(engine, ddq_queue, monkeypatch, caplog):
    def hang(*_):
        if not hung:
            hung.append(threading.current_thread())
            monkeypatch.setattr(background, "SILENT_S", 0.5)
            reply.wait()

    shop, hung, reply = Shop(engine), [], threading.Event()
    shop.enqueue("a", delay=HOUR)
    sa.event.listen(engine, "before_cursor_execute", hang)
    async with (
        Client(ddq_queue.address) as client,
        background.relaying(contextlib.nullcontext, shop.app.outbox, "shop", client),
    ):
        try:
            await eventually(lambda: hung and not shop.table.status().waiting, 30)
        finally:
            reply.set()
        await eventually(lambda: not hung[0].is_alive(), 30)
    assert "no reply for" in caplog.text
    assert ddq_queue.client.stats("shop").counts.enqueued == 1


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_a_leading_savepoint_rolls_back_if_the_engine_sends_begin(engine):
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    shop = Shop(engine)
    with orm.Session(engine) as session, session.begin_nested():
        shop.note.options(using=session).enqueue_on_commit("")
    assert shop.table.status().waiting == 0


async def test_a_starting_worker_sends_waiting_cancels_first(engine, ddq_queue, monkeypatch):
    monkeypatch.setattr(background, "CATCH_UP_S", None)
    shop = Shop(engine, ddq_queue.client)
    shop.note.options(task_id="due").enqueue("")
    shop.cancel("due")
    sa.event.listen(engine, "before_cursor_execute", lambda *_: time.sleep(0.05))
    async with (
        Client(ddq_queue.address) as client,
        background.relaying(contextlib.nullcontext, shop.app.outbox, "shop", client),
    ):
        assert shop.get("due").state is TaskState.CANCELLED


async def test_a_relay_sends_a_cancel_while_tasks_hold_the_whole_pool(engine, ddq_queue):
    small, connections = sa.create_engine(engine.url, pool_size=1, max_overflow=0), []
    sa.event.listen(small, "connect", lambda raw, _: connections.append(raw))
    sa.event.listen(small, "close", lambda raw, _: connections.remove(raw))
    shop = Shop(engine, ddq_queue.client)
    async with (
        Client(ddq_queue.address) as client,
        background.relaying(contextlib.nullcontext, SQLAlchemyOutbox(small), "shop", client),
    ):
        with small.connect():
            shop.note.options(task_id="timer", delay=HOUR).enqueue("")
            shop.cancel("timer")
            await eventually(lambda: shop.get("timer").state is TaskState.CANCELLED, 30)
            assert len(connections) == 2
    small.dispose()
    await eventually(lambda: not connections, 30)


def test_a_relay_replaces_its_lost_connection(engine):
    table, opened = Shop(engine).table, []
    sa.event.listen(engine, "connect", lambda raw, _: opened.append(raw))
    with table.database.dedicated():
        table.status()
        opened[0].close()
        with pytest.raises(sa.exc.DBAPIError):
            table.status()
        assert table.status().waiting == 0


@pytest.mark.parametrize("pool", [sa.StaticPool, sa.QueuePool])
def test_a_relay_shares_a_database_in_memory(pool):
    engine = sa.create_engine("sqlite://", poolclass=pool)
    outbox_table(sa.MetaData()).create(engine)
    table = Shop(engine).table
    with table.database.dedicated():
        assert table.status().waiting == 0
    engine.dispose()
