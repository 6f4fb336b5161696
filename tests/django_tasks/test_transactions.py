"""A task is enqueued only if the transactions around its enqueue commit."""

import asyncio
import contextlib
import functools
from datetime import UTC, datetime, timedelta

import pytest
from asgiref.sync import async_to_sync
from django.core.handlers.base import BaseHandler
from django.db import connection, connections, transaction
from django.tasks import task
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import TestCase, override_settings

from ddq import errors
from ddq.django_tasks import ids, queue_app, transactions
from ddq.outbox.django.models import Row

OUTBOX = ["ddq.outbox.django"]
BOTH = ("default", "other")


@task
def echo(*args):
    return args


@task
def chain(commits):
    with transaction.atomic():
        echo.enqueue()
        transaction.set_rollback(not commits)


class OnlyOther:
    def allow_migrate(self, db, app_label, **_):
        return db == "other"


@pytest.fixture(params=[OUTBOX, []], ids=["outbox", "on_commit"])
def apps(request, configure):
    configure(apps=request.param, results=True)
    yield request.param
    assert transactions.uncommitted == {}


@pytest.fixture
def queued(ddq_queue):
    return lambda: {each.id for each in ddq_queue.tasks("default")}


@contextlib.contextmanager
def atomic(alias="default", *, commits=True):
    with transaction.atomic(alias):
        yield
        transaction.set_rollback(not commits, alias)


@pytest.mark.parametrize("alias", BOTH)
@pytest.mark.parametrize("enqueue", [echo.enqueue, async_to_sync(echo.aenqueue)], ids=["sync", "a"])
def test_only_committed_work_is_enqueued(alias, enqueue, apps, ddq_queue, queued):
    with atomic(alias, commits=False):
        enqueue()
    with atomic(alias):
        kept = [enqueue()]
        with atomic(alias, commits=False):
            enqueue()
        with atomic(alias):
            kept.append(enqueue())
        assert list(ddq_queue.client.list_topics()) == []
    kept.append(asyncio.run(echo.aenqueue()))
    assert Row.objects.count() == (3 if apps else 0)
    assert queued() == {each.id for each in kept}


@pytest.mark.parametrize("order", [BOTH, BOTH[::-1]], ids="-".join)
@pytest.mark.parametrize("failing", [None, "outer", "inner", "savepoint"])
def test_every_open_transaction_has_to_commit(order, failing, apps, ddq_queue, queued):
    outer, inner = order
    with atomic(outer, commits=failing != "outer"):
        with (
            atomic(inner, commits=failing != "inner"),
            atomic(outer, commits=failing != "savepoint"),
        ):
            result = echo.enqueue()
        assert list(ddq_queue.client.list_topics()) == []
    assert queued() == (set() if failing else {result.id})


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("aliases", [["default"], ["other"], BOTH], ids="-".join)
def test_atomic_requests(aliases, fails, apps, queued, monkeypatch):
    def view():
        echo.enqueue()
        if fails:
            raise KeyError

    for alias in aliases:
        monkeypatch.setitem(connections.settings[alias], "ATOMIC_REQUESTS", True)
    with contextlib.suppress(KeyError):
        BaseHandler().make_view_atomic(view)()
    assert len(queued()) == (0 if fails else 1)


@pytest.mark.parametrize("option", ["outbox", "on_commit"])
def test_an_option_names_the_only_database_to_follow(option, configure, queued):
    configure(apps=OUTBOX, **{option: "other"})
    with atomic("other", commits=False):
        echo.enqueue()
    with atomic(commits=False), atomic("other"):
        kept = echo.enqueue()
    assert Row.objects.using("other").count() == (option == "outbox")
    assert queued() == {kept.id}


def test_outbox_none_sends_at_once(configure, ddq_queue):
    configure(apps=OUTBOX, outbox=None)
    with atomic(commits=False):
        assert ddq_queue.client.get_task("default", echo.enqueue().id).attempt == 0


@pytest.mark.parametrize(
    ("name", "vendor", "routers", "is_used"),
    [
        ("ddq.outbox.django.apps.OutboxConfig", "sqlite", [], True),
        ("ddq.outbox.django", "mysql", [], False),
        ("ddq.outbox.django", "sqlite", [OnlyOther()], False),
    ],
)
def test_the_outbox_needs_its_table(name, vendor, routers, is_used, configure, monkeypatch):
    configure(apps=[name])
    monkeypatch.setattr(connections["default"], "vendor", vendor)
    with override_settings(DATABASE_ROUTERS=routers):
        assert (queue_app().outbox is not None) is is_used


