"""The short path of an enqueue returns what the full path returns, or gives up."""

from __future__ import annotations

import hashlib
import itertools
import math
from collections.abc import Callable
from typing import Any

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp
from hypothesis import given, settings
from hypothesis import strategies as st

from ddq.config import LIMITS
from ddq.entropy import SystemEntropy
from ddq.server.services import decode
from ddq.server.services.decode import TaskReader
from ddq.server.validation import Problems
from ddq.store.schema.records import pack_headers
from ddq.task import NewTask
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

NOW_MS = 1_700_000_000_000
LATEST_S = (NOW_MS + LIMITS.delay_max_ms) // 1_000


class FixedClock:
    def now_ms(self) -> int:
        return NOW_MS


def full(topic: str, item: pb.BatchEnqueueItem) -> tuple[NewTask, int]:
    """What the full path reads, and how many fields it finds out of bounds."""
    problems = Problems()
    reader = TaskReader(FixedClock(), SystemEntropy())
    task = reader._full_task(problems, topic, item, NOW_MS)
    return task, problems._count


def plain(topic: str, item: pb.BatchEnqueueItem) -> NewTask | None:
    """Return the result of the short path, on which all its forms must agree."""
    part = decode._topic_part(topic)
    task = decode._plain_task(part, item, NOW_MS)
    assert decode.plain_tasks(pb.BatchEnqueueRequest(items=[item]), part, NOW_MS) == [task]
    return task


def test_a_task_matches_a_stored_digest_that_includes_its_trace_headers():
    headers = {"traceparent": "p"}
    parts = [b"mail", b"x", pack_headers(headers), b"", b"", b""]
    stored = hashlib.sha256(b"".join(len(part).to_bytes(8, "big") + part for part in parts))
    task, _ = full("mail", pb.BatchEnqueueItem(task={"payload": b"x", "headers": headers}))
    assert task.digest[16:] == stored.digest()[:16]


NANOS = [-1_000_000_000, -1, 0, 1, 999_999, 1_000_000, 999_999_999, 1_000_000_000]
DUE_S = [-1, 0, 1, NOW_MS // 1_000, LATEST_S - 1, LATEST_S, LATEST_S + 1]
DELAY_S = [-1, 0, 1, LIMITS.delay_max_ms // 1_000 - 1, LIMITS.delay_max_ms // 1_000]
LONG_ID = "x" * LIMITS.task_id_max_bytes
IDS = ["", "a b", "é", "a\n", "\x7f", LONG_ID, LONG_ID + "x", LONG_ID[1:] + "é"]
LARGE = b"p" * LIMITS.payload_max_bytes
EXPIRY_S = LIMITS.expire_after_max_ms // 1_000
SCHEDULES = [{}, {"delay": {}}, {"delay": {"nanos": 1}}, {"due_time": {}}]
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
    "key": ["", "\x1f", "\x7f", "a\x80", "\x9f", LONG_ID[1:] + "é"],
}
FIELDS = [{name: value} for name in VALID for value in VALID[name] + INVALID[name]]

Deviation = Callable[[pb.BatchEnqueueItem], object]
"""Changes one thing about a plain item."""

deviations: st.SearchStrategy[Deviation] = st.one_of(
    st.builds(lambda s, n: lambda i: i.task.due_time.CopyFrom(Timestamp(seconds=s, nanos=n)),
              st.sampled_from(DUE_S), st.sampled_from(NANOS)),
    st.builds(lambda s, n: lambda i: i.task.delay.CopyFrom(Duration(seconds=s, nanos=n)),
              st.sampled_from(DELAY_S), st.sampled_from(NANOS)),
    st.builds(lambda text: lambda i: setattr(i.task, "id", text), st.sampled_from(IDS)),
    st.builds(lambda data: lambda i: setattr(i.task, "payload", data),
              st.sampled_from([LARGE, LARGE + b"p"])),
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


@settings(max_examples=500)
@given(st.lists(deviations, max_size=2))
def test_the_short_path_reads_what_the_full_path_reads(changes: list[Deviation]) -> None:
    given_item = item(id="a", payload=b"p")
    for change in changes:
        change(given_item)
    short = plain("mail", given_item)
    if short is not None:
        assert full("mail", given_item) == (short, 0)


def test_plain_tasks_take_the_short_path() -> None:
    # Else the property above would hold of a short path that always gives up.
    for spec in (
        {"id": "a"},
        {"id": "a", "payload": b"p" * LIMITS.payload_max_bytes},
        {"id": "x" * LIMITS.task_id_max_bytes, "delay": Duration(seconds=90)},
        {"id": "a", "due_time": Timestamp(seconds=LATEST_S - 1, nanos=999_999_999)},
        {"id": "a", "due_time": Timestamp()},
    ):
        assert plain("mail", item(**spec)) is not None, spec


def test_valid_options_headers_and_policies_take_the_short_path() -> None:
    for schedule, *values in itertools.product(SCHEDULES, *([None, *v] for v in VALID.values())):
        given_item = item(id="a", **schedule, **dict(zip(VALID, values, strict=True)))
        assert full("mail", given_item) == (plain("mail", given_item), 0)


def test_only_a_valid_key_limit_with_a_key_takes_the_short_path() -> None:
    for key, limit in itertools.product([None, "k"], [0, 1, 256, 1_000, 1_001, 65_537, 2**32 - 1]):
        given_item = item(id="a", key=key, key_limit=limit, expire_after={"nanos": 1})
        if key and 1 <= limit <= 1_000:
            assert full("mail", given_item) == (plain("mail", given_item), 0)
        else:
            assert plain("mail", given_item) is None


def test_invalid_values_are_left_to_the_full_path() -> None:
    for name, values in INVALID.items():
        for value in values:
            given_item = item(id="a", **{name: value})
            assert plain("mail", given_item) is None
            assert full("mail", given_item)[1]


def test_unusual_encodings_are_read_as_the_full_path_reads_them() -> None:
    for data in (
        b"\x1a\x03\x0a\x01k",  # a header without a value
        b"\x1a\x06\x12\x01v\x0a\x01k",  # the value first
        b"\x1a\x08\x0a\x01k\x12\x01v\x18\x01",  # a third field
        b"\x42\x01a\x3a\x02\x08\x01\x42\x01b",  # options out of order, and repeated
    ):
        given_item = item(id="a")
        given_item.task.MergeFromString(data)
        short = decode.plain_spec(given_item.task, decode._topic_part("mail"), NOW_MS)
        assert short is None or full("mail", given_item) == (short, 0)
