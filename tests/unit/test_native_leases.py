"""Compiled functions about leases return what the Python functions of the same name return.

Hypothesis draws a seed and not each field: a lease has 25 of them, which would take it 20 ms.
"""

from __future__ import annotations

import random
import struct
import uuid
from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

import ddq.client.codec.batch as client_leasing
from ddq.errors import LeaseLost, StoreMalformed
from ddq.native import TWINS
from ddq.server.services import decode, encode
from ddq.store.schema import codec
from ddq.store.schema.keys import pack_id, unpack_id
from ddq.store.schema.options import REPEATS_TOPIC, pack_options
from ddq.store.schema.records import lease_token, pack_headers, pack_policy, unpack_task
from ddq.store.schema.types import Changed, Leased, Settlement
from ddq.task import Outcome, RetryPolicy, Task, TaskState
from ddq.task_options import EXPIRE_AFTER, KEY, KEY_LIMIT
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.unit.test_native import RECEIPTS, both

GIVEN = [receipt for receipt in RECEIPTS if receipt is not None]
POLICIES = [RetryPolicy(), RetryPolicy(3, 5, 7, 1.5, 0.25)]
PACKED_POLICIES = b"".join(map(pack_policy, POLICIES))
TEXTS = ["a", "a b", "ä", "x" * 256, "x" * 257, "\x01a", "\x02", "\x7f", "-" * 36, "1" * 36]
UINT32 = 2**32 - 1


def with_options(policy: RetryPolicy, options: bytes, headers: bytes, created_ms: int) -> bytes:
    head = (2, 1, created_ms, 3, pack_policy(policy), b"d" * 16, 4, 5, len(options))
    return struct.pack(">BQQQ28s16sQQH", *head) + options + len(headers).to_bytes(4) + headers


class Draw(random.Random):
    """Makes values at random, the special ones often."""

    def number(self, most: int = 2**53) -> int:
        return self.choice([0, 1, 127, 128, most, self.randint(0, most)])

    def moment(self) -> int:
        return self.choice([0, 999, 1_000, self.randint(0, 4_000_000_000_000)])

    def id(self) -> str:
        made = str(uuid.UUID(int=self.getrandbits(128)))
        return self.choice([made, made, made, made.upper(), made.replace("-", "0"), *TEXTS])

    def ids(self) -> list[str]:
        return [self.id() for _ in range(self.randint(0, 5))]

    def token(self) -> bytes:
        return self.randbytes(16)

    def headers(self) -> dict[str, str]:
        return self.choice([{}, {}, {}, {"k": "v"}, {"k": ""}, {"ä": "ö" * 99}])

    def options(self) -> bytes:
        values = {EXPIRE_AFTER: self.number(EXPIRE_AFTER.maximum), KEY: self.id()}
        values[KEY_LIMIT] = self.randint(1, KEY_LIMIT.maximum)
        block = pack_options({each: values[each] for each in values if self.random() < 0.6})
        return block + self.choice([b"", b"", b"", b"\x63\0\5later"])

    def cut(self, record: bytes, least: int) -> bytes:
        """A record that is sometimes too short."""
        return record[: self.randint(least, len(record))] if self.random() < 0.1 else record

    def payload_record(self) -> bytes:
        """A record with options, or a compact record, whose policy may be missing."""
        policy, headers = self.choice([0, 0, 0, 1, 2, 63]), pack_headers(self.headers())
        record = bytes([128 + policy + (64 if headers else 0)]) + self.randbytes(32)
        record += pack_policy(POLICIES[1]) if policy == 63 else b""
        record += struct.pack(">I", len(headers)) + headers if headers else b""
        if self.random() < 0.5:
            record = with_options(self.choice(POLICIES), self.options(), headers, self.number())
        return self.cut(record + self.randbytes(self.randint(0, 300)), 0)

    def state_record(self) -> bytes:
        """That of a leased task, or sometimes of another one."""
        state = self.choice([3, 3, 3, 3, 3, 2, 5, 9])
        numbers = [
            self.number(most) for most in (2**53, 2**53, UINT32, UINT32, UINT32, 2**53, 2**53)
        ]
        record = struct.pack(">BBQQIIIQQB", 2, state, *numbers, 0)
        for text in (self.token(), *(self.choice([b"", b"", b"x" * 16]) for _ in range(3))):
            record += bytes([len(text)]) + text
        error = self.choice([b"", b"", b"", "ärger".encode(), b"\xff"])
        record += struct.pack(">H", len(error)) + error
        tail = struct.pack(">IQ", self.choice([0, 0, 7]), self.moment()) + b"why"
        return self.cut(record + tail[: self.choice([0, 0, 4, 12, 12, 15])], 48)

    def task(self) -> Task:
        return Task(
            topic=self.choice(["mail", "a"]),
            id=self.id(),
            state=TaskState.LEASED,
            revision=self.number(),
            incarnation=self.number(),
            promotion=self.number(UINT32),
            attempt=self.number(UINT32),
            run=self.number(UINT32),
            due_ms=self.moment(),
            updated_ms=self.moment(),
            last_error=self.choice(["", "ärger" * 9]),
            snoozes=self.number(UINT32),
            created_ms=self.moment(),
            lease_expiry_ms=self.moment(),
            headers=self.headers(),
            retry_policy=self.choice([*POLICIES, None]),
            payload=self.randbytes(self.choice([0, 1, 200])),
            payload_size_bytes=self.number(),
            options=self.choice([b"", REPEATS_TOPIC]) + self.options(),
            deadline_ms=self.moment(),
            snooze_reason=self.choice(["", "", "", "why"]),
            has_successor=self.random() < 0.1,
            cancel_requested=self.random() < 0.1,
            first_due_ms=self.moment() if self.random() < 0.1 else 0,
        )

    def leases(self) -> list[Leased]:
        receipt = self.choice(GIVEN)
        return [
            Leased(
                self.task(),
                self.choice([self.token(), self.token(), b"", b"damaged" * 36]),
                self.moment(),
                self.choice([receipt, *GIVEN]),
                self.choice([0, 300_000]),
                self.choice([False, True]),
                self.choice([0, UINT32, *(policy.max_attempts for policy in POLICIES)]),
            )
            for _ in range(self.randint(0, 4))
        ]


