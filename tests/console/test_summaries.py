"""The short form of payloads, and how much a list reads for it."""

import json
from datetime import timedelta

import pytest

from ddq.app import App
from ddq.client import Client, NewTask, TaskState
from ddq.errors import PermissionDenied
from ddq.ops.diagnosis.summaries import NOT_READ, TOO_LARGE, Summaries, Summary, summarize


def call(function="f", **arguments):
    return json.dumps({"function": function, "arguments": arguments}).encode()


@pytest.mark.parametrize(
    ("payload", "shown"),
    [
        (b'{"function":"pay","arguments":{"order":7,"sum":19.90}}', "pay(order=7, sum=19.90)"),
        (b'{"function":"f","arguments":{},"occurrence":"2030-01-01T00:00:00Z"}', "f()"),
        (call("счёт", to="Ада\n", cc=None), 'счёт(to="Ада\\n", cc=null)'),
        (call(text="x" * 100_000, n=1), f'f(text="{"x" * 32}…", n=1)'),
        (call(ids=[1, 2, 3, 4], to={"a": [[1]]}), 'f(ids=[1, 2, 3, …], to={"a": [[…]]})'),
        (b'{"function":"f","arguments":{"n":%b}}' % (b"9" * 5_000), f"f(n={'9' * 32}…)"),
    ],
    ids=["plain", "recurring", "Cyrillic", "long text", "collections", "long number"],
)
def test_a_call_is_shown_with_short_arguments(payload, shown):
    assert summarize(payload).call == shown


@pytest.mark.parametrize(
    ("payload", "summary"),
    [
        (b"", Summary()),
        (b"hello,\n  Ada", Summary(text="hello, Ada")),
        (b'{"function":7,"arguments":{}}', Summary(text='{"function":7,"arguments":{}}')),
        (b'{"function":"f","arguments":1}', Summary(text='{"function":"f","arguments":1}')),
        (b"[" * 500_000, Summary(text="[" * 160 + "…")),
        ("€".encode() * 1_000, Summary(text="€" * 160 + "…")),
        (b"\x80\x04K\x07.", Summary(remark="binary payload")),
    ],
    ids=["empty", "text", "no name", "no arguments", "deep", "cut character", "binary"],
)
def test_other_payloads_are_no_calls(payload, summary):
    assert summarize(payload) == summary


def test_a_call_of_an_app_is_recognized():
    def remind(user: str, orders: list[int]) -> None: ...

    payload = App("shop").task(remind, name="remind").payload("ada", [7])
    assert summarize(payload).call == 'remind(user="ada", orders=[7])'


async def test_a_list_reads_few_bytes_once_and_survives_a_rejection(server, monkeypatch):
    async with Client(server.address) as client:
        sizes = {"a": 1, "b": 300_000, "c": 400_000, "d": 1_000_000}
        new = [
            NewTask(call(name, text="x" * size), id=name, delay=timedelta(hours=1))
            for name, size in sizes.items()
        ]
        await client.enqueue_batch("jobs", new)
        tasks = [task async for task in client.list_tasks("jobs", TaskState.SCHEDULED)]
        tasks.sort(key=lambda task: task.id)
        get_tasks, read, summaries = client.get_tasks, [], Summaries()

        async def counted(topic, task_ids):
            read.extend(task_ids)
            return await get_tasks(topic, task_ids)

        async def denied(*_):
            raise PermissionDenied("no payloads")

        monkeypatch.setattr(client, "get_tasks", counted)
        for _ in range(2):
            found = await summaries.of(client, tasks)
            assert [each.function for each in found[:2]] == ["a", "b"]
            assert found[2:] == [TOO_LARGE] * 2
        assert sorted(read) == ["a", "b"]
        monkeypatch.setattr(client, "get_tasks", denied)
        assert await Summaries().of(client, tasks) == [NOT_READ] * 2 + [TOO_LARGE] * 2
