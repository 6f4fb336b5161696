"""App.enqueue_many, and concurrent async calls."""

import asyncio
import contextvars
from datetime import timedelta

import pytest

from ddq.app import App
from ddq.app.connection import Connection
from ddq.client import Access, Client, OnConflict
from ddq.errors import TaskIdConflict

HOUR = timedelta(hours=1)


@pytest.fixture
def note(app):
    @app.task
    def note(number: int): ...

    return note.options(delay=HOUR)


def numbers(queue, note):
    return [call.arguments["number"] for call in queue.enqueued(note)]


def test_calls_are_sent_in_batches_and_keep_their_order(app, note, ddq_queue, monkeypatch):
    def counting(client, topic, tasks, send=Client.enqueue_batch, **options):
        sizes.append(len(tasks))
        return send(client, topic, tasks, **options)

    sizes, calls = [], [note.prepare(number) for number in range(1_005)]
    monkeypatch.setattr(Client, "enqueue_batch", counting)
    assert [each.id for each in app.enqueue_many(iter(calls))] == [call.id for call in calls]
    assert sizes == [1_000, 5]
    assert not any(each.value.created for each in app.enqueue_many(calls[:5]))
    assert numbers(ddq_queue, note) == list(range(1_005))
    assert app.enqueue_many([]) == []


async def test_every_call_is_tried_before_a_failure_is_raised(app, note, ddq_queue):
    taken, moved = (
        note.options(task_id="a"),
        note.options(task_id="b", on_conflict=OnConflict.DEBOUNCE),
    )
    calls = [taken.prepare(1), taken.prepare(2), *map(moved.prepare, [3, 4, 5])]
    with pytest.raises(TaskIdConflict, match="1 of 5 calls failed"):
        await app.enqueue_many_async(calls)
    assert numbers(ddq_queue, note) == [1, 5]
    results = app.enqueue_many(calls, raise_errors=False)
    assert [each.error is None for each in results] == [True, False, True, True, True]


def test_a_wrong_call_fails_before_any_is_sent(app, note, ddq_queue):
    with pytest.raises(TypeError, match=r"calls\[1\] .* function.prepare"):
        app.enqueue_many([note.prepare(1), note(2)])
    with pytest.raises(ValueError, match="belongs to the App other"):
        app.enqueue_many([note.prepare(1), App("other").task(note).prepare(2)])
    assert numbers(ddq_queue, note) == []


async def test_a_blocking_call_does_not_overtake_an_async_call(note, ddq_queue):
    enqueuing = asyncio.create_task(note.options(task_id="a").enqueue_async(1))
    await asyncio.sleep(0)
    assert note.cancel("a")
    assert (await enqueuing).created


async def test_async_calls_keep_their_context_and_end_at_a_cancel_or_a_close(
    ddq_queue, monkeypatch
):
    monkeypatch.setattr("ddq.client.sync.END_S", 0.01)
    connection, variable, ended = (
        Connection(ddq_queue.address, Access()),
        contextvars.ContextVar(""),
        [],
    )

    async def hang(_client):
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(variable.get())

    async def call(name):
        variable.set(name)
        await connection.call_async(hang)

    first, second = (asyncio.create_task(call(name)) for name in "ab")
    await connection.call_async(Client.check_health)
    first.cancel()
    await asyncio.wait([first])
    await connection.call_async(Client.check_health)
    assert ended == ["a"]
    connection.client.close()
    await asyncio.wait([second])
    assert ended == ["a", "b"]
    with pytest.raises(RuntimeError, match="closed"):
        await call("c")
