"""The test queue shows the result of a prompt relay, whenever the test looks."""

from datetime import UTC, datetime

import pytest
import time_machine

from ddq.client import OnConflict, TopicSettings
from ddq.deferred.step import send_step
from ddq.errors import TopicFull
from tests.outbox.shop import DEBOUNCE, HOUR, Shop


@pytest.mark.parametrize("cancel", [Shop.cancel, Shop.cancel_key])
def test_a_cancelled_enqueue_uses_up_its_id(engine, ddq_queue, cancel):
    shop = Shop(engine)
    for _ in range(2):
        cancel(shop, "a")
        shop.enqueue("a", key="a", delay=HOUR)
    assert [row.task_id for row in ddq_queue.rejected()] == ["a"]
    assert (ddq_queue.enqueued(shop.note), shop.table.status().waiting) == ([], 0)


def test_a_cancel_does_not_wait_for_the_topic(engine, ddq_queue):
    shop = Shop(engine)
    shop.cancel("a")
    ddq_queue.relay()
    shop.enqueue("a")
    assert len(ddq_queue.enqueued(shop.note)) == 1


def test_each_row_of_an_id_has_its_own_time(engine, ddq_queue):
    shop, start = Shop(engine), datetime(2020, 1, 1, tzinfo=UTC)
    with time_machine.travel(start, tick=False) as clock:
        for _ in range(2):
            shop.enqueue("a", delay=3 * HOUR, on_conflict=OnConflict.RETURN_EXISTING)
            clock.shift(HOUR)
        assert [task.due_time for task in ddq_queue.tasks("shop")] == [start + 3 * HOUR]


def test_a_rejected_row_raises_unless_the_test_has_asked_for_it(engine, ddq_queue):
    shop = Shop(engine)
    shop.enqueue("a", "first")
    shop.enqueue("a", "second")
    with pytest.raises(RuntimeError, match=r"enqueue a: .* call ddq_queue.rejected\(\) first"):
        ddq_queue.enqueued(shop.note)
    shop.enqueue("a", "third")
    shop.cancel("a")
    payloads = [row.payload for row in ddq_queue.rejected()]
    assert payloads == [shop.note.payload("second"), shop.note.payload("third")]
    assert ddq_queue.enqueued(shop.note) == []


def test_a_rejected_row_of_a_task_fails_its_run(engine, ddq_queue):
    shop = Shop(engine)
    shop.enqueue("a", "first", delay=HOUR)
    shop.app.task(lambda: shop.enqueue("a", "second")).enqueue()
    with pytest.raises(RuntimeError, match="rejected the outbox row to enqueue a"):
        ddq_queue.run(shop.app)


def test_a_full_topic_does_not_hang_the_test(engine, ddq_queue, monkeypatch):
    shop, refused = Shop(engine), []

    async def send(client, requests, *args, **options):
        if requests[0].task is None:
            return await send_step(client, requests, *args, **options)
        refused.extend(requests)
        assert len(refused) < 20
        return [TopicFull("no room")]

    monkeypatch.setattr("ddq.testing.outbox.send_step", send)
    # The client retries on a full topic for longer than a claim lasts.
    monkeypatch.setattr("ddq.outbox.relay.CLAIM_MS", 0)
    shop.enqueue("kept")
    shop.enqueue("cancelled")
    shop.cancel("cancelled")
    ddq_queue.relay()
    assert shop.table.status().waiting == 1


@pytest.mark.parametrize("by_key", [False, True])
def test_an_enqueue_that_its_own_transaction_cancels_leaves_its_id_free(engine, ddq_queue, by_key):
    shop = Shop(engine)
    cancel = shop.app.cancel_by_key_on_commit if by_key else shop.note.cancel_on_commit
    with engine.begin() as using:
        for _ in range(2):
            cancel("a", using=using)
            shop.note.options(using=using, task_id="a", key="a").enqueue_on_commit("")
    assert len(ddq_queue.enqueued(shop.note)) == 1


def test_a_moved_timer_shows_the_delay_of_its_last_row(engine, ddq_queue):
    shop = Shop(engine)
    for delay in (2 * HOUR, HOUR):
        shop.enqueue("a", delay=delay, on_conflict=OnConflict.DEBOUNCE)
    assert [call.delay for call in ddq_queue.enqueued(shop.note)] == [HOUR]


def test_only_the_last_of_many_debounces_is_sent(engine, ddq_queue):
    shop = Shop(engine)
    for sent_count in (2, 4):  # without and with a topic
        for number in range(6):
            shop.enqueue("ab"[number % 2], str(number), delay=HOUR, **DEBOUNCE)
        assert [call.arguments["text"] for call in ddq_queue.enqueued(shop.note)] == ["4", "5"]
        assert ddq_queue.client.stats("shop").counts.enqueued == sent_count


def test_a_debounce_is_sent_if_another_row_can_notice_it(engine, ddq_queue):
    shop = Shop(engine)
    shop.enqueue("a", **DEBOUNCE)
    shop.enqueue("a", "conflict")
    shop.enqueue("a", **DEBOUNCE)
    shop.enqueue("b", **DEBOUNCE)
    with engine.begin() as using:
        shop.note.options(using=using, task_id="b", **DEBOUNCE).enqueue_on_commit("")
        shop.note.cancel_on_commit("b", using=using)
    shop.enqueue("b", "conflict")
    assert [row.task_id for row in ddq_queue.rejected()] == ["a", "b"]


def test_a_debounce_stays_if_the_topic_rejects_the_next(engine, ddq_queue):
    shop = Shop(engine)
    ddq_queue.client.create_topic("shop", settings=TopicSettings(max_bytes=1_000))
    for text in ("small", "large" * 1_000):
        shop.enqueue("a", text, **DEBOUNCE)
    assert len(ddq_queue.rejected()) == 1
    assert [call.arguments["text"] for call in ddq_queue.enqueued(shop.note)] == ["small"]
