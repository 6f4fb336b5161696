"""An attempt runs as a view of the Flask application whose context is pushed."""

import asyncio
import contextvars
import re
import sqlite3
import threading
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, appcontext_pushed, current_app, g, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import orm

from ddq.app import App, AppGroup, current_job
from ddq.client import Client, RetryPolicy, SyncClient, TaskState
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from ddq.worker import AttemptStopped, DeadLetter, Retry, Snooze
from tools.repo import ROOT


@pytest.fixture
def work(ddq_address, request):
    """Run functions on a real worker, which unlike the test queue isolates attempts."""
    app = App(re.sub(r"\W", "", request.node.name)[-50:], address=ddq_address)

    async def serve(app, **options):
        async with Client(ddq_address) as client:
            run.worker = app.worker(client, handle_signals=False, **options)
            await run.worker.run()

    def run(*functions, app=app, concurrency=1, attempts=1, **options):
        policy = RetryPolicy(max_attempts=attempts)
        for at, function in enumerate(functions):
            task = app.task(function, name=str(at), retry_policy=policy)
            task.options(task_id=str(at)).enqueue()
        errors = []
        options.setdefault("on_error", lambda _, error: errors.append(error))
        options.setdefault("max_jobs", len(functions) or 1)
        asyncio.run(serve(app, concurrency=concurrency, **options))
        return errors

    run.app = app
    yield run
    app.close()


@contextmanager
def make_shop(url):
    web = Flask("shop")
    web.config["SQLALCHEMY_DATABASE_URI"] = url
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


@pytest.fixture
def shop(tmp_path):
    with make_shop(f"sqlite:///{tmp_path}/shop.db") as made:
        yield made


def verdicts_of(work, *functions, **options):
    found = []
    work(*functions, on_settled=lambda _, verdict: found.append(verdict.value), **options)
    return found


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


@pytest.mark.parametrize("kind", ["app_context", "test_request_context"])
def test_each_attempt_has_an_empty_g_in_the_application_of_a_start_hook(work, kind):
    web, closed = Flask("shop"), []
    web.teardown_appcontext(lambda _: closed.append(list(g)))

    @work.app.on_start
    def push():
        Flask("other").app_context().push()
        getattr(web, kind)().push()
        g.tenant = "north"

    def task():
        assert (current_app.name, list(g)) == ("shop", [])
        assert bool(request) == (kind == "test_request_context")
        g.user = "ann"

    assert work(task, task) == []
    assert closed == [["user"]] * 2


def test_a_receiver_of_flasks_signal_fills_g_for_tasks_and_hooks(shop, work):
    seen = []

    def task():
        seen.append(g.tenant)
        raise ValueError

    with appcontext_pushed.connected_to(lambda _: setattr(g, "tenant", "north"), shop.web):
        work(task, on_error=lambda *_: seen.append(g.tenant))
    assert seen == ["north"] * 2


def test_without_a_pushed_context_async_tasks_share_the_workers_loop(work):
    threads = []

    async def task():
        threads.append(threading.current_thread())

    assert contextvars.Context().run(work, task) == []
    assert threads == [threading.current_thread()]


@pytest.mark.usefixtures("shop")
def test_an_async_task_may_block_while_another_runs(work):
    both = threading.Barrier(2, timeout=30)

    async def task():
        both.wait()

    assert work(task, task, concurrency=2) == []


@pytest.mark.parametrize("is_async", [False, True])
def test_middleware_runs_inside_the_context(shop, work, is_async):
    seen = []
    shop.web.teardown_appcontext(lambda _: seen.append(g.get("user")))

    def transaction(_job):
        g.user = "ann"
        yield
        shop.session.commit()

    async def transaction_async(job):
        for _ in transaction(job):
            yield

    async def task():
        shop.add(g.user)

    work.app.middleware(transaction_async if is_async else transaction)
    assert work(task) == []
    assert (seen, shop.names()) == (["ann"], ["ann"])


@pytest.mark.usefixtures("shop")
def test_an_async_task_of_a_group_enqueues_and_returns_a_result(work):
    other = App(f"{work.app.topic}-other", address=work.app.address)

    @work.app.task(keep_result=True)
    async def double(number: int) -> int:
        await double.options(task_id="next").enqueue_async(number + 1)
        return number * 2

    task_id = double.enqueue(4).id
    assert work(app=AppGroup(other, work.app)) == []
    assert double.result(task_id, timeout_s=30) == 8


@pytest.mark.parametrize("swallows", [False, True])
@pytest.mark.parametrize("cause", ["max_run", "stop"])
def test_an_async_task_is_cancelled_and_its_teardown_is_told(shop, work, cause, swallows):
    seen = []
    shop.web.teardown_appcontext(lambda error: seen.append(type(error)))

    async def task():
        if cause == "stop":
            work.worker.stop(now=True)
        try:
            with suppress(*[asyncio.CancelledError] * swallows):
                await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            seen.append("cleaned up")

    limit = timedelta(milliseconds=50) if cause == "max_run" else None
    verdicts = verdicts_of(work, task, attempts=2, max_run=limit, on_error=None)
    assert verdicts == ["nacked" if limit else "released"]
    assert seen == ["cleaned up", AttemptStopped]


@pytest.mark.usefixtures("shop")
def test_an_async_task_that_finishes_without_seeing_the_stop_request_is_acked(work):
    async def task():
        await asyncio.sleep(0)
        work.worker.stop(now=True)
        while not current_job()._is_lost:
            threading.Event().wait(0.01)

    assert verdicts_of(work, task) == ["acked"]


