"""The relay between a real database and a real server."""

import dataclasses
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa

from ddq import errors
from ddq.client import Backoff, NewTask, OnConflict, RetryPolicy, TaskState, TopicSettings
from ddq.deferred.requests import Kind, Request
from ddq.outbox import OutboxStatus, RowState, relay
from ddq.outbox.rows import columns_of, task_of
from ddq.outbox.table import RelayTable
from tests.outbox.shop import DEBOUNCE, HOUR, Crash, Shop

EMPTY = OutboxStatus(0, 0, 0, timedelta(0))


@pytest.fixture
def shop(engine, ddq_queue):
    ddq_queue.client.create_topic("shop")
    return Shop(engine, ddq_queue.client)


def test_a_row_keeps_every_field_of_its_task():
    task = NewTask(
        b"\0\xff", "ü", {"h": "v"}, None, datetime.now(UTC), RetryPolicy(3, jitter=0.5),
        OnConflict.DEBOUNCE, 7, HOUR, 2 * HOUR, "k", key_limit=3,
    )  # fmt: skip
    unset = {each.name for each in dataclasses.fields(task) if getattr(task, each.name) is None}
    assert unset == {"delay", "requested_delay"}
    assert task_of(columns_of(Request("shop", Kind.DEBOUNCE, "ü", "k", task))["task"], 0) == task


def test_a_slow_relay_lengthens_neither_a_delay_nor_a_deadline(shop, caplog):
    before = datetime.now(UTC)
    shop.enqueue("delayed", delay=3 * HOUR)
    shop.enqueue("expiring", expire_after=3 * HOUR)
    after = datetime.now(UTC) + timedelta(milliseconds=2)
    shop.sql("UPDATE ddq_outbox SET created_ms = created_ms - 3600000")
    assert HOUR <= shop.table.status().oldest_age < 2 * HOUR
    shop.relay()
    assert before <= shop.get("delayed").due_time - 2 * HOUR <= after
    assert before <= shop.get("expiring").deadline - 2 * HOUR <= after
    assert "its oldest row has waited 36" in caplog.text
    assert "clocks" not in caplog.text


def test_the_same_enqueue_again_adds_nothing_and_is_not_rejected(shop):
    first = shop.note.options(task_id="a", delay=HOUR).enqueue("")
    shop.enqueue("a", delay=HOUR)
    shop.enqueue("a", delay=HOUR)
    shop.relay()
    assert (shop.get("a").revision, shop.table.status()) == (first.revision, EMPTY)


@pytest.mark.parametrize("mode", OnConflict)
def test_a_replay_after_the_task_has_run_has_no_effect(shop, mode):
    def crash(requests, deadline_s):
        assert requests[0].request_id.startswith("keep:")
        shop.send(requests, deadline_s)
        raise Crash

    shop.enqueue("a", on_conflict=mode)
    with pytest.raises(Crash):
        shop.relay(crash)
    shop.client.ack(shop.lease())
    shop.enqueue("joins the batch")
    shop.expire_claims()
    shop.relay()
    assert (shop.get("a").state, shop.table.status()) == (TaskState.SUCCEEDED, EMPTY)


def test_the_request_of_a_paused_relay_has_no_effect(shop):
    def pause(requests, deadline_s):
        shop.cancel("a")
        shop.expire_claims()
        shop.relay()
        return shop.send(requests, deadline_s - relay.CLAIM_MS / 1_000)

    shop.enqueue("a")
    shop.relay(pause)
    assert (shop.client.stats("shop").counts.enqueued, shop.table.status()) == (0, EMPTY)


def test_a_debounce_follows_a_running_task(shop):
    shop.enqueue("a", "old", **DEBOUNCE)
    shop.relay()
    lease = shop.lease()
    shop.enqueue("a", "new", **DEBOUNCE)
    shop.relay()
    shop.client.ack(lease)
    assert shop.lease().payload == shop.note.payload("new")


