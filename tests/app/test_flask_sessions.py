"""A task cannot use the session of the import, so no commit can miss changes there."""

import contextvars
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from flask import Flask, g
from sqlalchemy import orm
from werkzeug.local import LocalProxy

from chaos.clusters.postgres import running_postgres
from tests.app.flask_programs import Shop
from tests.app.test_flask import make_shop, shop, work

__all__ = ["shop", "work"]

ADVICE = "build the query or load the row in the task"
USES = {
    "query": lambda kept: kept.query.first(),
    "query update": lambda kept: kept.query.update({"status": "billed"}),
    "statement": lambda kept: kept.session.execute(sa.text("DELETE FROM orders")),
    "connection": lambda kept: kept.session.connection(),
    "get": lambda kept: kept.session.get(type(kept.row), 1),
    "add": lambda kept: kept.session.add(kept.note()),
    "delete": lambda kept: kept.session.delete(kept.row),
    "commit": lambda kept: kept.session.commit(),
    "lazy load": lambda kept: kept.row.notes,
    "expired row": lambda kept: kept.expired.status,
    "set": lambda kept: setattr(kept.row, "status", "billed"),
    "del": lambda kept: delattr(kept.row, "status"),
    "flag_modified": lambda kept: orm.attributes.flag_modified(kept.row, "status"),
    "append": lambda kept: kept.with_notes.notes.append(kept.note()),
    "thread": lambda kept: ThreadPoolExecutor(1).submit(kept.query.first).result(),
}


def advised(errors):
    return [ADVICE in str(each) for each in errors]


def keep(store):
    rows = store.order.query.all()
    assert rows[2].notes == []
    store.db.session.expire(rows[1])
    return SimpleNamespace(
        **dict(zip(["row", "expired", "with_notes"], rows, strict=True)),
        session=store.db.session(),
        query=store.order.query,
        note=store.note,
    )


@pytest.mark.parametrize("use", USES)
def test_each_attempt_that_uses_the_imports_session_fails(tmp_path, work, use):
    store = Shop(tmp_path)
    before = store.contents()
    with store.web.app_context():
        kept = keep(store)
        assert advised(work(*[lambda: USES[use](kept)] * 2)) == [True, True]
        kept.session.commit()
    assert store.contents() == before


def test_a_task_may_read_and_merge_what_the_import_has_loaded(tmp_path, work):
    store = Shop(tmp_path)

    def task():
        store.db.session.merge(kept.row).status = f"was {kept.row.status}"
        kept.query.with_session(store.db.session()).filter_by(id=2).one().status = "billed"
        store.db.session.commit()

    with store.web.app_context():
        kept = keep(store)
        assert work(task) == []
    assert store.contents()[0] == [(1, "was paid"), (2, "billed"), (3, "paid")]


@pytest.mark.parametrize("pushed", ["same", "other", "none", "above"])
def test_a_query_of_any_earlier_context_is_rejected(tmp_path, work, pushed):
    def run():
        store = Shop(tmp_path)
        (context := store.web.app_context()).push()
        query = store.order.query
        if pushed != "above":
            context.pop()
        if pushed != "none":
            (store.web if pushed == "same" else Flask("other")).app_context().push()

        def task():
            with store.web.app_context():
                query.first()

        assert advised(work(task)) == [True]

    contextvars.Context().run(run)


def test_hooks_use_the_session_only_before_and_after_the_tasks(shop, work):
    queries, errors = [], []
    work.app.on_start(lambda: queries.append(shop.entry.query))
    work.app.on_stop(lambda: (shop.add(f"{queries[0].count()} rows"), shop.session.commit()))

    def on_error(_job, error):
        with pytest.raises(RuntimeError, match=ADVICE):
            queries[0].count()
        errors.append(error)

    work(lambda: queries[0].count(), on_error=on_error)  # noqa: PLW0108 - the list is still empty
    assert (advised(errors), shop.names()) == ([True], ["0 rows"])


def test_a_request_that_runs_when_the_worker_starts_keeps_its_session(shop, work):
    added, has_started = threading.Event(), threading.Event()

    def request():
        with shop.web.app_context():
            shop.session.add(row := shop.entry(name="draft"))
            shop.session.flush()
            added.set()
            assert has_started.wait(30)
            row.name = "sent"
            shop.session.commit()

    with ThreadPoolExecutor(1) as thread:
        served = thread.submit(request)
        assert added.wait(30)
        assert work(lambda: has_started.set() or served.result()) == []
    assert shop.names() == ["sent"]


def test_a_session_that_the_application_has_made_stays_usable(shop, work):
    with orm.Session(shop.session.get_bind()) as audit:
        assert work(lambda: audit.add(shop.entry(name="audit")) or audit.commit()) == []
    assert shop.names() == ["audit"]


def test_the_sessions_of_an_application_that_freezes_its_objects_are_found(shop, work):
    with shop.web.app_context():
        query = shop.entry.query
    gc.freeze()
    try:
        assert advised(work(lambda: query.count() or None)) == [True]
        assert gc.get_freeze_count() > 1000
    finally:
        gc.unfreeze()


def test_the_search_for_sessions_evaluates_no_lazy_value(work):
    calls = []
    with Flask("shop").app_context():
        g.lazy = {"user": LocalProxy(lambda: calls.append("proxy"))}
        assert work(lambda: None) == []
    assert calls == []


@pytest.mark.slow
def test_neither_the_import_nor_a_task_leaves_a_transaction_open_in_postgresql(work):
    with running_postgres() as server, make_shop(server.url()) as store:
        store.add("draft")
        store.session.commit()
        row = store.entry.query.with_for_update().one()

        def failing():
            store.entry.query.update({"name": "failed"})
            raise ConnectionError

        async def migrate():
            store.session.execute(sa.text("LOCK TABLE entry NOWAIT"))
            store.add(f"after {row.name}")
            store.session.commit()

        errors = work(failing, migrate, lambda: setattr(row, "name", "lost"))
        assert [type(each) for each in errors] == [ConnectionError, RuntimeError]
        assert sorted(store.names()) == ["after draft", "draft"]
