"""The order, the cost and the failures of a run of the test queue."""

from datetime import timedelta

import pytest

from ddq.app import App, current_job
from ddq.client import Client, OnConflict, TaskState, TopicSettings
from ddq.worker import Verdict

HOUR = timedelta(hours=1)


def enqueue_with_keys(app, keys, action=list):
    ran = []

    @app.task(key_limit=1)
    def note():
        ran.append(current_job().id)
        action()

    ids = [f"{key}{len(keys) - at}" for at, key in enumerate(keys)]
    app.enqueue_many(
        note.options(task_id=name, key=name[0], delay=(at + 1) * HOUR).prepare()
        for at, name in enumerate(ids)
    )
    return note, ids, ran


@pytest.mark.parametrize("keys", ["a" * 12, "aaaabbbbcccc", "abccbaabdcad"])
def test_tasks_with_a_key_limit_run_in_order(app, ddq_queue, keys):
    _, ids, ran = enqueue_with_keys(app, keys)
    assert [*ddq_queue.run(app)] == ran == ids


@pytest.mark.parametrize("key_limit", [None, 1])
def test_due_tasks_share_their_requests(app, ddq_queue, monkeypatch, key_limit):
    task, requests, attempt = app.task(lambda: None, key_limit=key_limit), [], Client._attempt

    def counted(client, *args, **options):
        requests.append(args)
        return attempt(client, *args, **options)

    app.enqueue_many(task.options(task_id=f"{at:03}", key=str(at)).prepare() for at in range(100))
    monkeypatch.setattr(Client, "_attempt", counted)
    assert [*ddq_queue.run(app)] == [f"{at:03}" for at in range(100)]
    assert 0 < len(requests) < 50


def test_a_limit_of_the_topic_keeps_the_order(app, ddq_queue):
    ddq_queue.client.create_topic("shop", settings=TopicSettings(max_leased=1))
    _, ids, ran = enqueue_with_keys(app, "aabb")
    assert [*ddq_queue.run(app)] == ran == ids


@pytest.mark.parametrize("call", ["cancel", "cancel by key", "replace", "reschedule"])
def test_a_task_can_change_one_that_the_store_would_deliver_before_it(app, ddq_queue, call):
    def change():
        if current_job().id != "a2":
            return
        assert ddq_queue.client.get_task("shop", "a2").state is TaskState.LEASED
        if call == "cancel":
            assert note.cancel("b1")
        elif call == "cancel by key":
            assert note.cancel_by_key("b").cancelled == 1
        elif call == "replace":
            note.options(
                task_id="b1", key="b", delay=HOUR, on_conflict=OnConflict.DEBOUNCE
            ).enqueue()
        else:
            ddq_queue.client.reschedule("shop", "b1")

    note, _, ran = enqueue_with_keys(app, "aab", change)
    ddq_queue.run(app)
    assert ran == ["a3", "a2"]
    assert [task.attempt for task in ddq_queue.tasks("shop")] == ([] if "cancel" in call else [0])


def test_a_call_of_an_unknown_function_fails_the_test(app, ddq_queue):
    App("shop").task(lambda: None, name="gone").options(task_id="a").enqueue()
    with pytest.raises(RuntimeError, match="run shop/a: unknown function 'gone'"):
        ddq_queue.run(app)
    assert ddq_queue.run(app, raise_errors=False) == {"a": Verdict.SNOOZED}
    app.task(lambda: None, name="gone")
    assert ddq_queue.run(app) == {"a": Verdict.ACKED}


@pytest.mark.parametrize("revoke", [False, True])
def test_a_task_that_cancels_itself_does_not_run_again(app, ddq_queue, revoke):
    @app.task
    def poll():
        app.cancel_by_key("k", revoke_lease=revoke)
        if not revoke:
            current_job().run_again(delay=HOUR)

    poll.options(task_id="a", key="k").enqueue()
    assert (ddq_queue.run(app) == {"a": Verdict.LOST}) is revoke
    assert ddq_queue.client.get_task("shop", "a").state is TaskState.CANCELLED
    assert ddq_queue.run(app) == {}


def test_a_task_finds_the_earlier_ones_done_and_the_later_ones_waiting(app, ddq_queue):
    seen = []

    @app.task
    def look():
        if current_job().id == "b":
            seen.extend(ddq_queue.client.get_task("shop", name).state for name in "abc")

    for name in "abc":
        look.options(task_id=name).enqueue()
    assert [*ddq_queue.run(app)] == [*"abc"]
    assert seen[:2] == [TaskState.SUCCEEDED, TaskState.LEASED]
    assert seen[2] in {TaskState.SCHEDULED, TaskState.READY}
