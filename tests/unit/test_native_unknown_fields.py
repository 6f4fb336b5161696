"""Compiled readers agree with protobuf on messages that have unknown fields at any depth.

The compiled writers read no messages; test_native.py and test_native_leases.py compare their output
with protobuf's byte for byte.
"""

import pytest

from ddq.native import TWINS
from ddq.server.services import decode, encode
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.service.test_new_tasks import VALID
from tests.unit.test_native import NOW_MS, RECEIPTS
from tests.unit.test_native_leases import Draw

pytestmark = pytest.mark.skipif(not TWINS, reason="ddq was installed without a C compiler")

VARINT, FIXED64, LENGTH, GROUP, END_GROUP, FIXED32 = range(6)
WIRE_TYPES = [VARINT, FIXED64, LENGTH, GROUP, FIXED32]
# A reader that loses its position takes these for an item, a result or an error.
DECOYS = [
    b"\x00\x12\x05\x0a\x03\x0a\x01Z",
    b"\x00\x12\x00\x00" * 2,
    b"\x0a\x04\x0a\x02\x08\x05\0\0",
]


def varint(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def delimited(number, data):
    return varint(number << 3 | LENGTH) + varint(len(data)) + data


def random_field(draw, number, kind):
    data = draw.choice([*DECOYS, draw.randbytes(8)])
    if kind == LENGTH:
        return delimited(number, data * draw.choice([0, 1, 20]))
    if kind == GROUP:
        kinds = draw.choices(WIRE_TYPES, k=draw.randint(0, 3))
        data = b"".join(random_field(draw, draw.randint(1, 3), each) for each in kinds)
        data += varint(number << 3 | END_GROUP)
    elif kind == VARINT:
        data = varint(draw.number(2**64 - 1))
    return varint(number << 3 | kind) + (data[:4] if kind == FIXED32 else data)


def with_unknown_fields(draw, message, kind):
    """Serialize a message with its fields in random order and unknown ones between them."""
    parts = []
    for field, value in message.ListFields():
        if field.message_type is None or field.message_type.GetOptions().map_entry:
            parts.append(type(message)(**{field.name: value}).SerializeToString())
        else:
            children = [value] if hasattr(value, "ListFields") else value
            encoded = (with_unknown_fields(draw, child, kind) for child in children)
            parts.append(b"".join(delimited(field.number, each) for each in encoded))
    while draw.random() < 0.3:
        added = random_field(draw, draw.choice([1, 2, 3, 15, 99, 2**29 - 1]), kind)
        # A known number with another wire type is an unknown field too.
        known = message.DESCRIPTOR.fields_by_number.get(added[0] >> 3) if added[0] < 128 else None
        if known is None or kind not in wire_types_of(known):
            parts.append(added)
    draw.shuffle(parts)
    return b"".join(parts)


def wire_types_of(field):
    if field.type in {field.TYPE_MESSAGE, field.TYPE_STRING, field.TYPE_BYTES}:
        return {LENGTH}
    return {FIXED64} if field.type == field.TYPE_DOUBLE else {VARINT}


def enqueue_request(draw):
    request = pb.BatchEnqueueRequest(topic="mail", request_id="r")
    for task_id in draw.ids():
        more = {name: draw.choice(values) for name, values in VALID.items() if draw.random() < 0.4}
        task = request.items.add(task={"id": task_id, "payload": draw.token(), **more}).task
        if draw.random() < 0.7:
            draw.choice([task.delay, task.due_time]).FromMilliseconds(draw.moment())
    return request


def ack_request(draw):
    items = [{"id": task_id, "lease_token": draw.token()} for task_id in draw.ids()]
    return draw.choice([pb.BatchAckRequest, pb.BatchReleaseRequest])(topic="mail", items=items)


def enqueue_response(draw, codes=(0, 0, 5)):
    response = pb.BatchEnqueueResponse()
    for task_id in draw.ids():
        response.results.add(
            status={"code": draw.choice(codes)},
            result={"id": task_id, "created": True, "state": 1, "revision": draw.number()},
            receipt=encode.receipt(draw.choice(RECEIPTS)),
        ).result.due_time.FromMilliseconds(draw.moment())
    return response


def retrieve_response(draw):
    kind = draw.choice([pb.RetrieveResponse, pb.StreamRetrieveResponse])
    return kind.FromString(encode.leased_tasks(draw.leases()))


MESSAGES = {
    "plain_tasks": enqueue_request,
    "plain_settlements": ack_request,
    "enqueued_values": enqueue_response,
    "leases_of_reply": retrieve_response,
}


def test_every_compiled_reader_of_messages_is_covered():
    assert set(MESSAGES) == {
        name
        for name, (python, _) in TWINS.items()
        if {"request", "reply"} & set(python.__annotations__)
    }


@pytest.mark.parametrize("kind", WIRE_TYPES, ids=["varint", "i64", "length", "group", "i32"])
@pytest.mark.parametrize("name", MESSAGES)
def test_unknown_fields_are_skipped(name, kind, monkeypatch):
    monkeypatch.setattr(decode, "plain_spec", TWINS["plain_spec"][0])
    more = (decode._topic_part("mail"), NOW_MS) if name == "plain_tasks" else ()
    for seed in range(100):
        draw = Draw(seed)
        plain = MESSAGES[name](draw)
        message = plain.FromString(with_unknown_fields(draw, plain, kind))
        expected, found = (read(message, *more) for read in TWINS[name])
        # The server may leave an item with unknown fields to the full path, by returning None.
        if name == "plain_tasks":
            assert len(found) == len(plain.items), f"seed {seed}"
            for at, item in enumerate(message.items):
                if found[at] is None and item.ByteSize() > plain.items[at].ByteSize():
                    expected[at] = None
        if name == "plain_settlements" and found is None and message.items != plain.items:
            expected = None
        assert found == expected, f"seed {seed}"
        if name == "leases_of_reply":
            for lease, same in zip(found[0], expected[0], strict=True):
                for lazy in ("payload", "due_time", "deadline", "early", "headers"):
                    assert getattr(lease, lazy) == getattr(same, lazy), f"seed {seed}"
