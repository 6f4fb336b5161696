"""Encodes errors as google.rpc.Status, and aborts calls with them.

A status of a whole call goes into the trailers, of which clients take up to 8 KiB: a larger one
reaches them as the transport's RESOURCE_EXHAUSTED, from which nothing can be learned. So every text
is bounded here, whatever it echoes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any, NoReturn

import grpc
import grpc.aio
from google.protobuf import any_pb2, duration_pb2
from google.rpc import code_pb2, error_details_pb2, status_pb2
from grpc_status import rpc_status

from ddq.errors import DOMAIN, DdqError

MESSAGE_MAX_BYTES = 512
METADATA_MAX_BYTES = 1_024
"""Most bytes of all names and values together."""
METADATA_VALUE_MAX_BYTES = 256
"""An id fits."""
VIOLATIONS_MAX_BYTES = 1_536
"""Most bytes of all fields and descriptions together."""
_FIELD_MAX_BYTES = 128
_DESCRIPTION_MAX_BYTES = 256
_CUT = "…"

OK = status_pb2.Status(code=code_pb2.OK)


class HandlerFailedError(Exception):
    """A handler raised an unexpected exception. Only the server's log has the details."""

    code = grpc.StatusCode.INTERNAL

    def __init__(self) -> None:
        super().__init__("internal error; see the server's log")


def to_status(error: DdqError | HandlerFailedError) -> status_pb2.Status:
    """Encode an error, with ErrorInfo, BadRequest and RetryInfo where they apply."""
    if isinstance(error, HandlerFailedError):
        return status_pb2.Status(code=error.code.value[0], message=str(error))
    metadata = dict(
        _bounded(
            error.metadata.items(), _FIELD_MAX_BYTES, METADATA_VALUE_MAX_BYTES, METADATA_MAX_BYTES
        )
    )
    violations = [
        error_details_pb2.BadRequest.FieldViolation(field=field, description=description)
        for field, description in _bounded(
            ((violation.field, violation.description) for violation in error.violations),
            _FIELD_MAX_BYTES,
            _DESCRIPTION_MAX_BYTES,
            VIOLATIONS_MAX_BYTES,
        )
    ]
    details = [error_details_pb2.ErrorInfo(reason=error.reason, domain=DOMAIN, metadata=metadata)]
    extras: list[error_details_pb2.BadRequest | error_details_pb2.RetryInfo] = []
    if violations:
        extras.append(error_details_pb2.BadRequest(field_violations=violations))
    if error.retry_delay_s is not None:
        delay = duration_pb2.Duration()
        delay.FromMilliseconds(round(error.retry_delay_s * 1_000))
        extras.append(error_details_pb2.RetryInfo(retry_delay=delay))
    status = status_pb2.Status(
        code=error.code.value[0], message=cut(error.message, MESSAGE_MAX_BYTES)
    )
    for detail in [*details, *extras]:
        packed = any_pb2.Any()
        packed.Pack(detail)
        status.details.append(packed)
    return status


def cut(text: str, max_bytes: int) -> str:
    """Return the text, or its beginning in at most so many bytes of UTF-8."""
    data = text.encode(errors="replace")
    if len(data) <= max_bytes:
        return data.decode()
    return data[: max_bytes - len(_CUT.encode())].decode(errors="ignore") + _CUT


def _bounded(
    pairs: Iterable[tuple[str, str]], first_max_bytes: int, second_max_bytes: int, max_bytes: int
) -> Iterator[tuple[str, str]]:
    """Return the first pairs, each text cut, that are together at most ``max_bytes``."""
    left_bytes = max_bytes
    for first, second in pairs:
        pair = cut(first, first_max_bytes), cut(second, second_max_bytes)
        left_bytes -= len(pair[0].encode()) + len(pair[1].encode())
        if left_bytes < 0:
            return
        yield pair


def is_late(context: Any) -> bool:
    """Return whether the deadline of a call has passed."""
    return bool(context.time_remaining() == 0)


def leave_if_late(context: Any) -> None:
    """End the handler of a call whose deadline has passed: its client takes no answer.

    grpc.aio frees nothing of an answer that it cannot send (grpc/grpc#43360), about 400 bytes for
    an error with its details. An overloaded server has many such calls.

    Raises:
        CancelledError: the deadline has passed.
    """
    if is_late(context):
        raise asyncio.CancelledError


async def abort(context: Any, error: DdqError | HandlerFailedError) -> NoReturn:
    """Answer a call with an error and its details.

    Raises:
        AbortError: gRPC knows by it that the call has ended.
        CancelledError: the client is gone.
    """
    leave_if_late(context)
    try:
        await context.abort_with_status(rpc_status.to_status(to_status(error)))
    except grpc.aio.InternalError:
        # gRPC would log that the status could not be sent, with a traceback for each such call.
        raise asyncio.CancelledError from None
    raise AssertionError("internal error: gRPC's abort_with_status() returned instead of raising")


async def abort_with(context: Any, code: grpc.StatusCode, message: str) -> NoReturn:
    """Answer a call with a code and a message; raise as ``abort``."""
    leave_if_late(context)
    try:
        await context.abort(code, message)
    except grpc.aio.InternalError:
        raise asyncio.CancelledError from None
    raise AssertionError("internal error: gRPC's abort() returned instead of raising")