draws = st.integers(0, 2**64).map(Draw)


def test_the_functions_are_compiled_where_the_others_are() -> None:
    functions = (
        codec.leases_of_rows,
        codec.reply_bytes,
        codec.settlement_arguments,
        codec.settled_outcomes,
        encode.leased_tasks,
        encode.settled_results,
        decode.plain_settlements,
        client_leasing.leases_of_reply,
        client_leasing.ack_items,
    )
    assert not TWINS or set(TWINS) >= {function.__name__ for function in functions}


# In the store


def any_lease(row: Any) -> Leased | None:
    raw_id, payload, state, expiry_ms = row
    more = {"lease_expiry_ms": expiry_ms, "policies": PACKED_POLICIES}
    try:
        task = unpack_task("mail", unpack_id(raw_id), payload, state, **more)
        return Leased(task, lease_token(state), expiry_ms, GIVEN[0], 7, True, 5)
    except StoreMalformed:
        return None


SHARD = ("mail", PACKED_POLICIES, GIVEN[0], (7, True, 5))
OPTIONS = pack_options({EXPIRE_AFTER: 1_500, KEY: "ключ", KEY_LIMIT: 300})
RECORDS = [
    with_options(POLICIES[1], OPTIONS, pack_headers({"a": "1", "b": ""}), 9) + b"payload",
    with_options(POLICIES[1], REPEATS_TOPIC + OPTIONS, b"", 9) + b"payload",
    bytes([128 + 63, *range(32)]) + pack_policy(POLICIES[1]) + b"payload",
]
STATE = struct.pack(">BBQQIIIQQBB16s5xIQ", 2, 3, 1, 2, 3, 4, 5, 6, 7, 0, 16, b"t" * 16, 0, 1_506)


@pytest.mark.skipif(not TWINS, reason="ddq was installed without a C compiler")
def test_leases_with_options_headers_and_policies_stay_in_compiled_code() -> None:
    rows = [[b"a", record, STATE, 9] for record in RECORDS]
    leases = codec.leases_of_rows(rows, *SHARD, lambda _: None)
    assert leases == [any_lease(row) for row in rows]
    # The Python encoder writes a task whose due time has changed.
    leases = [each._replace(task=each.task._replace(first_due_ms=0)) for each in leases]
    with mock.patch.object(encode, "put_leased_tasks", side_effect=AssertionError):
        reply = pb.RetrieveResponse.FromString(encode.leased_tasks(leases))
    assert reply == pb.RetrieveResponse.FromString(TWINS["leased_tasks"][0](leases))


