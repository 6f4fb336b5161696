"""Expected functions, marks and first due times, from the client to the store and back."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import pytest
from pydantic_core import to_json

from ddq.app.recurring import Series
from ddq.app.schedule import Interval
from ddq.client import Client, OnConflict, TaskState
from ddq.errors import TaskLeased
from ddq.v1 import delay_queue_service_pb2 as pb
from models.calls import is_occurrence
from tests.stateful.served import _info

WAIT = timedelta(seconds=30)


@pytest.fixture
async def client(server):
    async with Client(server.address) as client:
        yield client


async def cancel(server, *functions):
    item = pb.BatchCancelItem(id="a", expected_functions=functions)
    request = pb.BatchCancelRequest(topic="jobs", items=[item])
    return (await server.queue.BatchCancel(request)).results[0].status


@pytest.mark.parametrize("name", ["g", "", 'ä"\\\n\0', "a b", "€" * 500])
@pytest.mark.parametrize("encode", [to_json, lambda call: json.dumps(call).encode()])
async def test_the_name_in_a_rejection_can_be_sent_back(server, client, name, encode):
    payload = encode({"function": name, "arguments": {}})
    await client.enqueue("jobs", payload, task_id="a", headers={"function": "f"})
    info = _info(await cancel(server, "f"))
    assert (info.reason, info.metadata["function"]) == ("WRONG_FUNCTION", name[:80])
    assert not (await cancel(server, "f", info.metadata["function"])).code


@pytest.mark.parametrize(
    ("mode", "count", "problem"),
    [
        (OnConflict.FAIL, 1, "requires an on_conflict that replaces"),
        (OnConflict.RETURN_EXISTING, 1, "requires an on_conflict that replaces"),
        (OnConflict.DEBOUNCE_OR_FOLLOW, 17, "give at most 16"),
    ],
)
async def test_expected_functions_are_validated(server, mode, count, problem):
    item = pb.BatchEnqueueItem(task={"id": "a"}, on_conflict=mode, expected_functions=["f"] * count)
    request = pb.BatchEnqueueRequest(topic="jobs", items=[item], request_id="r")
    (result,) = (await server.queue.BatchEnqueue(request)).results
    assert problem in result.status.message


def test_the_occurrences_of_an_app_are_recognized():
    series = Series('a "b"', Interval(timedelta(days=7)))
    assert is_occurrence(series.occurrence(datetime(2027, 1, 4, tzinfo=UTC)).payload)


async def test_a_retry_shows_its_first_due_time(client):
    first = await client.enqueue("jobs", task_id="a")
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    assert lease.task.first_due_time is None
    await client.nack(lease, delay=timedelta(milliseconds=2))
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    (listed,) = (await client.tasks_page("jobs", TaskState.LEASED)).items
    for task in (lease.task, listed, await client.get_task("jobs", "a")):
        assert task.first_due_time == first.due_time < task.due_time


async def test_a_waiting_reader_sees_a_marked_task_end(server, client):
    await client.enqueue("jobs", task_id="a")
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    with pytest.raises(TaskLeased):
        await client.cancel("jobs", "a")
    assert (await client.get_task("jobs", "a")).cancel_requested
    request = pb.GetTaskRequest(topic="jobs", id="a", wait=WAIT)
    reply, _ = await asyncio.gather(server.queue.GetTask(request), client.release(lease))
    assert (reply.task.state, reply.task.cancel_requested) == (TaskState.CANCELLED, False)
