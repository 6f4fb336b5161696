"""Reads the entries of a DUMP, which is how ddq 0.10.0 and earlier saved a key.

A server rejects the DUMP of a newer server, and Redis and Valkey reject each other's. This module
knows the encodings that Redis 7.0 to 8.8 and Valkey 7.2 to 9.1 use for ddq's keys.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Callable, Iterator
from itertools import chain, islice

from ddq.ops.backup.entries import (
    ENTRY,
    GROUP,
    LAST_ID,
    PENDING,
    Piece,
    read_exactly,
    split,
)

_HASH, _ZSET, _PACKED_HASH, _PACKED_ZSET = 4, 5, 16, 17
_STREAM, _STREAM_WITH_ACTIVE_TIMES, _STREAM_WITH_PRODUCERS, _STREAM_WITH_NACKS = 19, 21, 26, 27
_KEY_TYPES = {
    _HASH: "hash",
    _PACKED_HASH: "hash",
    _ZSET: "zset",
    _PACKED_ZSET: "zset",
    _STREAM: "stream",
    _STREAM_WITH_ACTIVE_TIMES: "stream",
    _STREAM_WITH_PRODUCERS: "stream",
    _STREAM_WITH_NACKS: "stream",
}
_DELETED, _SAME_FIELDS = 1, 2
"""The flags of a stream's entry."""
_BATCH_COUNT = 200
_ID = struct.Struct(">QQ")
_SCORE = struct.Struct("<d")
_TIME_BYTES = 8
_CRC_TAPS = [bit + 1 for bit in range(64) if 0x95AC9329AC4BC9B5 >> bit & 1]
"""The terms of the CRC-64's polynomial, as distances from its highest term."""


class UnknownEncodingError(Exception):
    """A DUMP is intact, but has an encoding that this module does not know."""


def pieces_of(dump: bytes, key_type: str, expand: Callable[[int], None]) -> Iterator[Piece]:
    """Yield the pieces of a key.

    Args:
        expand: is called with a number of bytes before they are unpacked, and may raise.

    Raises:
        ValueError: the DUMP is damaged, or not that of a key of this type.
        UnknownEncodingError: the DUMP comes from a later server.
    """
    if not dump or not _has_right_checksum(dump):
        raise ValueError("its checksum is wrong")
    reader = _Reader(dump, expand)
    encoding = reader.take(1)[0]
    if encoding not in _KEY_TYPES:
        raise UnknownEncodingError(encoding)
    if _KEY_TYPES[encoding] != key_type:
        raise ValueError(f"it is not a {key_type}")
    try:
        if key_type == "stream":
            yield from _stream(reader, encoding)
        else:
            pairs = _pairs(reader, encoding)
            while batch := [*chain.from_iterable(islice(pairs, _BATCH_COUNT))]:
                yield from split(batch)
    except IndexError:
        raise ValueError("it ends too early") from None


def _has_right_checksum(dump: bytes) -> bool:
    """Return whether the CRC's polynomial P divides the DUMP, which ends with its CRC.

    For a power of two n, P(x^n) is a multiple of P(x). So the long division can work on blocks of n
    bits first, which is ten times as fast in Python as a table.
    """
    for block_bytes in (2048, 32):
        if len(dump) > 64 * block_bytes:
            dump = _remainder(dump, block_bytes)
    rest, divisor = int.from_bytes(dump, "little"), sum(1 << tap for tap in (0, *_CRC_TAPS))
    for _ in range(8 * len(dump) - 64):
        rest = (rest ^ divisor if rest & 1 else rest) >> 1
    return rest == 0


def _remainder(data: bytes, block_bytes: int) -> bytes:
    # The first block is the short one: leading zeros do not change this CRC.
    ends = range(len(data) % block_bytes, len(data) + 1, block_bytes)
    blocks = (int.from_bytes(data[max(0, end - block_bytes) : end]) for end in ends)
    window = [*islice(blocks, 64)]
    for block in blocks:
        window.append(block)
        for tap in _CRC_TAPS:
            window[tap] ^= window[0]
        del window[0]
    return b"".join(block.to_bytes(block_bytes) for block in window)


class _Reader:
    """Reads the numbers and strings of which a DUMP consists."""

    def __init__(self, dump: bytes, expand: Callable[[int], None]) -> None:
        self.expand = expand
        self._content = io.BytesIO(dump)

    def take(self, size_bytes: int) -> bytes:
        return read_exactly(self._content, size_bytes)

    def number(self) -> int:
        return self._number(self._content.read(1)[0])

    def _number(self, first: int) -> int:
        match first >> 6:
            case 0:
                return first
            case 1:
                return (first & 0x3F) << 8 | self._content.read(1)[0]
            case _:
                return int.from_bytes(self.take(8 if first & 1 else 4))

    def string(self) -> bytes:
        match first := self._content.read(1)[0]:
            case 0xC0 | 0xC1 | 0xC2:
                return b"%d" % int.from_bytes(self.take(1 << (first & 3)), "little", signed=True)
            case 0xC3:
                packed_bytes, size_bytes = self.number(), self.number()
                self.expand(size_bytes)
                return _decompress(self.take(packed_bytes), size_bytes)
            case _:
                return self.take(self._number(first))

    def stream_id(self) -> bytes:
        return b"%d-%d" % (self.number(), self.number())

    def raw_stream_id(self) -> bytes:
        return b"%d-%d" % _ID.unpack(self.take(_ID.size))


