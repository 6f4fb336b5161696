"""Attempts share no session through a context that the import has pushed."""

import asyncio
import contextvars
import re
import sqlite3
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import orm

from ddq.app import App, current_job
from ddq.client import Client, RetryPolicy
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox
from ddq.testing import make_job
from ddq.worker import AttemptStopped
from ddq.worker.integrations.sessions import flask_context
from tools.repo import ROOT


@pytest.fixture
def work(ddq_address, request):
    """Run functions on a real worker, which unlike the test queue isolates attempts."""
    app = App(re.sub(r"\W", "", request.node.name)[-50:], address=ddq_address)

    async def serve(app, **options):
        async with Client(ddq_address) as client:
            await app.worker(client, handle_signals=False, **options).run()

    def run(*functions, app=app, concurrency=1, **options):
        for at, function in enumerate(functions):
            task = app.task(function, name=str(at), retry_policy=RetryPolicy(max_attempts=1))
            task.options(task_id=str(at)).enqueue()
        errors = []
        options.setdefault("on_error", lambda _, error: errors.append(error))
        asyncio.run(serve(app, max_jobs=len(functions) or 1, concurrency=concurrency, **options))
        return errors

    run.app = app
    yield run
    app.close()


@pytest.fixture
def shop(tmp_path):
    web = Flask("shop")
    web.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/shop.db"
    db = SQLAlchemy(web)

    class Entry(db.Model):
        name = db.Column(db.Text, primary_key=True)

    with web.app_context():
        db.create_all()
        yield SimpleNamespace(
            web=web,
            session=db.session,
            entry=Entry,
            add=lambda name: db.session.add(Entry(name=name)),
            names=lambda: db.session.scalars(sa.select(Entry.name)).all(),
        )
        db.session.remove()
        db.engine.dispose()


def test_a_rollback_leaves_the_row_of_another_task(shop, work):
    added, rolled_back = threading.Event(), threading.Event()

    def bill():
        shop.add("invoice")
        added.set()
        assert rolled_back.wait(30)
        shop.session.commit()

    def preview():
        assert added.wait(30)
        shop.session.rollback()
        rolled_back.set()

    assert work(bill, preview, concurrency=2) == []
    assert shop.names() == ["invoice"]


def test_nobody_commits_the_rows_of_a_failed_task_or_of_its_hook(shop, work):
    async def refund():
        shop.add("refund")
        raise ValueError

    async def bill():
        shop.add("invoice")
        shop.session.commit()

    work(refund, bill, on_error=lambda *_: shop.add("report"))
    assert shop.names() == ["invoice"]


def test_attempts_read_g_of_a_start_hook_and_tear_down_only_their_own(work):
    web, closed = Flask("shop"), []
    web.teardown_appcontext(lambda _: closed.append(list(g)))

    @work.app.on_start
    def push():
        web.app_context().push()
        g.tenant = "north"

    def task():
        assert (current_app.name, g.tenant, g.get("user")) == ("shop", "north", None)
        g.user = "ann"

    assert work(task, task) == []
    assert closed == [["user"]] * 2


def test_a_connection_in_g_is_shared_only_with_tasks_that_open_none(shop, work, caplog):
    closed, used = [], []
    shop.web.teardown_appcontext(lambda _: closed.append(getattr(g, "db", None)))

    def careful():
        if "db" not in g:
            g.db = orm.Session()
        used.append(g.db)
        assert "g.db" not in caplog.text

    g.db = orm.Session()
    assert work(careful, lambda: used.append(g.db)) == []
    assert [each is g.db for each in used] == [False, True]
    assert closed == [used[0], None]
    assert "g.db" in caplog.text


def test_teardown_is_told_of_an_attempt_that_is_not_acked(shop, work):
    seen = []
    shop.web.teardown_appcontext(lambda error: seen.append(type(error)))
    work(lambda: 1 / 0, lambda: setattr(current_job(), "saw_stop", True), on_error=None)
    assert seen == [ZeroDivisionError, AttemptStopped]


@pytest.mark.parametrize(
    ("error", "failed_count"),
    [(AttributeError, 0), (TypeError, 0), (ConnectionError, 0), (sqlite3.OperationalError, 1)],
)
def test_a_failing_teardown_leaves_no_session_behind(shop, work, error, failed_count):
    sessions = []

    @shop.web.teardown_appcontext
    def fail(_):
        if "is_task" in g:
            raise error

    def task():
        g.is_task = True
        shop.add("uncommitted")
        sessions.append(shop.session())

    assert len(work(task)) == failed_count
    assert not sessions[0].new


def test_a_failing_teardown_does_not_skip_the_teardown_that_commits(shop, work):
    shop.web.teardown_appcontext(lambda _: shop.session.commit())
    shop.web.teardown_appcontext(lambda _: "is_task" in g and g.request_started)

    def task():
        g.is_task = True
        shop.add("invoice")

    assert work(task) == []
    assert shop.names() == ["invoice"]
    with pytest.raises(AttributeError), shop.web.app_context():
        g.is_task = True


def test_any_error_of_a_commit_in_a_teardown_fails_the_attempt(shop, work):
    shop.web.teardown_appcontext(lambda _: shop.session.commit())

    def task():
        sa.event.listen(shop.session(), "before_commit", lambda _: g.user)

    assert [type(each) for each in work(task)] == [AttributeError]


def test_a_task_may_push_a_context_and_never_pop_it(shop, work):
    sessions = []

    def task():
        for _ in range(2):
            shop.add("uncommitted")
            sessions.append(shop.session())
            shop.web.app_context().push()

    assert work(task) == []
    assert not any(each.new for each in sessions)


