"""Messages whose maps would keep a server from its other calls."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import Message

from ddq.server.transport.map_limits import ENTRIES_MAX_COUNT, LARGE_BYTES, MapSizes
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2


def task(headers: int, payload: int = LARGE_BYTES) -> task_pb2.TaskSpec:
    named = {str(number): "" for number in range(headers)}
    return task_pb2.TaskSpec(headers=named, payload=bytes(payload))


def batch(*tasks: task_pb2.TaskSpec) -> pb.BatchEnqueueRequest:
    return pb.BatchEnqueueRequest(items=[pb.BatchEnqueueItem(task=each) for each in tasks])


def again(headers: int) -> pb.RunAgainRequest:
    made = pb.RunAgainRequest()
    made.next.content.payload = bytes(LARGE_BYTES)
    made.next.content.headers.update({str(number): "" for number in range(headers)})
    return made


@pytest.mark.parametrize(
    ("message", "is_fine"),
    [
        (pb.EnqueueRequest(task=task(ENTRIES_MAX_COUNT)), True),
        (pb.EnqueueRequest(task=task(ENTRIES_MAX_COUNT + 1)), False),
        (pb.EnqueueRequest(task=task(ENTRIES_MAX_COUNT + 1, payload=0)), True),
        (batch(*[task(64, payload=600)] * 1_000), True),
        (batch(task(1), task(ENTRIES_MAX_COUNT + 1)), False),
        (again(1), True),
        (again(ENTRIES_MAX_COUNT + 1), False),
        (pb.GetTaskRequest(id="x" * LARGE_BYTES), True),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_large_message_has_no_large_map(message: Message, is_fine: bool) -> None:
    kind: Any = message.DESCRIPTOR
    assert MapSizes(kind).are_fine(message.SerializeToString()) is is_fine


def test_large_bytes_that_are_no_message_are_not_fine() -> None:
    assert not MapSizes(pb.EnqueueRequest.DESCRIPTOR).are_fine(b"\x0b" * LARGE_BYTES)
