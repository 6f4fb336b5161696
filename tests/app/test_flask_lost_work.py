"""No Flask task is acked while its commit is lost, and no finished task runs again needlessly."""

import asyncio
import contextvars
import dataclasses
import gc
import sqlite3
import sys
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, g
from psycopg import sql
from sqlalchemy import orm
from werkzeug.local import LocalProxy

from chaos.clusters.postgres import running_postgres
from ddq.app import App, AppGroup, current_job
from ddq.client import Client
from ddq.worker import AttemptStopped, DeadLetter, Worker
from ddq.worker.integrations import lost_writes
from ddq.worker.integrations.flask_g import warn_of_sharing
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
    g.sessions = {"default": orm.Session(shop.session.get_bind())}
    added, ended = asyncio.Event(), asyncio.Event()

    async def bill():
        session = g.sessions["default"]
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


def test_a_rollback_of_a_session_that_another_task_has_opened_is_logged(
    shop, work, caplog, monkeypatch
):
    monkeypatch.setattr(lost_writes, "_warn_once", warn_of_sharing)  # whatever ran before
    session = orm.scoped_session(orm.sessionmaker(shop.session.get_bind()))
    added, ended = asyncio.Event(), asyncio.Event()

    async def bill():
        session.add(shop.entry(name="invoice"))
        added.set()
        await ended.wait()
        session.commit()

    async def preview():
        await added.wait()
        session.rollback()
        ended.set()

    assert work(bill, preview, concurrency=2) == []
    assert "share a database session that a task has opened" in caplog.text


# Queries and rows of the import

CHANGES = {
    "query": lambda query, _row: setattr(query.one(), "name", "sent"),
    "query twice": lambda query, _row: (setattr(query.one(), "name", "sent"), query.all()),
    "update": lambda query, _row: query.update({"name": "sent"}),
    "statement": lambda query, _row: query.session.execute(sa.text(f"/* a */ {UPDATE}")),
    "row": lambda _query, row: setattr(row, "name", "sent"),
}
WARNING = "has changes that may never be committed"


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


def test_a_failed_attempts_changes_stay_in_a_session_of_the_applications_making(shop, work, caplog):
    make = orm.sessionmaker(shop.session.get_bind())
    with make() as failures:

        def send():
            failures.execute(sa.text(INSERT))
            raise ConnectionError

        def report():
            assert failures.scalar(sa.text("SELECT count(*) FROM entry"))
            make().commit()

        assert [type(each) for each in work(send, report)] == [ConnectionError]
        failures.commit()
    assert (saved(shop), caplog.text.count(WARNING)) == (["invoice"], 1)


@pytest.mark.parametrize("author", ["import", "finished task"])
def test_a_dead_task_rolls_back_no_change_of_other_code(shop, draft, work, caplog, author):
    kept = orm.object_session(draft)

    def note():
        kept.add(shop.entry(name="note"))

    def send():
        draft.name = "sent"
        shop.session.commit()

    errors = work(*([note, send] if author == "finished task" else note() or [send]))
    assert ([type(each) for each in errors], WARNING in caplog.text) == ([DeadLetter], True)
    kept.commit()
    assert "note" in saved(shop)


def test_a_task_that_also_saves_other_rows_is_still_dead(shop, draft, work):
    sa.Table("audit", metadata := sa.MetaData(), sa.Column("id", sa.Integer))
    metadata.create_all(shop.session.get_bind())

    def send():
        draft.name = "sent"
        shop.session.execute(metadata.tables["audit"].insert().values(id=1))
        shop.session.commit()

    assert [type(each) for each in work(send)] == [DeadLetter]


def test_each_of_several_running_tasks_with_a_lost_change_is_dead(shop, work):
    shop.session.add_all(rows := [shop.entry(name=str(each)) for each in range(5)])
    shop.session.commit()
    assert shop.entry.query.all() == rows  # Threads must not load through one session at once.
    together = threading.Barrier(6, timeout=30)

    def task(row):
        def run():
            if row:
                row.name = f"sent {id(row)}"
            together.wait()
            shop.session.commit()
            together.wait()

        return run

    failed = []
    work(*map(task, [*rows, None]), concurrency=6, on_error=lambda job, _: failed.append(job.id))
    assert sorted(failed) == list("01234")
    assert not shop.session.dirty


@pytest.mark.parametrize("flushes", [False, True])
def test_a_deletion_in_the_imports_session_is_noticed(shop, draft, work, flushes):
    kept = orm.object_session(draft)
    errors = work(lambda: (kept.delete(draft), flushes and kept.flush(), shop.session.commit()))
    assert ([type(each) for each in errors], saved(shop)) == ([DeadLetter], ["draft"])


def test_a_change_by_a_thread_that_does_not_know_its_task_is_only_logged(shop, draft, work, caplog):
    def send():
        with ThreadPoolExecutor(1) as thread:
            thread.submit(setattr, draft, "name", "sent")
        shop.session.commit()

    assert draft.name == "draft"
    assert (work(send), draft.name, WARNING in caplog.text) == ([], "sent", True)


def test_the_sessions_of_an_application_that_freezes_its_objects_are_found(shop, draft, work):
    gc.freeze()
    try:
        errors = work(lambda: (setattr(draft, "name", "sent"), shop.session.commit()))
        assert gc.get_freeze_count() > 1000
    finally:
        gc.unfreeze()
    assert [type(each) for each in errors] == [DeadLetter]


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
        shop.session.commit()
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


