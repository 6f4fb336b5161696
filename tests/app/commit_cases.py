"""Failures and batches at Django's commits. test_on_commit.py runs this file in its own process."""

from datetime import timedelta

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import transaction
from django.test import TestCase

from ddq import errors
from ddq.app import App, commit
from ddq.app.commit import UNBATCHED_COUNT
from ddq.client import Client, OnConflict
from ddq.errors import TaskIdConflict, TaskLeased
from ddq.worker import Verdict

settings.configure(
    DATABASES={
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        for alias in ("default", "other")
    }
)
django.setup()
WAIT = timedelta(seconds=30)


@pytest.fixture(autouse=True)
def batches(ddq_queue, monkeypatch):
    def counting(client, topic, tasks, send=Client.enqueue_batch, **options):
        sizes.append(len(tasks))
        return send(client, topic, tasks, **options)

    sizes = []
    monkeypatch.setattr(commit, "UNBATCHED_COUNT", UNBATCHED_COUNT)
    monkeypatch.setattr(commit, "BATCH_WAIT_S", 60)
    monkeypatch.setattr(Client, "enqueue_batch", counting)
    ddq_queue.client.enqueue("notes", task_id="taken", delay=timedelta(hours=1))
    return sizes


def note_of():
    return App("notes").task(lambda text: None, name="note")


class OversizedError(errors.TopicFull):
    def __init__(self, message):
        super().__init__(message, metadata={errors.OVERSIZED: "true"})


def texts(queue):
    return [call.arguments["text"] for call in queue.enqueued(note_of())]


@pytest.mark.parametrize("kind", ["sync", "async", "middleware"])
def test_a_taken_id_is_only_logged(app, ddq_queue, kind, caplog):
    note, called = note_of(), []

    @transaction.atomic
    def step():
        note.options(task_id="taken").enqueue_on_commit("conflict")
        note.enqueue_on_commit("sent")
        transaction.on_commit(lambda: called.append(1))

    async def step_async():
        await sync_to_async(step)()

    if kind == "middleware":
        app.middleware(lambda _: transaction.atomic())
    app.task(step_async if kind == "async" else step).options(task_id="a").enqueue()
    assert ddq_queue.run(app, raise_errors=False) == {"a": Verdict.ACKED}
    assert "TaskIdConflict" in caplog.text
    assert (texts(ddq_queue), called) == (["sent"], [1])


def test_a_taken_id_in_a_task_fails_the_test(app, ddq_queue):
    note = note_of()

    @app.task
    @transaction.atomic
    def step():
        note.options(task_id="taken").enqueue_on_commit("conflict")

    step.enqueue()
    with pytest.raises(TaskIdConflict, match="committed, but could not"):
        ddq_queue.run(app)


@pytest.mark.parametrize("kind", ["sync", "async", "middleware"])
@pytest.mark.parametrize(
    ("failures", "verdict"),
    [
        ([errors.OutcomeUnknown], Verdict.NACKED),
        ([errors.RequestExpired], Verdict.NACKED),
        ([errors.TaskReady], Verdict.NACKED),
        ([errors.TopicNotFound], Verdict.NACKED),
        ([TaskIdConflict, errors.TopicFull], Verdict.NACKED),
        ([errors.PermissionDenied], Verdict.DEAD),
        ([errors.UpgradeRequired], Verdict.DEAD),
        ([errors.OptionIgnored], Verdict.DEAD),
        ([OversizedError], Verdict.DEAD),
        ([errors.TopicFull, errors.PayloadTooLarge], Verdict.DEAD),
    ],
)
def test_a_task_is_retried_only_if_that_can_help(
    app, ddq_queue, monkeypatch, kind, failures, verdict
):
    note, left = note_of(), iter(failures)

    @transaction.atomic
    def step():
        for _ in failures:
            note.enqueue_on_commit("rejected")

    async def step_async():
        await sync_to_async(step)()

    async def reject(*_, **__):
        return [next(left)("no")]

    if kind == "middleware":
        app.middleware(lambda _: transaction.atomic())
    app.task(step_async if kind == "async" else step).options(task_id="a").enqueue()
    monkeypatch.setattr("ddq.deferred.series.send_step", reject)
    assert ddq_queue.run(app, raise_errors=False) == {"a": verdict}
    last_error = ddq_queue.client.get_task("shop", "a").last_error
    assert failures[-1].__name__ in last_error
    assert "transaction committed" in last_error


def conflict(using="default"):
    note_of().options(task_id="taken", using=using).enqueue_on_commit("conflict")


