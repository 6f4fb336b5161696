"""The entries of a key as a backup holds them, in a form that is the same for every server.

A key is a series of pieces, and a piece is a list of byte strings:

    hash        field, value, field, value, ...
    sorted set  member, score, member, score, ...
    stream      ENTRY, id, field, value, ...           for each entry, oldest first
                LAST_ID, id                            the highest id that the stream has had
                GROUP, name, last delivered id         for each consumer group
                PENDING, group, id, consumer, count    for each unacknowledged delivery

ddq has no consumer groups, but an operator's program may follow the journal with one. No key of a
shard has a time to live: deadlines and retention times are scores.

An encoded piece is the number of its strings, the length of each, and then the strings. Numbers are
unsigned, 32 bits wide and little-endian.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from typing import IO

from ddq.config import MIB

ENTRY, LAST_ID, GROUP, PENDING = b"entry", b"last id", b"group", b"pending"
PIECE_BYTES = MIB
"""The size above which a piece is split. A single entry can be larger."""
PIECE_COUNT = 1_000
"""The most entries in a piece."""
_STRINGS_MAX_COUNT = 2**16
_NUMBER_BYTES = 4
_PAIR = 2
_STREAM_LENGTHS = {LAST_ID: 2, GROUP: 3, PENDING: 5}

type Piece = list[bytes]


def split(pairs: list[bytes]) -> Iterator[Piece]:
    """Split the entries of a hash or a sorted set into pieces."""
    for at in range(0, len(pairs), _PAIR * PIECE_COUNT):
        yield from _halved(pairs[at : at + _PAIR * PIECE_COUNT])


def _halved(piece: Piece) -> Iterator[Piece]:
    if len(piece) <= _PAIR or sum(map(len, piece)) <= PIECE_BYTES:
        yield piece
    else:
        middle = len(piece) // _PAIR // 2 * _PAIR
        yield from _halved(piece[:middle])
        yield from _halved(piece[middle:])


def encode(piece: Piece) -> bytes:
    """Return a piece as it is written to the file."""
    return struct.pack(f"<{len(piece) + 1}I", len(piece), *map(len, piece)) + b"".join(piece)


def decode(content: IO[bytes], size_bytes: int, key_type: str) -> Iterator[Piece]:
    """Yield the pieces of a key whose encoding has ``size_bytes``.

    Raises:
        ValueError: the content is not that of a key of this type.
    """
    while head := content.read(_NUMBER_BYTES):
        count = int.from_bytes(head, "little")
        if not 0 < count <= _STRINGS_MAX_COUNT:
            raise ValueError(f"it is not a {key_type}")
        lengths = struct.unpack(f"<{count}I", read_exactly(content, count * _NUMBER_BYTES))
        if (data_bytes := sum(lengths)) > size_bytes:
            raise ValueError("it ends too early")
        piece = list(map(io.BytesIO(read_exactly(content, data_bytes)).read, lengths))
        if key_type == "stream" and piece[0] != ENTRY:
            is_whole = count == _STREAM_LENGTHS.get(piece[0])
        else:
            is_whole = count % _PAIR == 0 and (key_type != "stream" or count > _PAIR)
        if not is_whole:
            raise ValueError(f"it is not a {key_type}")
        yield piece


def read_exactly(content: IO[bytes], size_bytes: int) -> bytes:
    """Read a number of bytes; raise ValueError if there are fewer."""
    data = content.read(size_bytes)
    if len(data) != size_bytes:
        raise ValueError("it ends too early")
    return data
