"""No Flask task is acked while its commit is lost, and no finished task runs again needlessly."""

import asyncio
import contextvars
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, g
from sqlalchemy import orm
from werkzeug.local import LocalProxy

from ddq.app import App, AppGroup, current_job
from ddq.client import Client
from ddq.worker import AttemptStopped, DeadLetter, Worker
from tests.app.test_env_file import work as command
from tests.app.test_flask import shop, work

__all__ = ["command", "shop", "work"]

INSERT = "INSERT INTO entry VALUES ('invoice')"
UPDATE = "UPDATE entry SET name = 'sent'"


def saved(shop):
    with shop.web.app_context():
        return sorted(shop.names())


@pytest.fixture
def draft(shop):
    """A saved row, which the import keeps."""
    shop.session.add(row := shop.entry(name="draft"))
    shop.session.commit()
    return row


# Looking at the application


def test_the_start_of_a_worker_runs_no_code_of_the_application(work):
    calls = []

    class Spy:
        session = property(lambda _: calls.append("property"))

        def __getattr__(self, name):
            calls.append(name)

    class Web(Flask):
        def app_context(self):
            calls.append("context")
            return super().app_context()

    web = Web("shop")
    web.extensions["sqlalchemy"] = Spy()
    with web.app_context():
        g.spy, g.lazy, g.nested = Spy(), LocalProxy(lambda: calls.append("proxy")), {"a": Spy()}
        calls.clear()
        assert work(lambda: 1 / 0, on_error=None) == []
    assert calls == ["context"]


def test_a_scope_function_is_not_called_outside_tasks(shop, work):
    database = SimpleNamespace(session=orm.scoped_session(orm.sessionmaker(), current_job))
    shop.web.extensions["sqlalchemy"] = database
    assert work(lambda: None) == []


# Sessions in g


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    "holder",
    [
        lambda session: {"default": session},
        lambda session: [session],
        lambda session: SimpleNamespace(session=session),
        lambda session: type("Unit", (), {"__init__": lambda s: setattr(s, "a", {1: session})})(),
    ],
    ids=["dict", "list", "namespace", "dict in an object"],
)
def test_a_task_opens_its_own_sessions_beside_those_in_a_value_of_g(work, holder):
    g.state, g.cache, g.pool = holder(orm.Session()), {}, SimpleNamespace(idle=[orm.Session()])
    seen = []

    def task():
        seen.extend([g.state, "pool" in g, g.setdefault("state", "own")])
        g.setdefault("cache", {})["rate"] = 7

    assert work(task) == []
    assert (seen, g.cache) == ([g.state, True, "own"], {"rate": 7})


@pytest.mark.usefixtures("shop")
def test_tasks_that_share_a_connection_in_g_do_not_wait_for_each_other(work):
    both = threading.Barrier(2, timeout=5)
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as g.ledger:
        assert work(*[lambda: g.ledger and both.wait()] * 2, concurrency=2) == []


@pytest.mark.parametrize("end", ["rollback", "close", "commit"])
@pytest.mark.parametrize("write", ["row", "statement"])
def test_a_task_fails_if_another_discards_its_write(shop, work, write, end):
    g.sessions, engine = {}, shop.session.get_bind()
    added, ended = asyncio.Event(), asyncio.Event()

    async def bill():
        session = g.sessions["default"] = orm.Session(engine)
        if write == "row":
            session.add(shop.entry(name="invoice"))
        else:
            session.execute(sa.text(INSERT))
        added.set()
        await ended.wait()
        session.commit()

    async def preview():
        await added.wait()
        getattr(g.sessions["default"], end)()
        ended.set()

    errors = work(bill, preview, concurrency=2)
    assert (len(errors), saved(shop)) == ((0, ["invoice"]) if end == "commit" else (1, []))
    assert all("another task has rolled back" in str(each) for each in errors)


# Queries and rows of the import

