"""The messages between Celery's processes and the helper: a JSON list, and a body of bytes."""

import json
import struct
from typing import Any

HEAD = struct.Struct(">II")
Frame = tuple[list[Any], bytes]


def pack(*fields: object, body: bytes = b"") -> bytes:
    """Return a frame."""
    text = json.dumps(fields).encode()
    return HEAD.pack(len(text), len(body)) + text + body


def missing_bytes(buffer: bytearray) -> int:
    """Return how much completes the first frame in a buffer and the head of the next."""
    if len(buffer) < HEAD.size:
        return HEAD.size - len(buffer)
    return HEAD.size + max(0, HEAD.size + int(sum(HEAD.unpack_from(buffer))) - len(buffer))


def unpack(buffer: bytearray) -> Frame | None:
    """Remove the first frame from a buffer and return it, or return None if it is incomplete."""
    if len(buffer) < HEAD.size:
        return None
    text_bytes, body_bytes = HEAD.unpack_from(buffer)
    middle = HEAD.size + text_bytes
    if len(buffer) < middle + body_bytes:
        return None
    frame = json.loads(buffer[HEAD.size : middle]), bytes(buffer[middle : middle + body_bytes])
    del buffer[: middle + body_bytes]
    return frame
