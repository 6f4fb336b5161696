"""The ddq_queue fixture runs an AppGroup."""

import threading
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa
import time_machine

from ddq.app import App, AppGroup, current_job
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox, outbox_table
from ddq.worker import DeadLetter, Verdict

HOUR = timedelta(hours=1)


class Shop:
    """Two Apps, whose tasks record their ids and then do what ``actions`` has for them."""

    def __init__(self, **options):
        self.events, self.actions = [], {}
        self.orders, self.mail = App("orders", **options), App("mail", **options)
        self.group = AppGroup(self.orders, self.mail)
        self.order, self.send = self.orders.task(self.note), self.mail.task(self.note)

    def note(self):
        self.events.append(current_job().id)
        self.actions.get(current_job().id, list)()


def die():
    raise DeadLetter("no")


@pytest.mark.parametrize("frozen", [False, True])
def test_tasks_run_in_order_of_due_time_across_apps(ddq_queue, frozen):
    shop = Shop()
    clock = time_machine.travel(datetime(2020, 1, 1, tzinfo=UTC), tick=False)
    with clock if frozen else nullcontext():
        shop.order.options(task_id="late", delay=3 * HOUR).enqueue()
        shop.order.options(task_id="d", delay=2 * HOUR).enqueue()
        shop.send.options(task_id="c", delay=HOUR, key="k", key_limit=1).enqueue()
        shop.send.options(task_id="a", key="k", key_limit=1).enqueue()
        shop.order.options(task_id="b").enqueue()
        assert [*ddq_queue.run(shop.group, within=2 * HOUR)] == shop.events == [*"abcd"]


async def test_a_task_enqueues_for_the_next_run_and_cancels_in_this_one(ddq_queue):
    shop = Shop()
    shop.actions["a"] = lambda: (shop.send.options(task_id="new").enqueue(), shop.send.cancel("b"))
    shop.order.options(task_id="a").enqueue()
    for name in "bc":
        shop.send.options(task_id=name, delay=HOUR).enqueue()
    assert [*await ddq_queue.run_async(shop.group)] == ["a", "c"]
    assert [*await ddq_queue.run_async(shop.group)] == ["new"]


def test_each_app_keeps_its_hooks_and_an_error_is_raised_last(ddq_queue):
    shop, threads = Shop(), set()

    def prepare(app):
        def record(event):
            threads.add(threading.current_thread())
            shop.events.append(f"{event} {app.topic}")

        app.on_start(lambda: record("start"))
        app.on_stop(lambda: record("stop"))
        app.on_error(lambda *_: shop.events.append(f"error {app.topic}"))

        @app.middleware
        def around(_):
            record("around")
            yield

    prepare(shop.orders), prepare(shop.mail)
    assert (ddq_queue.run(shop.group), shop.events) == ({}, [])
    shop.actions["a"] = die
    shop.send.options(task_id="a").enqueue()
    shop.order.options(task_id="b").enqueue()
    with pytest.raises(DeadLetter):
        ddq_queue.run(shop.group)
    assert ", ".join(shop.events) == (
        "start orders, start mail, around mail, a, error mail, around orders, b, "
        "stop mail, stop orders"
    )
    assert threads == {threading.current_thread()}


def test_a_paused_topic_holds_back_only_its_own_tasks(ddq_queue):
    shop = Shop()
    shop.order.options(task_id="a").enqueue()
    shop.send.options(task_id="b").enqueue()
    ddq_queue.client.pause_topic("orders")
    assert [*ddq_queue.run(shop.group)] == ["b"]


def test_the_outbox_rows_of_all_apps_run(ddq_queue, tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    shop = Shop(outbox=SQLAlchemyOutbox(engine))
    outbox_table(sa.MetaData()).create(engine)
    with engine.begin() as connection:
        shop.order.options(task_id="b", delay=HOUR, using=connection).enqueue_on_commit()
        shop.send.options(task_id="a", using=connection).enqueue_on_commit()
    assert [*ddq_queue.run(shop.group)] == ["a", "b"]
    engine.dispose()


@pytest.mark.parametrize(("other", "key"), [("b", "b"), ("mail/a", "orders/mail/a")])
def test_equal_ids_hide_no_verdict(ddq_queue, other, key):
    shop = Shop()
    shop.actions["a"] = lambda: current_job().topic == "mail" and die()
    for task, name in ((shop.order, "a"), (shop.send, "a"), (shop.order, other)):
        task.options(task_id=name).enqueue()
    verdicts = ddq_queue.run(shop.group, raise_errors=False)
    assert verdicts.pop("mail/a") is not Verdict.ACKED
    assert verdicts == {"orders/a": Verdict.ACKED, key: Verdict.ACKED}