def test_an_overdue_task_cannot_start_ahead_of_its_cancel(shop, monkeypatch):
    monkeypatch.setattr(relay, "WINDOWS", [2])
    shop.note.options(task_id="moved", key="old key", delay=HOUR).enqueue("")
    shop.enqueue("by id")
    shop.enqueue("by key", key="k")
    shop.enqueue("moved", key="k", **DEBOUNCE)
    shop.cancel("by id")
    shop.cancel_key("k")
    shop.enqueue("after the cancel", key="k", delay=HOUR)
    shop.relay()
    assert shop.client.stats("shop").counts.enqueued == 2
    assert shop.get("moved").state is TaskState.CANCELLED
    assert shop.get("after the cancel").state is TaskState.SCHEDULED


def test_a_rejected_row_is_kept_blocks_nothing_and_can_be_retried(shop, caplog):
    shop.note.options(task_id="a", delay=HOUR).enqueue("old")
    shop.enqueue("a", "new", on_conflict=OnConflict.REPLACE_IF_FINISHED)
    shop.enqueue("b", delay=HOUR)
    shop.relay()
    assert shop.get("b").state is TaskState.SCHEDULED
    (row,) = shop.table.rows(RowState.REJECTED)
    assert (row.task_id, row.payload) == ("a", shop.note.payload("new"))
    assert row.error in caplog.text
    shop.client.cancel("shop", "a")
    assert shop.table.retry([]) == []
    assert shop.table.retry() == [row.id]
    shop.relay()
    assert (shop.get("a").payload, shop.table.status()) == (row.payload, EMPTY)


@pytest.mark.parametrize("is_relayed", [False, True])
@pytest.mark.parametrize("cancel", [Shop.cancel, Shop.cancel_key])
def test_a_retry_cannot_undo_a_later_cancel(shop, cancel, is_relayed):
    shop.note.options(task_id="a", delay=HOUR).enqueue("old")
    shop.enqueue("a", key="a")
    shop.relay()
    cancel(shop, "a")
    if is_relayed:
        shop.relay()
    assert shop.table.retry() == []
    (row,) = shop.table.rows(RowState.SUPERSEDED)
    assert shop.table.delete() == [row.id]


@pytest.mark.parametrize(
    "damage", ["task = NULL", "kind = 'new'", "created_ms = 9e18", "kind = 'cancel', task_id = ''"]
)
def test_a_damaged_row_is_rejected_alone(shop, damage):
    shop.enqueue("damaged", delay=HOUR)
    shop.sql(f"UPDATE ddq_outbox SET {damage}")  # noqa: S608 - the test's own text
    shop.enqueue("a", delay=HOUR)
    shop.cancel("b")
    shop.relay()
    assert shop.table.status() == dataclasses.replace(EMPTY, rejected=1)
    assert shop.get("a").state is TaskState.SCHEDULED


@pytest.mark.parametrize("error", [errors.TopicFull, errors.OutcomeUnknown, errors.Unauthenticated])
def test_a_temporary_error_holds_up_only_the_rows_of_its_id(shop, error, monkeypatch):
    def send(requests, deadline_s):
        return [
            error("not now") if each.task_id == "a" else shop.send([each], deadline_s)[0]
            for each in requests
        ]

    monkeypatch.setattr(relay, "WINDOWS", [2, 8])
    shop.cancel("a")
    for task_id in "ab":
        shop.enqueue(task_id, delay=HOUR)
    shop.relay(send)
    assert [row.error for row in shop.table.rows(RowState.WAITING)] == ["not now", None]
    shop.expire_claims()
    shop.relay()
    assert {shop.get(task_id).state for task_id in "ab"} == {TaskState.SCHEDULED}


def test_cancels_pass_the_enqueues_that_wait_for_a_full_topic(shop, monkeypatch):
    def send(requests, deadline_s):
        return [
            errors.TopicFull("full") if each.task else shop.send([each], deadline_s)[0]
            for each in requests
        ]

    monkeypatch.setattr(relay, "WINDOWS", [2, 8])
    shop.note.options(task_id="old", delay=HOUR).enqueue("")
    for task_id in "abc":
        shop.enqueue(task_id)
    shop.cancel("old")
    relay.Relay(RelayTable(shop.table.database, "shop"), send).run_round()
    assert (shop.get("old").state, shop.table.status().waiting) == (TaskState.CANCELLED, 3)


