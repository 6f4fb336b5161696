"""The id of an equal task that has ended is an error, unless the call may have created the task."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import grpc
import pytest
from google.rpc import status_pb2

from ddq import errors
from ddq.client import Client, Enqueued, NewTask, Receipt, TaskState
from ddq.client.codec.tasks import already_enqueued
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import FakeServer, Step, refusal

STORED = {"state": "CANCELLED", "revision": "9", "incarnation": "7", "due_ms": "1500"}
ENDED = refusal(errors.TaskIdConflict, same_content="true", **STORED)
DUE = datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC)
UNKNOWN = refusal(errors.WriteOutcomeUnknown)


def kept(task_id: str) -> Enqueued:
    return Enqueued(task_id, False, TaskState.CANCELLED, 9, 7, DUE, Receipt(None, 0, b"", None))


def each(*statuses: status_pb2.Status) -> pb.BatchEnqueueResponse:
    return pb.BatchEnqueueResponse(results=[{"status": status} for status in statuses])


def for_all(status: status_pb2.Status) -> Step:
    async def answer(request: Any) -> pb.BatchEnqueueResponse:
        return each(*[status] * len(request.items))

    return answer


async def single(client: Client) -> list[Any]:
    return await asyncio.gather(client.enqueue("mail", task_id="a"), return_exceptions=True)


async def coalesced(client: Client) -> list[Any]:
    calls = [client.enqueue("mail", task_id=task_id) for task_id in "ab"]
    return await asyncio.gather(*calls, return_exceptions=True)


async def batch(client: Client) -> list[Any]:
    results = await client.enqueue_batch("mail", [NewTask(id=task_id) for task_id in "ab"])
    return [result.error or result.value for result in results]


@pytest.mark.parametrize("call", [single, coalesced, batch])
@pytest.mark.parametrize(
    ("before", "last", "error"),
    [
        ([], ENDED, errors.TaskIdConflict),
        ([refusal(errors.Overloaded)], ENDED, errors.TaskIdConflict),
        ([grpc.StatusCode.UNAVAILABLE], ENDED, None),
        ([UNKNOWN, refusal(errors.Overloaded)], ENDED, None),
        ([UNKNOWN], refusal(errors.TaskIdConflict, **STORED), errors.OutcomeUnknown),
    ],
    ids=["first", "after a rejection", "after a lost reply", "two attempts later", "other content"],
)
async def test_only_an_unknown_attempt_turns_the_conflict_into_success(
    client: Client,
    server: FakeServer,
    call: Callable[[Client], Awaitable[list[Any]]],
    before: list[Step],
    last: status_pb2.Status,
    error: type[errors.DdqError] | None,
) -> None:
    if call is single:
        server.script["Enqueue"] = [*before, last]
    else:
        # The retries of coalesced calls may be sent apart.
        server.script.update(BatchEnqueue=[*before[:1], for_all(last)], Enqueue=[last])
    found = await call(client)
    if error is None:
        assert found == [*map(kept, "ab")][: len(found)]
    else:
        assert {*map(type, found)} == {error}


async def test_each_item_of_a_batch_has_its_own_history(client: Client, server: FakeServer) -> None:
    server.script["BatchEnqueue"] = [each(UNKNOWN, refusal(errors.Overloaded)), each(ENDED, ENDED)]
    first, second = await batch(client)
    assert (first, type(second)) == (kept("a"), errors.TaskIdConflict)


def test_another_error_gives_no_result() -> None:
    assert already_enqueued("a", errors.TaskIdConflict("other content", metadata=STORED)) is None
