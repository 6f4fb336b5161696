"""The conditions of a call reach the server, also in a shared request."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from ddq.client import Client, LeaseRef, NewTask, OnConflict
from ddq.client.codec import tasks as convert
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import FakeServer

ENQUEUED = {"result": {"state": 1}}


async def test_single_calls_send_their_conditions(client: Client, server: FakeServer) -> None:
    server.script.update(
        Enqueue=[pb.EnqueueResponse(**ENQUEUED)],
        Cancel=[pb.CancelResponse()],
        Reschedule=[pb.RescheduleResponse()],
    )
    await client.enqueue("mail", expected_functions=("f", "g"))
    await client.cancel("mail", "a", expected_functions=("f", "g"), expected_revision=0)
    await client.reschedule("mail", "a", expected_functions=("f", "g"))
    for name in ("Enqueue", "Cancel", "Reschedule"):
        assert server.requests[name][0].expected_functions == ["f", "g"]
    assert server.requests["Cancel"][0].HasField("expected_revision")


async def test_calls_for_different_functions_share_a_request(
    client: Client, server: FakeServer
) -> None:
    server.script.update(
        BatchEnqueue=[pb.BatchEnqueueResponse(results=[ENQUEUED] * 2)],
        BatchCancel=[pb.BatchCancelResponse(results=[{}] * 2)],
    )
    mode = OnConflict.DEBOUNCE_OR_FOLLOW
    await asyncio.gather(
        *(client.enqueue("mail", on_conflict=mode, expected_functions=(n,)) for n in "fg")
    )
    await client.enqueue_batch("mail", [NewTask(expected_functions=(n,)) for n in "fg"])
    await asyncio.gather(*(client.cancel("mail", n, expected_functions=(n,)) for n in "fg"))
    requests = server.requests["BatchEnqueue"] + server.requests["BatchCancel"]
    names = [[item.expected_functions for item in request.items] for request in requests]
    assert names == [[["f"], ["g"]]] * 3


async def test_a_batch_of_cancels_has_conditions_by_id(client: Client, server: FakeServer) -> None:
    server.script["BatchCancel"] = [pb.BatchCancelResponse(results=[{}] * 2)]
    await client.cancel_batch(
        "mail", ["a", "b"], expected_functions={"a": ("f",)}, expected_revisions={"b": 3}
    )
    assert [*server.requests["BatchCancel"][0].items] == [
        pb.BatchCancelItem(id="a", expected_functions=["f"]),
        pb.BatchCancelItem(id="b", expected_revision=3),
    ]
    with pytest.raises(TypeError, match="give a dict with task ids as keys"):
        await client.cancel_batch("mail", ["a"], expected_functions=("f",))  # type: ignore[arg-type]


async def test_results_say_that_the_task_was_cancelled(client: Client, server: FakeServer) -> None:
    lease, due = LeaseRef("mail", "a", b"token"), {"due_time": {"seconds": 1}}
    server.script.update(
        RunAgain=[pb.RunAgainResponse(result=each) for each in ({"cancelled": True}, due)],
        Snooze=[pb.SnoozeResponse(result=each) for each in ({}, due)],
    )
    for is_cancelled in (True, False):
        assert (await client.run_again(lease)).cancelled is is_cancelled
        assert (await client.snooze(lease, timedelta(0))).cancelled is is_cancelled


def test_a_task_has_its_cancel_and_its_first_due_time() -> None:
    marked = {"state": 3, "cancel_requested": True, "first_due_time": {"seconds": 60}}
    task = convert.task(pb.LeasedTask(task=marked).task)
    assert (task.cancel_requested, task.first_due_time) == (True, datetime.fromtimestamp(60, UTC))
