"""An enqueue that would schedule nothing raises, and a function changes only its own tasks."""

import json
from datetime import timedelta

import pytest

from ddq.app import CancelResult, current_job
from ddq.client import OnConflict, SyncClient, TaskState
from ddq.errors import RevisionMismatch, TaskIdConflict, WrongFunction

HOUR = timedelta(hours=1)
FOLLOW = OnConflict.DEBOUNCE_OR_FOLLOW


@pytest.fixture
def remind(app):
    @app.task
    def remind(number: int): ...

    return remind.options(task_id="7", delay=HOUR)


@pytest.fixture
def client(ddq_queue):
    with SyncClient(ddq_queue.address) as client:
        yield client


@pytest.mark.parametrize("form", ["enqueue", "many", "series"])
def test_a_cancelled_id_raises_until_it_is_replaced(app, remind, client, form):
    if form == "series":
        remind = remind.options(cron="@daily", delay=None)

    def enqueue(call):
        return app.enqueue_many([call.prepare(7)]) if form == "many" else call.enqueue(7)

    enqueue(remind)
    assert remind.cancel("7")
    with pytest.raises(TaskIdConflict, match="DEBOUNCE_OR_FOLLOW"):
        enqueue(remind)
    enqueue(remind.options(on_conflict=OnConflict.RETURN_EXISTING))
    assert client.get_task("shop", "7").state is TaskState.CANCELLED
    enqueue(remind.options(on_conflict=FOLLOW))
    assert client.get_task("shop", "7").state is TaskState.SCHEDULED


def test_a_task_that_enqueues_its_own_id_raises(app, ddq_queue):
    errors = []

    @app.task
    def poll():
        with pytest.raises(TaskIdConflict, match="run_again") as caught:
            poll.options(task_id=current_job().id).enqueue()
        errors.append(caught.value)

    poll.enqueue()
    ddq_queue.run(app)
    assert len(errors) == 1


CHANGES = {
    "debounce": lambda _app, f: f.options(on_conflict=FOLLOW).enqueue(7),
    "replace": lambda _app, f: f.options(on_conflict=OnConflict.REPLACE_IF_SCHEDULED).enqueue(7),
    "many": lambda app, f: app.enqueue_many([f.options(on_conflict=FOLLOW).prepare(7)]),
    "series": lambda _app, f: f.options(on_conflict=FOLLOW, cron="@daily").enqueue(7),
    "cancel": lambda _app, f: f.cancel("7"),
    "reschedule": lambda _app, f: f.reschedule("7"),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(
    ("name", "is_foreign"),
    [
        ("expire", True),
        ("expire@series", True),
        ("remind", False),
        ("remind@series", False),
        ("alias", False),
        ("removed", False),
    ],
)
def test_only_another_registered_function_is_protected(
    app, remind, client, change, name, is_foreign
):
    app.task(lambda: None, name="expire")
    app.task(remind.function, name="alias")
    payload = json.dumps({"arguments": {}, "function": name}).encode()
    before = client.enqueue("shop", payload, task_id="7", delay=2 * HOUR)
    if is_foreign:
        with pytest.raises(WrongFunction, match=f"shop/7 is a task of {name}, so remind has left"):
            change(app, remind)
    else:
        change(app, remind)
    assert (client.get_task("shop", "7").revision == before.revision) is is_foreign


def test_a_cancel_honours_the_expected_revision(remind, client):
    revision = remind.enqueue(7).revision
    with pytest.raises(RevisionMismatch):
        remind.options(expected_revision=revision + 1).cancel("7")
    assert client.get_task("shop", "7").state is TaskState.SCHEDULED
    assert remind.options(expected_revision=revision).cancel("7") is CancelResult.CANCELLED
