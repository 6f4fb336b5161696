"""Rows whose id belongs to a cancelled task, or to another function."""

from datetime import UTC, datetime, timedelta

import pytest

from ddq import errors
from ddq.client import NewTask, TaskState
from ddq.deferred.requests import Kind, Request
from ddq.outbox import RowState
from ddq.outbox.rows import columns_of, task_of
from tests.outbox.shop import DEBOUNCE, HOUR, Shop


@pytest.fixture
def shop(engine, ddq_queue):
    ddq_queue.client.create_topic("shop")
    return Shop(engine, ddq_queue.client)


def rejected(shop):
    return [row.kind for row in shop.table.rows(RowState.REJECTED)]


@pytest.mark.parametrize(
    ("earlier", "expected"),
    [(None, ["enqueue"]), (errors.TopicFull, ["enqueue"]), (errors.OutcomeUnknown, [])],
)
def test_only_a_replay_takes_a_cancelled_id_for_success(shop, earlier, expected):
    shop.note.options(task_id="a", delay=HOUR).enqueue("")
    shop.client.cancel("shop", "a")
    shop.enqueue("a", delay=HOUR)
    if earlier:
        shop.relay(lambda *_: [earlier("no")])
        shop.expire_claims()
    shop.relay()
    assert (rejected(shop), shop.table.status().waiting) == (expected, 0)
    # A relay of 0.10.0 leaves the request id in a row that it rejects.
    shop.sql("UPDATE ddq_outbox SET request_id = 'old'")
    shop.table.retry()
    shop.relay()
    assert rejected(shop) == expected


@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize("kind", ["cancel", "debounce"])
def test_a_row_leaves_another_functions_call_alone(shop, kind, is_sent):
    other = shop.app.task(lambda: None, name="other")
    shop.enqueue("a", "kept", delay=HOUR)
    if is_sent:
        shop.relay()
    with shop.engine.begin() as using:
        if kind == "cancel":
            other.cancel_on_commit("a", using=using)
        else:
            other.options(using=using, task_id="a", **DEBOUNCE).enqueue_on_commit()
    shop.relay()
    task = shop.get("a")
    assert (task.state, task.payload) == (TaskState.SCHEDULED, shop.note.payload("kept"))
    assert rejected(shop) == [kind]


def test_a_cancel_keeps_its_expected_revision(shop):
    shop.enqueue("a", delay=HOUR)
    with shop.engine.begin() as using:
        shop.note.options(expected_revision=99).cancel_on_commit("a", using=using)
    shop.relay()
    assert (shop.get("a").state, rejected(shop)) == (TaskState.SCHEDULED, ["cancel"])


def test_a_row_keeps_the_requested_delay_beside_a_due_time():
    task = NewTask(id="a", headers={}, due=datetime.now(UTC), requested_delay=timedelta(0))
    request = Request("shop", Kind.ENQUEUE, "a", task=task, functions=("note",))
    assert task_of(columns_of(request)["task"], 0) == task
