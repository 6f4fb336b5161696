"""Messages that are bytes already: to parse them, so that gRPC serializes them again, takes longer
than to write them, and most of what arrives is read from its bytes too."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from google.protobuf.message import Message

M = TypeVar("M", bound=Message)


class Serialized:
    """Stands for a message, which is parsed when one of its fields is asked for."""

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
    """The message of these bytes, for serializers that call ``SerializeToString``."""
    return cast("M", Serialized(kind, data))


def serialize(message: Message) -> bytes:
    """A serializer for gRPC that takes both kinds of messages."""
    return message.SerializeToString()
