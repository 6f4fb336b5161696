"""The result of a task that is, or was, a row."""

import asyncio
import threading

import freezegun
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from ddq import errors
from ddq.app import App
from ddq.outbox import Outbox
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from tests.outbox.shop import DEBOUNCE, Shop, locked
from tests.outbox.test_sqlalchemy import async_engine

__all__ = ["async_engine"]


def upper(text: str) -> str:
    return text.upper()


def upper_of(engine):
    app = App("shop", outbox=SQLAlchemyOutbox(engine))
    return app, app.task(upper, keep_result=True).options(task_id="a")


def pending():
    return pytest.raises(errors.TaskPending, match="in the outbox")


@pytest.fixture
def shop(engine, ddq_queue, monkeypatch):
    """A shop whose outbox works as it does outside tests."""
    monkeypatch.setattr(Outbox, "observer", None)
    monkeypatch.setattr(Outbox, "databases_of_test", None)
    shop = Shop(engine, ddq_queue.client)
    shop.note = shop.app.task(upper, keep_result=True)
    return shop


def test_a_row_is_pending_before_and_after_its_commit(shop, ddq_queue):
    with Session(shop.engine) as session:
        note = shop.note.options(using=session)
        rolled_back = note.enqueue_on_commit("")
        session.rollback()
        task_id = note.enqueue_on_commit("x")
        with pending():
            shop.note.result(task_id, timeout_s=0)
        session.commit()
    with pending(), freezegun.freeze_time():
        note.result(task_id, timeout_s=0.05)
    with pending():
        asyncio.run(note.result_async(task_id, timeout_s=0.05))
    shop.relay()
    ddq_queue.run(shop.app)
    assert note.result(task_id, timeout_s=0) == "X"
    with pytest.raises(errors.TaskNotFound):
        note.result(rolled_back, timeout_s=60)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_row_that_leaves_during_a_wait_is_not_unknown(shop, ddq_queue, monkeypatch, is_cancelled):
    def find_then_relay(*args, find=shop.app.outbox.find):
        row = find(*args)
        shop.relay()
        ddq_queue.run(shop.app)
        return row

    monkeypatch.setattr(shop.app.outbox, "find", find_then_relay)
    shop.enqueue("a", "x")
    if is_cancelled:
        shop.cancel("a")
        with pytest.raises(errors.TaskCancelled):
            shop.note.result("a", timeout_s=60)
    else:
        assert shop.note.result("a", timeout_s=60) == "X"


def test_the_newest_call_of_an_id_decides(shop, ddq_queue):
    shop.enqueue("a", "first")
    shop.enqueue("a", "conflict")
    shop.relay()
    ddq_queue.run(shop.app)
    with pytest.raises(errors.TaskDead, match=r"rejected.*to replace that task"):
        shop.note.result("a", timeout_s=60)
    shop.enqueue("a", "last", **DEBOUNCE)
    with pending():
        shop.note.result("a", timeout_s=0)
    shop.relay()
    ddq_queue.run(shop.app)
    assert shop.note.result("a", timeout_s=0) == "LAST"


def test_a_rejected_row_says_that_it_hides_a_later_task(shop, ddq_queue):
    shop.enqueue("a", "first")
    shop.enqueue("a", "conflict")
    shop.relay()
    shop.note.options(task_id="a", **DEBOUNCE).enqueue("direct")
    ddq_queue.run(shop.app)
    with pytest.raises(errors.TaskDead, match=r"hides .*`ddq outbox delete`"):
        shop.note.result("a", timeout_s=60)
    shop.table.delete()
    assert shop.note.result("a", timeout_s=60) == "DIRECT"


async def test_an_async_session(shop, async_engine, ddq_queue):
    app, note = upper_of(async_engine)
    async with AsyncSession(async_engine) as session, session.begin():
        await note.options(using=session).enqueue_on_commit_async("x")
        with pending():
            await note.result_async("a", timeout_s=0)
    with pending():
        await note.result_async("a", timeout_s=0)
    with pending():
        note.result("a", timeout_s=0)
    worker = app.worker(ddq_queue.client.client, max_jobs=1, handle_signals=False)
    assert await asyncio.gather(note.result_async("a", timeout_s=60), worker.run()) == ["X", None]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.slow