def _decompress(packed: bytes, size_bytes: int) -> bytes:
    """Decompress LZF, which consists of literal runs and of references to earlier output."""
    output, at, end = bytearray(), 0, len(packed)
    while at < end and len(output) < size_bytes:
        code = packed[at]
        length = code >> 5
        if not length:
            output += packed[at + 1 : at + code + 2]
            at += code + 2
            continue
        if length == 0b111:  # the next byte has the rest
            at += 1
            length += packed[at]
        distance, length = ((code & 0x1F) << 8 | packed[at + 1]) + 1, length + 2
        at += 2
        if length < distance:
            output += output[-distance : length - distance]
        else:
            output += (output[-distance:] * (length // distance + 1))[:length]
    if (at, len(output)) != (end, size_bytes):
        raise ValueError("a compressed string has the wrong length")
    return bytes(output)


def _listpack(data: bytes) -> Iterator[bytes]:
    """Yield the elements of a listpack, and numbers among them as text."""
    at = 6
    while (first := data[at]) != 0xFF:  # the end mark
        match first >> 4:
            case 0x8 | 0x9 | 0xA | 0xB:
                value = data[at + 1 : (end := at + 1 + (first & 0x3F))]
            case 0xC | 0xD:
                unsigned, end = (first & 0x1F) << 8 | data[at + 1], at + 2
                value = b"%d" % (unsigned - (unsigned >> 12 << 13))
            case 0xE:
                value = data[at + 2 : (end := at + 2 + ((first & 0xF) << 8 | data[at + 1]))]
            case 0xF if first & 0xF:
                end = at + 1 + (2, 3, 4, 8)[(first & 0xF) - 1]
                value = b"%d" % int.from_bytes(data[at + 1 : end], "little", signed=True)
            case 0xF:
                end = at + 5 + int.from_bytes(data[at + 1 : at + 5], "little")
                value = data[at + 5 : end]
            case _:
                value, end = b"%d" % first, at + 1
        yield value
        # The element's length follows, in groups of 7 bits. Some servers put a zero group first.
        at = end + ((end - at).bit_length() + 6) // 7 + (data[end] == 0)


def _pairs(reader: _Reader, encoding: int) -> Iterator[tuple[bytes, bytes]]:
    if encoding == _HASH:
        return ((reader.string(), reader.string()) for _ in range(reader.number()))
    if encoding == _ZSET:
        return (
            (reader.string(), b"%r" % _SCORE.unpack(reader.take(_SCORE.size)))
            for _ in range(reader.number())
        )
    elements = _listpack(reader.string())
    return zip(elements, elements, strict=True)


def _stream(reader: _Reader, encoding: int) -> Iterator[Piece]:
    for _ in range(reader.number()):
        yield from _stream_entries(reader)
    reader.number()  # the length
    yield [LAST_ID, reader.stream_id()]
    for _ in range(5):  # the first id, the highest deleted id, and the number of entries ever added
        reader.number()
    for _ in range(reader.number()):
        yield from _group(reader, encoding)


def _stream_entries(reader: _Reader) -> Iterator[Piece]:
    """Yield the entries of one node. Their ids, and often their fields, refer to its head."""
    base_ms, base_sequence = _ID.unpack(reader.string())
    elements = _listpack(reader.string())

    def take(count: int) -> list[bytes]:
        if len(taken := [*islice(elements, count)]) < count:
            raise ValueError("it ends too early")
        return taken

    live_count, deleted_count, fields_count = map(int, take(3))
    *fields, _ = take(fields_count + 1)
    reader.expand((live_count + deleted_count) * sum(map(len, fields)))
    for _ in range(live_count + deleted_count):
        flags, ms, sequence = map(int, take(3))
        if flags & _SAME_FIELDS:
            pairs = [*chain.from_iterable(zip(fields, take(fields_count), strict=True))]
        else:
            pairs = take(2 * int(take(1)[0]))
        take(1)  # the number of the entry's elements
        if not flags & _DELETED:
            yield [ENTRY, b"%d-%d" % (base_ms + ms, (base_sequence + sequence) % 2**64), *pairs]


def _group(reader: _Reader, encoding: int) -> Iterator[Piece]:
    name = reader.string()
    yield [GROUP, name, reader.stream_id()]
    reader.number()  # the number of entries read
    counts: dict[bytes, int] = {}
    consumers: dict[bytes, bytes] = {}
    for _ in range(reader.number()):
        entry_id, _delivered_at = reader.raw_stream_id(), reader.take(_TIME_BYTES)
        counts[entry_id] = reader.number()
    for _ in range(reader.number()):
        consumer = reader.string()
        reader.take(_TIME_BYTES * (2 if encoding >= _STREAM_WITH_ACTIVE_TIMES else 1))
        consumers |= {reader.raw_stream_id(): consumer for _ in range(reader.number())}
    if encoding >= _STREAM_WITH_NACKS:
        reader.take(_ID.size * reader.number())  # the deliveries that have no consumer
    for entry_id, count in counts.items():
        consumer = consumers.get(entry_id, b"")
        reader.expand(len(name) + len(consumer))
        yield [PENDING, name, entry_id, consumer, b"%d" % count]