def test_a_series_goes_on_after_a_failing_teardown(shop, work, ddq_address):
    shop.web.teardown_appcontext(lambda _: "is_task" in g and g.request_started)
    task = work.app.task(lambda: setattr(g, "is_task", True), name="remind")
    task.options(task_id="series", every=timedelta(hours=1), delay=timedelta(0)).enqueue()
    assert [type(each) for each in work()] == [DeadLetter]
    with SyncClient(ddq_address) as client:
        assert client.get_task(work.app.topic, "series").state is not TaskState.DEAD


def raising(error):
    def task():
        raise error

    return task


ENDS = {
    "error": (raising(ValueError()), ValueError, "nacked"),
    "retry": (raising(Retry()), Retry, "nacked"),
    "snooze": (raising(Snooze(timedelta(hours=1))), Snooze, "snoozed"),
    "dead letter": (raising(DeadLetter()), DeadLetter, "dead"),
    "stopped": (lambda: setattr(current_job(), "saw_stop", True), AttemptStopped, "released"),
    "lost": (lambda: setattr(current_job(), "is_given_up", True), AttemptStopped, "released"),
}


@pytest.mark.parametrize("teardown_fails", [False, True])
@pytest.mark.parametrize("end", ENDS)
def test_teardown_is_told_of_an_attempt_that_is_not_acked(shop, work, caplog, end, teardown_fails):
    seen, (task, told, verdict) = [], ENDS[end]

    @shop.web.teardown_appcontext
    def teardown(error):
        seen.append(type(error))
        if teardown_fails and error:
            raise KeyError

    assert verdicts_of(work, task, attempts=2, on_error=None) == [verdict]
    assert (seen, "teardown function of Flask failed" in caplog.text) == ([told], teardown_fails)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("error", [AttributeError, ConnectionError, Retry, SystemExit])
def test_a_failing_teardown_makes_the_task_dead_and_skips_no_other(shop, work, error, is_async):
    sessions, errors = [], []
    shop.web.teardown_appcontext(lambda told: told or shop.session.commit())

    def fail(_):
        if "is_task" in g:
            raise error

    async def fail_async(told):
        fail(told)

    def task():
        g.is_task = True
        shop.add("uncommitted")
        sessions.append(shop.session())

    shop.web.teardown_appcontext(fail_async if is_async and error is not SystemExit else fail)
    verdicts = verdicts_of(work, task, attempts=2, on_error=lambda _, each: errors.append(each))
    assert (verdicts, [type(each.__cause__) for each in errors]) == (["dead"], [error])
    assert (list(sessions[0]), shop.names()) == ([], [])
    with pytest.raises(error), shop.web.app_context():
        g.is_task = True


@pytest.mark.parametrize("is_async", [False, True])
def test_a_task_may_push_a_context_and_never_pop_it(shop, work, is_async):
    sessions = []

    def task():
        for _ in range(2):
            shop.add("uncommitted")
            sessions.append(shop.session())
            shop.web.app_context().push()

    async def task_async():
        task()

    assert work(task_async if is_async else task) == []
    assert [list(each) for each in sessions] == [[], []]


def test_an_async_function_continues_the_context_of_its_sync_decorator(shop, work):
    closed = []
    shop.web.teardown_appcontext(lambda _: closed.append(list(g)))

    async def bill():
        shop.add(g.user)
        shop.session.commit()

    def decorated():
        g.user = "ann"
        shop.add("audit")
        return bill()

    assert work(decorated) == []
    assert sorted(shop.names()) == ["ann", "audit"]
    assert closed == [["user"]]


def test_teardown_commits_the_session_of_an_async_tasks_thread(shop, work):
    session = orm.scoped_session(orm.sessionmaker(shop.session.get_bind()))
    shop.web.teardown_appcontext(lambda _: (session.commit(), session.remove()))

    async def bill():
        session.add(shop.entry(name="invoice"))

    assert work(bill) == []
    assert shop.names() == ["invoice"]


def test_an_async_tasks_connection_in_g_is_closed_in_its_thread(shop, work):
    shop.web.teardown_appcontext(lambda _: "db" in g and g.db.close())

    async def task():
        g.db = sqlite3.connect(":memory:")

    assert work(task) == []


@pytest.mark.parametrize("is_async", [False, True])
def test_an_error_hook_has_a_context_of_its_own(shop, work, is_async):
    closed = []

    @shop.web.teardown_appcontext
    async def close(_):
        closed.append(list(g))

    def task():
        g.user = "ann"
        shop.add("uncommitted")
        raise ValueError

    def hook(*_):
        g.is_hook = True
        shop.add("failed")
        shop.session.commit()

    async def hook_async(*_):
        hook()

    work(task, on_error=hook_async if is_async else hook)
    assert (closed, shop.names()) == ([["user"], ["is_hook"]], ["failed"])


def test_an_async_task_adds_to_the_outbox(shop, work, ddq_address):
    outbox = SQLAlchemyOutbox(shop.session.get_bind())
    outbox_table(metadata := sa.MetaData())
    metadata.create_all(shop.session.get_bind())
    with closing(App(work.app.topic, address=ddq_address, outbox=outbox)) as app:
        send = app.task(lambda: shop.add("sent") or shop.session.commit(), name="send")

        async def bill():
            shop.add("invoice")
            send.options(using=shop.session).enqueue_on_commit()
            shop.session.commit()

        assert work(bill, app=app, max_jobs=2) == []
    assert sorted(shop.names()) == ["invoice", "sent"]


def test_tasks_of_the_test_queue_see_the_session_of_the_test(shop, app, ddq_queue):
    seen = []
    shop.add("uncommitted")
    app.task(lambda: seen.extend(shop.names()), name="read").enqueue()
    ddq_queue.run(app)
    assert seen == ["uncommitted"]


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