@pytest.mark.parametrize("alias", BOTH)
def test_the_call_is_checked_and_stored_at_the_enqueue(alias, apps, ddq_queue, sent):
    due = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=1)
    with atomic(alias):
        result = echo.using(run_after=due).enqueue(names := ["ann"])
        names.clear()
        with pytest.raises(errors.InvalidArgument):
            echo.enqueue("x" * 2**21)
        assert sent["enqueued"] == [result]
    assert [each.due_time for each in ddq_queue.tasks("default")] == [due]
    assert list(ddq_queue.run(queue_app())) == [result.id]
    result.refresh()
    assert (result.return_value, len(sent["enqueued"])) == ([["ann"]], 1)


@pytest.mark.parametrize("alias", BOTH)
def test_a_result_is_ready_until_its_rollback(alias, apps, ddq_queue):
    with atomic(alias):
        kept = echo.enqueue(1)
        with atomic(alias, commits=False):
            dropped = echo.enqueue(2)
            assert echo.get_result(dropped.id) == dropped
        with pytest.raises(TaskResultDoesNotExist):
            dropped.refresh()
        kept.refresh()
        assert kept.status == "READY"
    ddq_queue.run(queue_app())
    assert echo.get_result(kept.id).return_value == [1]


@pytest.mark.parametrize("commits", [False, True])
def test_an_enqueue_that_is_already_wrapped_in_on_commit(commits, apps, queued):
    with atomic(commits=commits):
        transaction.on_commit(echo.enqueue)
        echo.enqueue()
        transaction.on_commit(functools.partial(echo.enqueue, 1))
    assert len(queued()) == (3 if commits else 0)


@pytest.mark.parametrize("commits", [False, True])
def test_a_task_enqueues_a_task(commits, apps, ddq_queue, sent):
    chain.enqueue(commits)
    ddq_queue.run(queue_app())
    ddq_queue.run(queue_app())
    assert [each.task.name for each in sent["finished"]] == ["chain", "echo"][: 1 + commits]


def test_a_test_case_sees_a_row_at_once_and_another_task_with_the_callbacks(apps, queued):
    with atomic(commits=False):
        with TestCase.captureOnCommitCallbacks(execute=True):
            direct = echo.enqueue()
            transaction.on_commit(echo.enqueue)
            assert queued() == ({direct.id} if apps else set())
        assert len(queued()) == 2


@pytest.mark.parametrize("aliases", [[], ["default"], BOTH], ids="-".join)
def test_without_an_outbox_a_failure_is_raised(aliases, ddq_queue, configure, monkeypatch):
    configure(results=True)
    ddq_queue.client.cancel("default", cancelled := echo.enqueue().id)
    monkeypatch.setattr(ids, "new_id", lambda *_: cancelled)
    called = []

    def view():
        with contextlib.ExitStack() as stack:
            for alias in aliases:
                stack.enter_context(atomic(alias))
            echo.enqueue()
            for alias in aliases:
                transaction.on_commit(functools.partial(called.append, alias), alias)

    with pytest.raises(errors.TaskIdConflict):
        view()
    assert sorted(called) == list(aliases)


def test_without_a_transaction_or_an_outbox_no_database_is_needed(queued):
    async def view():
        return echo.enqueue()

    connection.close()
    results = [echo.enqueue(), asyncio.run(view())]
    assert connection.connection is None
    assert queued() == {each.id for each in results}


def test_a_manual_transaction_needs_the_outbox(configure, queued):
    transaction.set_autocommit(False, "other")
    try:
        for block in (contextlib.nullcontext(), atomic("other")):
            with block, pytest.raises(transaction.TransactionManagementError, match='"other" to'):
                echo.enqueue()
        configure(apps=OUTBOX, outbox="other")
        echo.enqueue()
        transaction.rollback("other")
        kept = echo.enqueue()
        transaction.commit("other")
    finally:
        transaction.set_autocommit(True, "other")
    assert queued() == {kept.id}