def test_a_cancel_that_waited_until_its_task_had_run_is_logged(shop, caplog):
    shop.note.options(task_id="a").enqueue("")
    shop.cancel("a")
    shop.sql("UPDATE ddq_outbox SET created_ms = created_ms - 20000")
    shop.client.ack(shop.lease())
    shop.relay()
    assert "shop/a was not cancelled, because it has finished" in caplog.text


def test_a_wrong_clock_of_the_database_is_reported(shop, caplog):
    shop.enqueue("a")
    table = RelayTable(shop.table.database, "shop")
    table._now_ms = f"({table._now_ms} - 3600000)"
    relay.Relay(table, shop.send).run_round()
    assert "differ by 36" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_a_row_that_commits_late_is_sent(shop):
    with shop.engine.begin() as using:
        shop.note.options(using=using, task_id="first", delay=HOUR).enqueue_on_commit("")
        shop.enqueue("second", delay=HOUR)
        shop.relay()
        assert shop.client.stats("shop").counts.scheduled == 1
    shop.relay()
    assert shop.client.stats("shop").counts.scheduled == 2


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_a_relay_that_pauses_inside_its_claim_loses_its_locks(shop):
    def pause(_connection, _cursor, statement, *_):
        if "SET claimed_until_ms" in statement and not paused:
            paused.append(statement)
            while shop.table.status().waiting:
                shop.relay()
                shop.expire_claims()

    paused = []
    shop.enqueue("a", delay=HOUR)
    sa.event.listen(shop.engine, "after_cursor_execute", pause)
    with pytest.raises(sa.exc.DBAPIError):
        shop.relay()
    assert shop.get("a").state is TaskState.SCHEDULED


@pytest.mark.parametrize("cancel", [Shop.cancel, Shop.cancel_key])
@pytest.mark.parametrize("is_restored", [True, False])
def test_a_cancel_waits_for_a_missing_topic_and_spares_a_new_topic(shop, cancel, is_restored):
    shop.client.delete_topic("shop")
    cancel(shop, "a")
    for send in (None, None, lambda *_: [errors.StoreUnreachable("an outage")]):
        shop.relay(send)
        shop.expire_claims()
    assert list(shop.client.list_topics()) == []
    shop.note.options(task_id="a", key="a", delay=HOUR).enqueue("")
    if is_restored:
        # A restored topic is older than the cancel.
        shop.sql("UPDATE ddq_outbox SET created_ms = created_ms + 3600000")
    shop.relay()
    state = TaskState.CANCELLED if is_restored else TaskState.SCHEDULED
    assert (shop.get("a").state, shop.table.status()) == (state, EMPTY)


def test_a_waiting_cancel_is_left_to_the_operator_if_the_topic_cannot_be_read(shop, monkeypatch):
    async def denied(*_, **__):
        raise errors.PermissionDenied("no")

    shop.client.delete_topic("shop")
    shop.cancel("a")
    shop.relay()
    shop.note.options(task_id="a", delay=HOUR).enqueue("")
    monkeypatch.setattr(type(shop.client.client), "get_topic", denied)
    shop.expire_claims()
    shop.relay()
    (row,) = shop.table.rows(RowState.REJECTED)
    assert "retry this cancel after a restore" in row.error
    assert shop.get("a").state is TaskState.SCHEDULED
    shop.table.retry()
    shop.relay()
    assert shop.get("a").state is TaskState.CANCELLED


def test_an_oversized_row_is_not_retried(shop, monkeypatch):
    shop.client.update_topic("shop", TopicSettings(max_bytes=1_000))
    shop.enqueue("a", "x" * 1_001)
    monkeypatch.delattr(Backoff, "delay_s")
    shop.relay()
    assert shop.table.status().rejected == 1


@pytest.mark.parametrize("cancel", [Shop.cancel, Shop.cancel_key])
def test_a_cancel_does_not_block_the_enqueue_that_creates_the_topic(shop, cancel):
    shop.client.delete_topic("shop")
    cancel(shop, "a")
    shop.enqueue("a", key="a", delay=HOUR)
    shop.relay()
    assert (shop.get("a").state, shop.table.status()) == (TaskState.SCHEDULED, EMPTY)
    assert shop.client.stats("shop").counts.enqueued == 1


