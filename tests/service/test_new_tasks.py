"""The decoding of new tasks: limits, digests, and that the tasks of a batch do not mix."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp
from hypothesis import given, settings
from hypothesis import strategies as st

from ddq.base.entropy import SystemEntropy
from ddq.config import LIMITS
from ddq.errors import InvalidArgument
from ddq.server.services.decode import TaskReader
from ddq.store.schema.records import pack_headers
from ddq.task import NewTask
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

NOW_MS = 1_700_000_000_000
LATEST_S = (NOW_MS + LIMITS.delay_max_ms) // 1_000


class FixedClock:
    def now_ms(self) -> int:
        return NOW_MS


def read(*items: pb.BatchEnqueueItem) -> list[NewTask | InvalidArgument]:
    """Return each item's task or error."""
    request = pb.BatchEnqueueRequest(topic="mail", items=items, request_id="r")
    tasks, errors = TaskReader(FixedClock(), SystemEntropy()).new_tasks(request)
    valid = iter(tasks)
    return [errors.get(position) or next(valid) for position in range(len(items))]


def digest(given_item: pb.BatchEnqueueItem) -> bytes:
    (task,) = read(given_item)
    assert isinstance(task, NewTask)
    return task.digest


def test_a_task_matches_a_stored_digest_that_includes_its_trace_headers():
    headers = {"traceparent": "p"}
    parts = [b"mail", b"x", pack_headers(headers), b"", b"", b""]
    stored = hashlib.sha256(b"".join(len(part).to_bytes(8, "big") + part for part in parts))
    assert digest(item(payload=b"x", headers=headers))[16:] == stored.digest()[:16]


def test_a_task_with_a_deadline_matches_with_no_schedule_and_with_a_zero_delay():
    without, zero = (digest(item(expire_after={"seconds": 1}, **each)) for each in SCHEDULES)
    assert without == zero[16:] + zero[:16]
    assert len(digest(item(expire_after={"seconds": 1}, delay={"nanos": 1}))) == 16


NANOS = [-1_000_000_000, -1, 0, 1, 999_999, 1_000_000, 999_999_999, 1_000_000_000]
DUE_S = [-1, 0, 1, NOW_MS // 1_000, LATEST_S - 1, LATEST_S, LATEST_S + 1]
DELAY_S = [-1, 0, 1, LIMITS.delay_max_ms // 1_000 - 1, LIMITS.delay_max_ms // 1_000]
LONG_ID = "x" * LIMITS.task_id_max_bytes
EXPIRY_S = LIMITS.expire_after_max_ms // 1_000
SCHEDULES = [{}, {"delay": {}}]
VALID: dict[str, list[Any]] = {
    "headers": [
        {"é": "", "b": "\0", "a": "ü"},
        {"traceparent": "p"},
        {"traceparent": "p", "tracestate": "s", "k": "v"},
        {"tracestate": "s"},
        {"k": "v" * (LIMITS.headers_max_bytes - 1)},
        {str(n): "v" for n in range(LIMITS.headers_max_count)},
    ],
    "retry_policy": [
        {},
        {"jitter": 0.0},
        {"jitter": -0.0},
        {"max_attempts": 3, "initial_backoff": {}, "max_backoff": {"nanos": 1}, "multiplier": 1},
    ],
    "expire_after": [{"nanos": 1}, {"seconds": EXPIRY_S}],
    "id": ["a b", "é", LONG_ID],
    "key": ["заказ\xa0 ~", LONG_ID],
}
INVALID: dict[str, list[Any]] = {
    "headers": [
        {"": "v"},
        {"k" * (LIMITS.header_key_max_bytes + 1): ""},
        {"k": "v" * LIMITS.headers_max_bytes},
        {str(n): "v" for n in range(LIMITS.headers_max_count + 1)},
    ],
    "retry_policy": [{"max_attempts": 0}, {"jitter": math.nan}, {"max_backoff": {"nanos": -1}}],
    "expire_after": [{}, {"seconds": -1}, {"nanos": 10**9}, {"seconds": EXPIRY_S, "nanos": 1}],
    "id": ["a\n", "\x7f", LONG_ID + "x", LONG_ID[1:] + "é"],
    "key": ["", "\x1f", "\x7f", "a\x80", "\x9f", LONG_ID[1:] + "é"],
}
FIELDS = [{name: value} for name in VALID if name != "id" for value in VALID[name] + INVALID[name]]

Deviation = Callable[[pb.BatchEnqueueItem], object]
"""Changes one thing about a plain item."""

deviations: st.SearchStrategy[Deviation] = st.one_of(
    st.builds(lambda s, n: lambda i: i.task.due_time.CopyFrom(Timestamp(seconds=s, nanos=n)),
              st.sampled_from(DUE_S), st.sampled_from(NANOS)),
    st.builds(lambda s, n: lambda i: i.task.delay.CopyFrom(Duration(seconds=s, nanos=n)),
              st.sampled_from(DELAY_S), st.sampled_from(NANOS)),
    st.builds(lambda mode: lambda i: setattr(i, "on_conflict", mode),
              st.sampled_from([1, 2, 3, 4, 5, 9, -1])),
    st.builds(lambda spec: lambda i: i.MergeFrom(item(**spec)), st.sampled_from(FIELDS)),
    st.sampled_from([
        lambda i: setattr(i, "expected_revision", 0),
        lambda i: i.debounce_limit.FromSeconds(1),
        lambda i: i.requested_delay.FromSeconds(1),
    ]),
)  # fmt: skip


def item(**spec: object) -> pb.BatchEnqueueItem:
    return pb.BatchEnqueueItem(task=task_pb2.TaskSpec(**spec))  # type: ignore[arg-type]


@settings(max_examples=200)
@given(st.lists(st.lists(deviations, max_size=2), min_size=1, max_size=3))
def test_a_task_is_read_in_a_batch_as_it_is_alone(changes: list[list[Deviation]]) -> None:
    items = []
    for position, of_item in enumerate(changes * 2):
        items.append(item(id=f"t{position}", payload=b"p"))
        for change in of_item:
            change(items[-1])
    assert [*map(repr, read(*items))] == [repr(read(each)[0]) for each in items]


@pytest.mark.parametrize("name", VALID)
def test_the_values_at_a_limit_are_valid_and_those_beyond_it_are_not(name: str) -> None:
    for value in VALID[name]:
        assert isinstance(read(item(**{name: value}))[0], NewTask), value
    for value in INVALID[name]:
        (error,) = read(item(**{name: value}))
        assert isinstance(error, InvalidArgument), value
        assert error.violations[0].field.startswith(f"task.{name}")