async def test_a_locked_table_ends_a_wait_as_pending(shop, async_engine, is_async):
    _, note = upper_of(async_engine if is_async else shop.engine)
    with locked(shop.engine):
        with pytest.raises(errors.TaskPending, match="did not reply"):
            note.result("a", timeout_s=0.05)
        with pytest.raises(errors.TaskPending, match="did not reply"):
            await note.result_async("a", timeout_s=0.05)
    with pytest.raises(errors.TaskNotFound):
        await note.result_async("a", timeout_s=60)


@pytest.mark.slow
async def test_a_hanging_database_holds_few_connections(shop):
    queries, is_back = [], threading.Event()

    @sa.event.listens_for(shop.engine, "before_cursor_execute")
    def hang(*_):
        queries.append(threading.current_thread())
        is_back.wait(20)
        is_back.set()

    waits = [shop.note.result_async("a", timeout_s=0) for _ in range(30)]
    ends = await asyncio.gather(*waits, return_exceptions=True)
    is_back.set()
    assert {type(end) for end in ends} == {errors.TaskPending}
    with pytest.raises(errors.TaskNotFound):
        shop.note.result("a", timeout_s=60)
    assert len(queries) <= 4 + 1
    assert all(thread.daemon for thread in queries)


async def test_a_database_in_memory_is_read_on_its_only_connection(shop):
    engine = sa.create_engine("sqlite://")
    _, note = upper_of(engine)
    with engine.begin() as connection:
        outbox_table(sa.MetaData()).create(connection)
        note.options(using=connection).enqueue_on_commit("x")
    with pending():
        note.result("a", timeout_s=0)
    with pending():
        await note.result_async("a", timeout_s=0)
    engine.dispose()


def test_an_error_of_the_database_reaches_the_waiter(shop):
    outbox_table(sa.MetaData()).drop(shop.engine)
    with pytest.raises(sa.exc.DatabaseError, match="ddq_outbox"):
        shop.note.result("a", timeout_s=60)


def test_the_transaction_of_a_test(engine, ddq_queue):
    app, note = upper_of(engine)
    with engine.begin() as connection:
        note.options(using=Session(connection)).enqueue_on_commit("x")
        with pending():
            note.result("a", timeout_s=0)
        ddq_queue.run(app)
        assert note.result("a", timeout_s=0) == "X"


async def test_the_transaction_of_an_async_test(async_engine, ddq_queue):
    app, note = upper_of(async_engine)
    async with async_engine.begin() as connection:
        await note.options(using=connection).enqueue_on_commit_async("x")
        with pending():
            await note.result_async("a", timeout_s=0)
        await ddq_queue.run_async(app)
        assert await note.result_async("a", timeout_s=0) == "X"


def test_a_lookup_needs_no_connection_of_the_pool(shop):
    engine = sa.create_engine(shop.engine.url, pool_size=1, max_overflow=0)
    opened, closed = [], []
    sa.event.listen(engine, "connect", lambda raw, _: opened.append(raw))
    sa.event.listen(engine, "close", lambda raw, _: closed.append(raw))
    _, note = upper_of(engine)
    with engine.connect():
        for wait in (note.result, lambda *a, **k: asyncio.run(note.result_async(*a, **k))):
            with pytest.raises(errors.TaskNotFound):
                wait("a", timeout_s=20)
    engine.dispose()
    assert len(opened) == len(closed) == 2


async def test_an_async_lookup_needs_no_connection_of_the_pool(shop, async_engine):
    engine = create_async_engine(async_engine.url, pool_size=1, max_overflow=0)
    closed = []
    sa.event.listen(engine.sync_engine, "close", lambda raw, _: closed.append(raw))
    _, note = upper_of(engine)
    async with engine.connect():
        with pytest.raises(errors.TaskNotFound):
            await note.result_async("a", timeout_s=20)
    await engine.dispose()
    assert len(closed) == 2


def test_a_lookup_replaces_its_broken_connection(shop):
    engine, opened = sa.create_engine(shop.engine.url), []
    sa.event.listen(engine, "connect", lambda raw, _: opened.append(raw))
    _, note = upper_of(engine)
    for _ in range(2):
        with pytest.raises(errors.TaskNotFound):
            note.result("a", timeout_s=20)
        opened[-1].close()
    engine.dispose()


def test_an_unreachable_database_raises_the_error_of_sqlalchemy(shop, tmp_path):
    _, note = upper_of(sa.create_engine(f"sqlite:///{tmp_path}/missing/db"))
    with pytest.raises(sa.exc.OperationalError):
        note.result("a", timeout_s=20)