CHANGES = {
    "query": lambda query, _row: setattr(query.one(), "name", "sent"),
    "query twice": lambda query, _row: (setattr(query.one(), "name", "sent"), query.all()),
    "update": lambda query, _row: query.update({"name": "sent"}),
    "statement": lambda query, _row: query.session.execute(sa.text(f"/* a */ {UPDATE}")),
    "row": lambda _query, row: setattr(row, "name", "sent"),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("flask_context", ["per-attempt", "shared"])
def test_a_change_in_the_imports_session_is_saved_or_fails(
    shop, draft, work, change, flask_context
):
    query = shop.entry.query.filter_by(name="draft")
    assert query.count() == 1

    def send():
        CHANGES[change](query, draft)
        shop.session.commit()

    def bill():
        shop.add("invoice" if query.count() else "second invoice")
        shop.session.commit()

    errors = work(send, bill, flask_context=flask_context)
    if flask_context == "shared":
        assert (errors, saved(shop)) == ([], ["second invoice", "sent"])
    else:
        assert ([type(each) for each in errors], saved(shop)) == (
            [DeadLetter],
            ["draft", "invoice"],
        )
        assert "--flask-context shared" in str(errors[0])


@pytest.mark.usefixtures("draft")
def test_a_retry_does_not_see_the_failed_attempts_changes_in_the_imports_session(shop, work):
    query, counts = shop.entry.query.filter_by(name="draft"), []

    def send():
        counts.append(query.update({"name": "sent"}))
        raise ConnectionError

    work(send, send)
    assert counts == [1, 1]


def test_a_retry_is_not_acked_on_the_failed_attempts_changes_in_another_session(shop, work):
    make = orm.sessionmaker(shop.session.get_bind())
    with make() as kept:

        def send():
            if not kept.scalar(sa.text("SELECT count(*) FROM entry")):
                kept.execute(sa.text(INSERT))
                raise ConnectionError
            make().commit()

        assert [type(each) for each in work(send, send)] == [ConnectionError, DeadLetter]


def test_a_write_in_a_transaction_of_the_import_is_noticed(shop, work):
    make = orm.sessionmaker(shop.session.get_bind())
    with make() as kept:
        kept.execute(sa.text("SELECT 1"))
        errors = work(lambda: (kept.execute(sa.text(INSERT)), make().commit()))
    assert [type(each) for each in errors] == [DeadLetter]


@pytest.mark.parametrize(
    ("statement", "is_lost"),
    [
        (f"WITH a AS (SELECT 1) {INSERT}", True),
        (f"-- select\n{INSERT}", True),
        ("CREATE TABLE other (a)", True),
        ("WITH a AS (SELECT 1 AS updated) SELECT * FROM a", False),
        ("/* insert */ select 1", False),
        ("autocommit", False),
    ],
)
def test_only_a_statement_that_awaits_a_commit_counts_as_a_change(shop, work, statement, is_lost):
    make = orm.sessionmaker(shop.session.get_bind())
    with make() as kept:
        if statement == "autocommit":
            kept.connection(execution_options={"isolation_level": "AUTOCOMMIT"})
            statement = INSERT
        else:
            kept.execute(sa.text("BEGIN"))
        assert len(work(lambda: (kept.execute(sa.text(statement)), make().commit()))) == is_lost


@pytest.mark.parametrize("undo", ["expire", "expunge", "restore", "reattach"])
def test_a_change_that_the_task_has_undone_is_no_loss(shop, draft, work, undo):
    kept = orm.object_session(draft)

    def preview():
        name, draft.name = draft.name, "preview"
        if undo in {"expire", "expunge"}:
            getattr(kept, undo)(draft)
        else:
            draft.name = name
        if undo == "reattach":
            kept.expunge(draft)
            kept.add(draft)
        shop.session.commit()

    assert work(preview) == []


def test_a_change_that_another_task_has_flushed_is_still_lost(shop, draft, work):
    query, changed, flushed = shop.entry.query, asyncio.Event(), asyncio.Event()

    async def send():
        draft.name = "sent"
        changed.set()
        await flushed.wait()
        shop.session.commit()

    async def count():
        await changed.wait()
        query.count()
        flushed.set()

    assert [type(each) for each in work(send, count, concurrency=2)] == [DeadLetter]


def test_only_the_task_with_the_lost_change_fails(shop, draft, work):
    changed, billed = threading.Event(), threading.Event()

    def send():
        draft.name = "sent"
        changed.set()
        assert billed.wait(30)
        shop.session.commit()

    def bill():
        assert changed.wait(30)
        shop.add("invoice")
        shop.session.commit()
        billed.set()

    failed = []
    work(send, bill, concurrency=2, on_error=lambda job, _: failed.append(job.id))
    assert (failed, saved(shop)) == (["0"], ["draft", "invoice"])


@pytest.mark.parametrize("how", ["merge", "own commit"])
def test_a_task_that_saves_a_row_of_the_import_itself_succeeds(shop, work, how):
    class Counter(orm.declarative_base()):
        __tablename__ = "counter"
        id = sa.Column(sa.Integer, primary_key=True)
        count = sa.Column(sa.Integer)

    Counter.metadata.create_all(shop.session.get_bind())
    shop.session.add(counter := Counter(count=0))
    shop.session.commit()

    query = shop.session.query(Counter)

    def task():
        query.one().count += 1
        if how == "merge":
            shop.session.merge(counter)
        shop.session.commit()
        if how == "own commit":
            orm.object_session(counter).commit()

    assert work(task, task) == []
    with shop.web.app_context():
        assert shop.session.get(Counter, 1).count == 2


# Async teardown functions


@pytest.mark.parametrize(("error", "failed_count"), [(KeyError, 0), (sqlite3.OperationalError, 1)])
def test_an_async_teardown_runs_in_the_loop_of_its_async_task(shop, work, error, failed_count):
    closed, failed, g.client = [], [], "shared"

    @shop.web.teardown_appcontext
    async def close(_):
        await asyncio.sleep(0)
        if "loop" in g:
            closed.append((g.pop("loop") is asyncio.get_running_loop(), "client" in g))
            raise error

    async def task():
        g.loop = asyncio.get_running_loop()

    work(task, on_error=lambda *_: failed.append(setattr(g, "loop", asyncio.get_running_loop())))
    assert (closed, len(failed)) == ([(True, False)] * (1 + failed_count), failed_count)


def test_a_stop_request_does_not_interrupt_an_async_teardown(shop, work):
    closed, verdicts = [], []

    @shop.web.teardown_appcontext
    async def close(_):
        if "job" in g:
            while not g.job._is_lost:  # noqa: ASYNC110 - the event would count as a stop
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.05)
            closed.append(True)

    async def task():
        g.job = current_job()

    limit = timedelta(seconds=0.5)
    work(task, max_run=limit, on_settled=lambda _, verdict: verdicts.append(verdict.value))
    assert (closed, verdicts) == ([True], ["acked"])


