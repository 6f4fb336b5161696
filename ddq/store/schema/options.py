"""Packs the options block of a payload record; lua/prelude/options.lua is the counterpart.

For each option that is set, ordered by tag: tag u8, length u16, value. A duration is ms as u64,
a count is u16, and a name is UTF-8.
"""

from __future__ import annotations

import functools
import struct
from collections.abc import Mapping

from ddq.base.task_options import OPTIONS, Kind, Option
from ddq.config import LIMITS

Values = Mapping[Option, int | str]

REPEATS_TOPIC = b"\0\0\0"
"""An internal option, with the tag 0 and no value, that begins the block of a task which stated the
same max_attempts as its topic had. The retry policy alone cannot tell that task from one that
stated none. The store adds this option after the digest is computed, and no reply shows it."""

_HEAD = struct.Struct(">BH")
_BY_TAG = {option.tag: option for option in OPTIONS}
_NUMBER_BYTES = {option: 8 if option.kind is Kind.DURATION else 2 for option in OPTIONS}


def pack_options(values: Values) -> bytes:
    """Pack valid values; equal mappings give equal bytes."""
    block = b""
    for option in OPTIONS:
        if (value := values.get(option)) is not None:
            packed = (
                value.encode() if isinstance(value, str) else value.to_bytes(_NUMBER_BYTES[option])
            )
            block += _HEAD.pack(option.tag, len(packed)) + packed
    return block


@functools.lru_cache(maxsize=LIMITS.retrieve_max_tasks)
def unpack_options(block: bytes) -> Values:
    """Unpack the options that this version knows.

    Cached, because a lease's block is read twice: to find damage, and to build the reply.

    Raises:
        ValueError, struct.error: the block is damaged.
    """
    values: dict[Option, int | str] = {}
    at = 0
    while at < len(block):
        tag, length = _HEAD.unpack_from(block, at)
        at += _HEAD.size + length
        if at > len(block):
            raise ValueError("the stored task options are truncated")
        if option := _BY_TAG.get(tag):
            values[option] = _unpack_value(option, block[at - length : at])
    return values


def _unpack_value(option: Option, packed: bytes) -> int | str:
    if option.kind is Kind.NAME:
        return packed.decode()
    value = int.from_bytes(packed)
    if len(packed) != _NUMBER_BYTES[option] or value > option.maximum:
        raise ValueError(f"the stored task option {option.name} is out of range")
    return value