@pytest.mark.parametrize("how", ["merge", "statement", "own commit"])
def test_a_task_that_saves_a_row_of_the_import_itself_succeeds(shop, work, caplog, how):
    class Counter(orm.declarative_base()):
        __tablename__ = "counter"
        id = sa.Column(sa.Integer, primary_key=True)
        count = sa.Column(sa.Integer)

    Counter.metadata.create_all(shop.session.get_bind())
    shop.session.add(counter := Counter(count=0))
    shop.session.commit()

    def task():
        counter.count += 1
        if how == "merge":
            shop.session.merge(counter)
        elif how == "statement":
            shop.session.execute(sa.update(Counter).values(count=counter.count))
        shop.session.commit()
        if how == "own commit":
            orm.object_session(counter).commit()
        elif counter.count == 2:
            orm.object_session(counter).flush()

    assert work(task, task) == []
    assert (WARNING in caplog.text) == (how != "own commit")
    with shop.web.app_context():
        assert shop.session.get(Counter, 1).count == 2


@pytest.fixture
def point(shop):
    """A model with a composite and a validator, and two rows that no session has loaded."""

    @dataclasses.dataclass
    class Place:
        x: int
        y: int

    class Point(orm.declarative_base()):
        __tablename__ = "point"
        id = sa.Column(sa.Integer, primary_key=True)
        x, y, name = sa.Column(sa.Integer), sa.Column(sa.Integer), sa.Column(sa.Text)
        place = orm.composite(Place, x, y)
        check = staticmethod(lambda: None)

        @orm.validates("name")
        def validate(self, _key, name):
            self.check()
            return name

    Point.metadata.create_all(shop.session.get_bind())
    shop.session.execute(sa.text("INSERT INTO point (id) VALUES (1), (2)"))
    shop.session.commit()
    return Point


def test_a_validator_may_load_the_first_row_of_the_imports_session(shop, point, work):
    point.check = shop.session.query(point).all
    assert work(lambda: setattr(shop.session.get(point, 1), "name", "home")) == []


def test_looking_for_changes_sends_no_statement(shop, point, work):
    row, statements = shop.session.get(point, 1), []
    shop.session.commit()
    sa.event.listen(shop.session.get_bind(), "before_execute", lambda *a: statements.append(a))
    errors = work(lambda: (setattr(row, "name", "home"), shop.session.commit()))
    assert ([type(each) for each in errors], statements) == ([DeadLetter], [])


def test_a_flushed_change_is_lost_whatever_the_own_session_has_written(shop, point, work):
    row = shop.session.get(point, 1)

    def task():
        shop.session.get(point, 2).name = "work"
        shop.session.commit()
        row.name = "home"
        orm.object_session(row).flush()
        shop.session.commit()

    assert [type(each) for each in work(task)] == [DeadLetter]


@pytest.mark.parametrize("fails", [False, True])
def test_a_savepoint_that_was_rolled_back_is_no_loss(shop, draft, work, fails):
    kept = orm.object_session(draft)

    def task():
        with suppress(sa.exc.IntegrityError), kept.begin_nested() as savepoint:
            kept.execute(sa.insert(shop.entry).values(name="draft" if fails else "new"))
            savepoint.rollback()
        shop.session.commit()

    assert work(task) == []


def test_a_session_of_the_same_class_on_another_database_is_not_the_tasks(shop, work):
    class Session(orm.Session): ...

    def task():
        audit.add(shop.entry(name="for the stop hook"))
        Session(shop.session.get_bind()).commit()

    with Session(sa.create_engine("sqlite://")) as audit:
        assert (work(task), len(audit.new)) == ([], 1)


# A task's own sessions


def test_a_task_keeps_no_memory_for_the_rows_that_it_has_flushed(shop, draft, work):
    sizes = []

    def task():
        tracemalloc.start()
        for batch in range(6):
            shop.session.add_all(rows := [shop.entry(name=f"{batch} {n}") for n in range(300)])
            shop.session.flush()
            for row in rows:
                row.name += " sent"
            shop.session.flush()
            shop.session.expunge_all()
            only_ddq = [tracemalloc.Filter(inclusive=True, filename_pattern="*/ddq/worker/*")]
            sizes.append(len(tracemalloc.take_snapshot().filter_traces(only_ddq).traces))
        tracemalloc.stop()

    assert work(task) == []
    assert sizes[-1] - sizes[1] < 300


@pytest.mark.slow
@pytest.mark.parametrize("where", ["own", "import"])
def test_a_statement_need_not_be_a_str(shop, work, caplog, where):
    with running_postgres() as server:
        make = orm.sessionmaker(engine := sa.create_engine(server.url()))

        def task():
            with make() as own:
                statement = sql.SQL("CREATE TABLE {} ()").format(sql.Identifier("of May"))
                (own if where == "own" else kept).connection().exec_driver_sql(statement)
                own.commit()

        with make() as kept:
            assert work(task) == []
        assert sa.inspect(engine).has_table("of May") == (where == "own")
        engine.dispose()
    assert (WARNING in caplog.text) == (where == "import")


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
    ("left", "told"),
    [
        *((each, None) for each in ("nothing", "read")),
        *((each, AttemptStopped) for each in ("row", "change", "flush", "statement", "sqlite")),
    ],
)
def test_a_late_ack_counts_unless_work_was_rolled_back(shop, work, left, told):
    seen, verdicts = [], []
    shop.web.teardown_appcontext(lambda error: seen.append(error and type(error)))
    shop.web.teardown_appcontext(lambda _: "db" in g and g.db.close())

    def task():
        shop.add("invoice")
        shop.session.commit()
        g.db = sqlite3.connect(":memory:")
        if left in {"row", "flush"}:
            shop.add("left for the teardown")
        if left in {"read", "flush"}:
            shop.names()
        elif left == "change":
            shop.entry.query.one().name = "sent"
        elif left == "statement":
            # The same statement again, in a new transaction.
            for end in (shop.session.commit, tuple):
                shop.session.execute(sa.text(UPDATE))
                end()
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