def test_an_async_function_continues_the_context_of_its_sync_decorator(shop, work):
    closed = []
    shop.web.teardown_appcontext(lambda _: closed.append(list(g)))

    async def bill():
        shop.add(g.tenant + g.user)
        shop.session.commit()

    def decorated():
        g.user = "/ann"
        shop.add("audit")
        return bill()

    g.tenant = "north"
    assert work(decorated) == []
    assert sorted(shop.names()) == ["audit", "north/ann"]
    assert closed == [["user"]]


def test_a_context_is_torn_down_if_its_async_function_never_starts(shop):
    job = make_job(b"")
    with flask_context(job):
        shop.add("uncommitted")
        session, job.moves_to_loop = shop.session(), True
    assert session.new
    del job
    assert not session.new


def test_teardown_leaves_the_threads_session_to_other_async_tasks(shop, work):
    session = orm.scoped_session(orm.sessionmaker(shop.session.get_bind()))
    shop.web.teardown_appcontext(lambda _: session.remove())
    added, finished = asyncio.Event(), asyncio.Event()

    async def bill():
        session.execute(sa.text("INSERT INTO entry VALUES ('invoice')"))
        added.set()
        await finished.wait()
        session.commit()

    async def ping():
        await added.wait()
        finished.set()

    assert work(bill, ping, concurrency=2) == []
    assert shop.names() == ["invoice"]


def test_an_async_tasks_connection_in_g_is_closed_in_its_thread(shop, work):
    shop.web.teardown_appcontext(lambda _: "db" in g and g.db.close())

    async def task():
        g.db = sqlite3.connect(":memory:")

    assert work(task) == []


@pytest.mark.usefixtures("shop")
def test_the_error_hook_reads_g_of_its_attempt(work):
    def task():
        g.user, g.db = "ann", orm.Session()
        raise ValueError

    seen = []
    work(task, on_error=lambda *_: seen.append((g.get("user"), g.get("db"))))
    assert seen == [("ann", None)]


def test_the_error_hook_saves_only_its_own_changes_to_the_rows_of_its_attempt(shop, work):
    def task():
        shop.add("invoice")
        shop.add("order")
        g.invoice, g.order = shop.session.new
        shop.session.commit()
        g.order.name = "uncommitted"
        raise ValueError

    def hook(*_):
        g.invoice.name = "failed"
        shop.session.commit()

    work(task, on_error=hook)
    assert sorted(shop.names()) == ["failed", "order"]


@pytest.mark.usefixtures("shop")
def test_get_finds_a_shared_connection_in_g(work):
    g.legacy, seen = orm.Session(), []
    assert work(lambda: seen.extend([g.get("legacy"), g.get("other", 7)])) == []
    assert seen == [g.legacy, 7]


@pytest.mark.parametrize("keeps_row", [True, False])
def test_a_row_that_the_import_keeps_is_named(shop, work, caplog, keeps_row):
    shop.add("counter")
    _kept = list(shop.session) if keeps_row else []
    shop.session.commit()
    work(lambda: None)
    assert ("rows of Entry" in caplog.text) == keeps_row


def test_tasks_of_the_test_queue_see_the_session_of_the_test(shop, app, ddq_queue):
    seen = []
    shop.add("uncommitted")
    app.task(lambda: seen.extend(shop.names()), name="read").enqueue()
    ddq_queue.run(app)
    assert seen == ["uncommitted"]


@pytest.mark.parametrize("where", ["hook", "dict", "registry", "middleware"])
def test_a_session_in_another_context_variable_is_named(work, caplog, where):
    variable = contextvars.ContextVar("unit_of_work")

    def middleware(_job):
        with orm.Session() as session:
            variable.set(session)
            yield

    with closing(sqlite3.connect(":memory:")) as connection:
        values = {
            "hook": orm.Session(),
            "dict": {"default": connection},
            "registry": orm.scoped_session(orm.sessionmaker()),
        }
        if where in values:
            work.app.on_start(lambda: variable.set(values[where]))
        else:
            work.app.middleware(middleware)
        assert work(lambda: variable.get() and None) == []
    assert ("unit_of_work" in caplog.text) == (where in {"hook", "dict"})


def test_an_outbox_without_an_engine_says_what_to_call():
    outbox = SQLAlchemyOutbox()
    task = App("shop", outbox=outbox).task(lambda: None).options(using=orm.Session())
    for use in (task.enqueue_on_commit, lambda: outbox.tables("shop")):
        with pytest.raises(RuntimeError, match=r"call outbox.bind\(engine\)"):
            use()
    with pytest.raises(TypeError, match="create_engine"):
        SQLAlchemyOutbox(None)


def test_the_factory_of_the_manual(work, tmp_path, monkeypatch):
    page = (ROOT / "docs" / "PYTHON.md").read_text()
    factory, worker = re.findall(
        r"<!-- tested: flask \w+ -->\n```python\n(.*?)```", page, re.DOTALL
    )
    monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", f"sqlite:///{tmp_path}/shop.db")
    names = {"__name__": __name__}

    def run():
        exec(factory + worker.partition("\n")[2], names)  # noqa: S102 - the page's own example
        db = names["db"]
        db.create_all()
        assert current_app.test_client().post("/invoices").json == {"id": 1}
        assert work(app=names["tasks"]) == []
        with current_app.app_context():
            assert db.session.get(names["Invoice"], 1).is_sent
        db.session.remove()
        db.engine.dispose()

    contextvars.copy_context().run(run)