def test_a_revoke_is_not_taken_for_a_replay_of_a_cancel(shop):
    shop.note.options(task_id="a", key="k").enqueue("")
    shop.lease()
    shop.cancel_key("k")
    shop.cancel_key("k", revoke_lease=True)
    shop.relay()
    assert shop.get("a").state is TaskState.CANCELLED


def test_a_task_that_moves_to_another_key_survives_the_cancel_of_its_old_key(shop):
    shop.note.options(task_id="a", delay=HOUR).enqueue("")
    shop.enqueue("a", key="old", delay=HOUR, **DEBOUNCE)
    shop.enqueue("a", key="new", delay=HOUR, on_conflict=OnConflict.REPLACE_IF_SCHEDULED)
    shop.cancel_key("old")
    shop.relay()
    assert (shop.get("a").state, shop.table.status()) == (TaskState.SCHEDULED, EMPTY)


REPEATS = {
    "enqueue": lambda shop, _: shop.enqueue("a"),
    "replace": lambda shop, n: shop.enqueue(
        "a", key=str(n), delay=HOUR, on_conflict=OnConflict.REPLACE_IF_SCHEDULED
    ),
    "cancel": lambda shop, _: shop.cancel("a"),
    "cancel key": lambda shop, n: shop.cancel_key("k", revoke_lease=n % 2 == 0),
}


@pytest.mark.parametrize("kind", REPEATS)
def test_a_repeated_request_does_not_hold_up_other_rows(shop, kind, monkeypatch):
    def send(requests, deadline_s):
        steps.append([each.task_id for each in requests])
        return shop.send(requests, deadline_s)

    steps = []
    monkeypatch.setattr(relay, "WINDOWS", [8])
    monkeypatch.setattr(relay, "TURN_COUNT", 2)
    for number in range(9):
        REPEATS[kind](shop, number)
    shop.enqueue("other")
    shop.relay(send)
    assert "other" in steps[0]
    assert (sum(map(len, steps)), shop.table.status()) == (10, EMPTY)


def test_a_cancel_of_a_key_waits_for_the_repeats_that_a_round_leaves_out(shop, monkeypatch):
    monkeypatch.setattr(relay, "TURN_COUNT", 1)
    for key in "xyzkkk":
        shop.enqueue("a", key=key, delay=HOUR, on_conflict=OnConflict.REPLACE_IF_SCHEDULED)
    shop.cancel_key("k")
    shop.relay()
    assert (shop.get("a").state, shop.table.status()) == (TaskState.CANCELLED, EMPTY)


def test_a_row_above_max_bytes_is_rejected_and_a_row_that_can_fit_waits(shop, monkeypatch):
    monkeypatch.setattr(errors.TopicFull, "repeatable", False)  # the client would retry for 5 s
    shop.client.update_topic("shop", TopicSettings(max_bytes=1_000))
    for task_id, size in {"fits": 600, "waits": 600, "deleted": 1_001, "retried": 1_001}.items():
        shop.enqueue(task_id, "x" * size)
    shop.relay()
    assert [row.task_id for row in shop.table.rows(RowState.WAITING)] == ["waits"]
    deleted, retried = shop.table.rows(RowState.REJECTED)
    assert shop.table.delete([deleted.id]) == [deleted.id]
    assert "raise the limit and retry" in retried.error
    shop.client.update_topic("shop", TopicSettings(max_bytes=9_000))
    shop.table.retry()
    shop.relay()
    assert shop.get("retried").payload == retried.payload


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"delay": timedelta(0)},
        {"delay": timedelta(microseconds=1), "retry_policy": RetryPolicy(3, jitter=0.1)},
        {"due": datetime.now(UTC) + HOUR},
        {"key": "k", "headers": {"traceparent": "t"}},
    ],
)
def test_an_expiring_call_is_the_same_directly_and_through_the_outbox(shop, options):
    note = shop.note.options(expire_after=HOUR, **options)
    note.options(task_id="direct first").enqueue("")
    for task_id in ("direct first", "row first"):
        shop.enqueue(task_id, expire_after=HOUR, **options)
    shop.relay()
    assert shop.table.status() == EMPTY
    assert not note.options(task_id="row first").enqueue("").created
    with pytest.raises(errors.TaskIdConflict):
        note.options(task_id="row first", expire_after=2 * HOUR).enqueue("")
