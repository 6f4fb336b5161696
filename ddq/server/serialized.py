"""Messages that are already serialized. gRPC sends their bytes without parsing them first."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from google.protobuf.message import Message

M = TypeVar("M", bound=Message)


class Serialized:
    """Stands in for a message, and parses it when a field is first read."""

    __slots__ = ("_data", "_kind", "_parsed")

    def __init__(self, kind: type[Message], data: bytes) -> None:
        self._kind = kind
        self._data = data
        self._parsed: Message | None = None

    def SerializeToString(self) -> bytes:  # noqa: N802 - the names of protobuf
        return self._data

    def ByteSize(self) -> int:  # noqa: N802
        return len(self._data)

    def __getattr__(self, name: str) -> Any:
        if self._parsed is None:
            self._parsed = self._kind.FromString(self._data)
        return getattr(self._parsed, name)


def serialized(kind: type[M], data: bytes) -> M:
    """Wrap the bytes of a message, for serializers that call ``SerializeToString``."""
    return cast("M", Serialized(kind, data))


def serialize(message: Message) -> bytes:
    """Serialize a real message or a Serialized."""
    return message.SerializeToString()