@pytest.mark.parametrize("place", ["block", "nested", "callback", "default", "other"])
def test_a_failure_is_raised_after_the_last_callback(ddq_queue, place):
    note, called = note_of(), []

    @transaction.atomic
    def view():
        if place == "block":
            conflict()
        elif place == "nested":
            transaction.atomic(conflict)()
        elif place == "callback":
            transaction.on_commit(conflict)
        else:
            transaction.on_commit(transaction.atomic(place)(lambda: conflict(place)))
        note.enqueue_on_commit("sent")
        with transaction.atomic():
            note.enqueue_on_commit("rolled back")
            transaction.set_rollback(True)
        transaction.on_commit(lambda: called.append(texts(ddq_queue)))

    with pytest.raises(TaskIdConflict, match="has committed, but 1 of"):
        view()
    with transaction.atomic():
        note.enqueue_on_commit("next")
    assert (texts(ddq_queue), called) == (["sent", "next"], [["sent"]])


def test_each_database_raises_at_its_own_commit(ddq_queue):
    with transaction.atomic():
        note_of().enqueue_on_commit("sent")
        with pytest.raises(TaskIdConflict), transaction.atomic("other"):
            conflict("other")
        assert texts(ddq_queue) == []
    assert texts(ddq_queue) == ["sent"]


def test_a_test_case_raises_after_the_last_callback(ddq_queue):
    called = []

    def view():
        conflict()
        note_of().enqueue_on_commit("sent")
        transaction.on_commit(lambda: called.append(1))

    with transaction.atomic():
        with pytest.raises(TaskIdConflict), TestCase.captureOnCommitCallbacks(execute=True):
            view()
        with TestCase.captureOnCommitCallbacks(execute=True) as callbacks:
            note_of().enqueue_on_commit("next")
        transaction.set_rollback(True)
    assert (texts(ddq_queue), called, len(callbacks)) == (["sent", "next"], [1], 1)


def test_a_batch_does_not_wait_for_slow_callbacks(ddq_queue, monkeypatch):
    monkeypatch.setattr(commit, "BATCH_WAIT_S", 0)
    note, counts = note_of(), []
    with transaction.atomic():
        for number in range(UNBATCHED_COUNT + 1):
            note.enqueue_on_commit(number)
        transaction.on_commit(lambda: counts.append(len(texts(ddq_queue))))
        note.enqueue_on_commit("last")
    assert counts == [UNBATCHED_COUNT + 1]


def test_a_debounce_follows_only_where_the_caller_cannot_see_the_lease(ddq_queue):
    note = note_of().options(task_id="a", on_conflict=OnConflict.DEBOUNCE)
    note.enqueue("old")
    (lease,) = ddq_queue.client.retrieve("notes", wait=WAIT)
    with transaction.atomic():
        note.enqueue_on_commit("new")
    with pytest.raises(TaskLeased):
        note.enqueue_on_commit("outside")
    ddq_queue.client.ack(lease)
    assert texts(ddq_queue) == ["new"]


def test_single_and_batched_requests_keep_their_key_limit(ddq_queue):
    note = note_of().options(key="k", key_limit=2)
    with transaction.atomic():
        for number in range(2 * UNBATCHED_COUNT):
            note.enqueue_on_commit(number)
    limits = [task.key_limit for task in ddq_queue.tasks("notes", key="k")]
    assert limits == [2] * 2 * UNBATCHED_COUNT


def test_a_large_commit_is_batched_in_order(ddq_queue, batches):
    note = note_of()
    with transaction.atomic():
        ids = [note.options(key=str(number)).enqueue_on_commit(number) for number in range(100)]
        note.cancel_on_commit(ids[99])
        note.cancel_by_key_on_commit("98")
        note.options(key="98").enqueue_on_commit("again")
        transaction.on_commit(lambda: note.cancel(ids[97]))
        note.enqueue_on_commit("last")
    assert texts(ddq_queue) == [*range(97), "again", "last"]
    assert batches == [100 - UNBATCHED_COUNT]


def test_a_batch_is_sent_although_a_later_callback_raises(ddq_queue):
    note = note_of()

    @transaction.atomic
    def view():
        for number in range(UNBATCHED_COUNT + 1):
            note.enqueue_on_commit(number)
        transaction.on_commit(lambda: 1 / 0)
        note.enqueue_on_commit("skipped")

    with pytest.raises(ZeroDivisionError):
        view()
    assert texts(ddq_queue) == [*range(UNBATCHED_COUNT + 1)]