# Late acks


@pytest.mark.parametrize(
    ("left", "told"), [("nothing", None), ("row", AttemptStopped), ("sqlite", AttemptStopped)]
)
def test_a_late_ack_counts_unless_work_was_rolled_back(shop, work, left, told):
    seen, verdicts = [], []
    shop.web.teardown_appcontext(lambda error: seen.append(error and type(error)))

    def task():
        shop.add("invoice")
        shop.session.commit()
        g.db = sqlite3.connect(":memory:")
        if left == "row":
            shop.add("left for the teardown")
        elif left == "sqlite":
            g.db.execute("BEGIN")
        current_job().is_given_up = True

    work(task, on_settled=lambda _, verdict: verdicts.append(verdict.value))
    assert (seen, verdicts) == ([told], ["released" if told else "acked"])


def test_teardown_commits_nothing_for_an_attempt_that_was_already_reported(shop, work):
    seen = []
    shop.web.teardown_appcontext(lambda error: seen.append(type(error)))
    work(lambda: vars(current_job()).update(is_given_up=True, was_reported_early=True))
    assert seen == [AttemptStopped]


# The shared context


@pytest.mark.parametrize("variable", [True, False])
def test_attempts_and_hooks_can_share_the_pushed_context(shop, work, monkeypatch, variable):
    closed, g.count = [], 0
    shop.web.teardown_appcontext(closed.append)
    monkeypatch.setenv("DDQ_FLASK_CONTEXT", "shared" if variable else "per-attempt")

    def count(_job=None, _error=None):
        g.count += 1

    work(count, lambda: 1 / 0, on_error=count, flask_context=None if variable else "shared")
    assert (g.count, closed) == (2, [])


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    ("is_async", "options", "warns"),
    [
        (True, {"concurrency": 2}, True),
        (False, {"concurrency": 2}, False),
        (True, {"concurrency": 1}, False),
        (True, {"concurrency": 2, "flask_context": "shared"}, False),
    ],
)
def test_a_worker_that_async_tasks_can_freeze_warns(work, caplog, is_async, options, warns):
    async def deliver(): ...

    group = AppGroup(App("idle"), work.app)
    work.app.task(deliver if is_async else lambda: None, name="deliver").enqueue()
    work(app=group, **options)
    assert ("plain def, or else give --flask-context shared" in caplog.text) == warns


def test_a_wrong_flask_context_is_rejected(command, capfd):
    async def make():
        async with Client("unix:unused") as client:
            Worker(client, "mail", print, flask_context=True)

    with pytest.raises(ValueError, match="flask_context is True; give per-attempt or shared"):
        contextvars.Context().run(asyncio.run, make())
    assert command({"DDQ_FLASK_CONTEXT": "one"}) is None
    assert "DDQ_FLASK_CONTEXT is 'one'; give" in capfd.readouterr().err
    assert command({}, "--flask-context one") is None
    assert "--flask-context is 'one'; give" in capfd.readouterr().err
    assert command({"DDQ_FLASK_CONTEXT": "one"}, "--flask-context shared") is not None


# Parallel work


def test_the_threads_of_one_task_may_commit_sessions_at_once(work, shop):
    make = orm.sessionmaker()

    def change():
        for _ in range(150):
            with make() as session:
                session.add(row := shop.entry(name="row"))
                session.expunge(row)
                session.commit()

    def task():
        with ThreadPoolExecutor(8) as threads:
            runs = [threads.submit(contextvars.copy_context().run, change) for _ in range(8)]
        for each in runs:
            each.result()

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        assert work(task) == []
    finally:
        sys.setswitchinterval(interval_s)