def test_records_that_are_cut_or_damaged_at_any_byte_are_handled_alike() -> None:
    def damaged(data: bytes) -> list[bytes]:
        ends = [(data[:at], data[at + 1 :]) for at in range(len(data))]
        changed = [a + bytes([byte]) + b for a, b in ends for byte in (0, 1, 2, 255)]
        return changed + [a for a, _ in ends]

    rows = [[b"a", each, STATE, 9] for record in RECORDS for each in damaged(record)]
    rows += [[b"a", RECORDS[0], each, 9] for each in damaged(STATE)]
    leases = [each for each in both("leases_of_rows", rows, *SHARD, any_lease) if each]
    python, native = (pb.RetrieveResponse.FromString(f(leases)) for f in TWINS["leased_tasks"])
    assert list(native.tasks) == list(python.tasks)


@given(draws)
def test_leases_of_a_script_are_read_alike(draw: Draw) -> None:
    packed = [pack_id(task_id) for task_id in draw.ids()]
    rows = [
        [
            raw_id if isinstance(raw_id, bytes) else raw_id.encode(),
            draw.payload_record(),
            draw.state_record(),
            draw.moment(),
        ]
        for raw_id in packed
    ]
    leases = both("leases_of_rows", rows, *SHARD, any_lease)
    assert len(leases) == len(rows)


@given(draws)
def test_acks_of_a_script_are_made_and_read_alike(draw: Draw) -> None:
    items = [Settlement(task_id, draw.token()) for task_id in draw.ids()]
    results = [[draw.choice([b"OK", b"OK", b"LEASE_LOST"]), draw.number()] for _ in items]

    def refuse(item: Settlement, result: Any) -> Any:
        return item, result

    both("settlement_arguments", items)
    some = results[: draw.randint(0, len(results))]
    both("settled_outcomes", items, some, TaskState.SUCCEEDED, GIVEN[0], refuse)


# In the server


@given(draws)
def test_items_of_an_ack_are_read_alike(draw: Draw) -> None:
    request = pb.BatchAckRequest(topic="mail")
    request.not_after.FromMilliseconds(1_700_000_000_000)
    for task_id in draw.ids():
        token = draw.choice([draw.token(), draw.token(), draw.token(), b"", b"short"])
        request.items.add(id=draw.choice([task_id, task_id, task_id, ""]), lease_token=token)
    both("plain_settlements", request)


def test_an_ack_with_a_result_is_left_to_the_full_decoder() -> None:
    for fields in ({"result": b""}, {"result": b"r"}, {"result_dropped": True}):
        request = pb.BatchAckRequest(topic="mail")
        request.items.add(id="a", lease_token=bytes(16))
        assert both("plain_settlements", request)
        request.items.add(id="b", lease_token=bytes(16), **fields)
        assert both("plain_settlements", request) is None


@given(draws)
def test_results_of_an_ack_are_written_alike(draw: Draw) -> None:
    outcomes: list[Outcome[Changed]] = []
    for _ in range(draw.randint(0, 5)):
        changed = Changed(TaskState.SUCCEEDED, draw.number())
        lost = LeaseLost("another worker has it")
        outcomes.append(
            draw.choice([Outcome(changed, None, draw.choice(RECEIPTS)), Outcome(None, lost, None)])
        )
    both("settled_results", outcomes)


@given(draws)
def test_leases_are_written_alike(draw: Draw) -> None:
    leases = draw.leases()
    both("reply_bytes", leases)
    assert len(pb.RetrieveResponse.FromString(both("leased_tasks", leases)).tasks) == len(leases)


# In the client


@given(draws)
def test_leases_of_a_reply_are_read_alike(draw: Draw) -> None:
    reply = pb.RetrieveResponse.FromString(encode.leased_tasks(draw.leases()))
    if draw.random() < 0.1:
        reply.tasks.add().task.state = task_pb2.TASK_STATE_LEASED
    found, _ = both("leases_of_reply", reply)
    python, _ = TWINS["leases_of_reply"][0](reply)
    for lease, same in zip(found, python, strict=True):
        for name in ("payload", "due_time", "early", "headers", "attempt", "receipt", "max_run"):
            assert getattr(lease, name) == getattr(same, name)
        assert lease.deadline == same.deadline
        assert lease.key_limit == same.key_limit == same.task.key_limit
        assert lease.has_delivery_limits == same.has_delivery_limits
        policy = same.task.retry_policy
        is_last = policy is not None and 0 < (policy.max_attempts or 0) <= same.attempt
        assert lease._read("is_last_attempt") == same._read("is_last_attempt") == is_last
