"""Converts gRPC statuses to the errors of ddq.errors, and explains failed connections."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, cast

import grpc
import grpc.aio
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2

from ddq import errors
from ddq.client.proxy import proxy_of
from ddq.errors import (
    BY_REASON,
    COVERS_MS,
    DOMAIN,
    OVERSIZED,
    DdqError,
    FieldViolation,
    NotConnected,
    TransportError,
)

# The published types do not say that metadata can be iterated.
_Pairs = Iterable[tuple[str, str | bytes]]

NO_DETAILS = "no details"
"""Replaces an empty error message."""
_DETAILS_KEY = "grpc-status-details-bin"

_FAMILY: dict[grpc.StatusCode, type[DdqError]] = {
    grpc.StatusCode.INVALID_ARGUMENT: errors.InvalidArgument,
    grpc.StatusCode.NOT_FOUND: errors.NotFound,
    grpc.StatusCode.ALREADY_EXISTS: errors.AlreadyExists,
    grpc.StatusCode.FAILED_PRECONDITION: errors.FailedPrecondition,
    grpc.StatusCode.RESOURCE_EXHAUSTED: errors.ResourceExhausted,
    grpc.StatusCode.ABORTED: errors.Aborted,
    grpc.StatusCode.UNAVAILABLE: errors.Unavailable,
    grpc.StatusCode.DATA_LOSS: errors.StoreMalformed,
    grpc.StatusCode.UNAUTHENTICATED: errors.Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: errors.PermissionDenied,
    grpc.StatusCode.UNIMPLEMENTED: errors.Unimplemented,
}
"""The error for a reason that only a newer server knows."""

_REFUSED_BY_TRANSPORT: dict[grpc.StatusCode, type[DdqError]] = {
    grpc.StatusCode.UNAUTHENTICATED: errors.Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: errors.PermissionDenied,
    grpc.StatusCode.UNIMPLEMENTED: errors.Unimplemented,
}
"""Codes that are definite even from a proxy or from gRPC: the call never reached a handler."""

_REPEATABLE_BY_TRANSPORT = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.UNKNOWN,
    }
)
"""Not RESOURCE_EXHAUSTED: a message that is too large stays too large."""

_ROUTE_LOST = "route_lost"
_CODES = {code.value[0]: code for code in grpc.StatusCode}


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt.

    Attributes:
        definite: this attempt certainly had no effect.
        repeatable: the same request may succeed if it is retried.
        retry_delay_s: the backoff that the server asks for.
        from_proxy: a proxy rejected it, so another attempt may have reached a server.
        covers_s: see errors.COVERS_MS.
        shared_not_after_ms: the attempt's ``not_after`` if it was coalesced, and so may differ from
            that of the other attempts.
        beside: the failures of concurrent copies of the request that may have had an effect.
    """

    error: DdqError
    definite: bool
    repeatable: bool
    retry_delay_s: float | None = None
    from_proxy: bool = False
    covers_s: float = 0.0
    shared_not_after_ms: int = 0
    beside: tuple[Failure, ...] = ()


class AttemptFailedError(Exception):
    """Carries a Failure up to the code that decides about a retry; never leaves the client."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(str(failure.error))
        self.failure = failure


_REMEDIES = (
    (
        "CERTIFICATE_VERIFY_FAILED",
        "the server's certificate is not trusted; check its issuer (tls_ca) and its dates",
    ),
    (
        "Hostname Verification",
        "the server's certificate is for another name; connect to a host name that it lists",
    ),
    (
        "Failed to create secur",
        "the TLS files cannot be used; check that tls_key belongs to tls_cert",
    ),
    ("WRONG_VERSION_NUMBER", "the server does not use TLS; remove the client's TLS settings"),
)
"""Parts of gRPC's messages, each with an explanation for the user."""
_CLOSED_AT_ONCE = ("Socket closed", "onnection reset", "Broken pipe")
_AT_LIMIT = "at its connection limit (--connections-max-count); see the server's log"


def _remedy(said: str, *, encrypted: bool) -> str | None:
    for words, remedy in _REMEDIES:
        if words in said:
            detail = said.partition(f"{words}: ")[2].removesuffix(": OK")
            return f"{remedy} ({detail})" if detail else remedy
    if any(words in said for words in _CLOSED_AT_ONCE):
        missing = "a client certificate (tls_cert, tls_key)" if encrypted else "TLS (tls, tls_ca)"
        return (
            "the server closed the connection at once; is it starting, or does it require "
            f"{missing}? It may also be {_AT_LIMIT}"
        )
    return None


_PORT_MAX = 65_535
_LISTS = {"ipv4": "ipv4:IP:PORT,IP:PORT", "ipv6": "ipv6:[IP]:PORT,[IP]:PORT"}
_WITHOUT_HOST = frozenset({"unix", "unix-abstract", "vsock", "xds", "google-c2p"})


def address_mistake(address: str) -> str | None:
    """Return what is wrong with the form of an address and what to write, or None.

    This only explains a failed connection: gRPC decides which addresses work.
    """
    scheme, _, rest = address.partition(":")
    if scheme in _WITHOUT_HOST:
        return None
    if not re.fullmatch(r"\S+", address):
        return f"the address {address!r} is empty or has white space; write HOST:PORT"
    if scheme in _LISTS:
        wrong = [each for each in rest.lstrip("/").split(",") if each and not _is_ip(each, scheme)]
        forms = f"{_LISTS[scheme]}, or a single HOST:PORT"
        return f"{wrong[0]} is not an {scheme} address and port; write {forms}" if wrong else None
    return _host_mistake(re.sub(r"^dns:(//[^/]*/|/(?!/))?", "", address))


def _host_mistake(target: str) -> str | None:
    if "/" in target:
        return (
            "the address cannot be a URL or a bare path; write HOST:PORT, or unix:PATH for a socket"
        )
    if "," in target:
        return f"write several servers as {_LISTS['ipv4']}, or give them one DNS name"
    _, colon, port = target.rpartition(":")
    if colon and port.isdecimal() and not _is_port(port):
        return f"the port must be 1 to {_PORT_MAX}"
    return None


def _is_ip(entry: str, scheme: str) -> bool:
    host, _, port = entry.rpartition(":")
    try:
        return scheme == f"ipv{ipaddress.ip_address(host.strip('[]')).version}" and _is_port(port)
    except ValueError:
        return False


def _is_port(text: str) -> bool:
    return 0 < int(text) <= _PORT_MAX


def not_connected(address: str, said: str = "", *, encrypted: bool = False) -> Failure:
    """Build the failure for an unsent request: definite, unlike gRPC's UNAVAILABLE.

    Args:
        said: gRPC's message.
        encrypted: whether the client uses TLS.
    """
    proxy = proxy_of(address)
    through = "; is a ddq server listening there?"
    if mistake := address_mistake(address):
        through = f": {mistake}"
    elif proxy is not None:
        through = (
            f" through the proxy {proxy.url}, which is set by the environment variable "
            f"{proxy.variable}; to bypass the proxy, add the host to {proxy.exception}"
        )
    elif remedy := _remedy(said, encrypted=encrypted):
        through = f": {remedy}"
    error = NotConnected(
        f"cannot connect to {address}{through}",
        metadata={"code": grpc.StatusCode.UNAVAILABLE.name},
    )
    return Failure(error, definite=True, repeatable=True)


def transport_failure(code: grpc.StatusCode, message: str) -> Failure:
    """Build a failure that did not come from a ddq server."""
    if "http2 header with status: 413" in message:
        error = errors.PayloadTooLarge(
            "a proxy rejected the request as too large (HTTP 413); raise its limit, in nginx with "
            "client_max_body_size 0"
        )
        return Failure(error, definite=True, repeatable=False, from_proxy=True)
    if "http2 header with status: 502" in message:
        message += f"; the server behind the proxy may be down, or {_AT_LIMIT}"
    kind = _REFUSED_BY_TRANSPORT.get(code)
    if kind is not None:
        return Failure(kind(message), definite=kind.definite, repeatable=kind.repeatable)
    return Failure(
        TransportError(f"{code.name}: {message}", metadata={"code": code.name}),
        definite=False,
        repeatable=code in _REPEATABLE_BY_TRANSPORT,
    )


def unanswered() -> Failure:
    """Build the failure for an attempt that the client no longer waits for."""
    return transport_failure(
        grpc.StatusCode.DEADLINE_EXCEEDED, "the server did not respond to an attempt in time"
    )


def replaced() -> Failure:
    """Build the failure for an attempt on a connection that the client has left."""
    return transport_failure(
        grpc.StatusCode.UNAVAILABLE, "the connection was replaced before the server responded"
    )


def unreadable_reply(problem: str = "is not a valid message") -> Failure:
    """Build the failure for a reply that does not show the outcome."""
    return transport_failure(
        grpc.StatusCode.INTERNAL,
        f"the server's reply {problem}; check the address, and any proxy in between",
    )


def failure_of_rpc_error(error: grpc.aio.AioRpcError) -> Failure:
    """Convert the error of a gRPC call."""
    for key, value in cast("_Pairs", error.trailing_metadata() or ()):
        if key == _DETAILS_KEY and isinstance(value, bytes):
            try:
                status = status_pb2.Status.FromString(value)
            except DecodeError:
                continue
            if status.code == error.code().value[0]:
                return failure_of_status(status)
    return transport_failure(error.code(), error.details() or NO_DETAILS)


def unavailable_items(reply: Any) -> list[DdqError]:
    """Return the UNAVAILABLE errors of a batch's items; none for another reply."""
    code, results = grpc.StatusCode.UNAVAILABLE.value[0], getattr(reply, "results", ())
    return [failure_of_status(each.status).error for each in results if each.status.code == code]


def failure_of_status(status: status_pb2.Status) -> Failure:
    """Convert the detailed status of a call or a batch item."""
    code = _CODES.get(status.code, grpc.StatusCode.UNKNOWN)
    info = error_details_pb2.ErrorInfo()
    retry = error_details_pb2.RetryInfo()
    bad = error_details_pb2.BadRequest()
    retry_delay_s = None
    for detail in status.details:
        # Unpack leaves its target alone and returns False for another type.
        detail.Unpack(info)
        detail.Unpack(bad)
        if detail.Unpack(retry):
            retry_delay_s = retry.retry_delay.ToTimedelta().total_seconds()
    if info.domain != DOMAIN:
        return transport_failure(code, status.message or NO_DETAILS)
    kind = BY_REASON.get(info.reason)
    if kind is None or kind.code is not code:
        kind = _FAMILY.get(code)
    if kind is None:
        return transport_failure(code, f"{info.reason}: {status.message}")
    error = kind(
        status.message,
        metadata=dict(info.metadata),
        violations=tuple(
            FieldViolation(violation.field, violation.description)
            for violation in bad.field_violations
        ),
    )
    covers_ms = error.metadata.get(COVERS_MS, "")
    return Failure(
        error,
        definite=kind.definite,
        repeatable=kind.repeatable and OVERSIZED not in error.metadata,
        retry_delay_s=retry_delay_s,
        covers_s=float(covers_ms) / 1_000 if covers_ms.isdecimal() else 0.0,
    )


class Route:
    """Tells a proxy that has lost its route to ddq from a wrong address and from an unknown method.

    gRPC reports all three as UNIMPLEMENTED. A server that lacks the method says so in its message,
    and a wrong address has never worked. A client shares its Route with its duplicates.

    Attributes:
        has_worked: a call has succeeded.
    """

    def __init__(self) -> None:
        self.has_worked = False

    def classify(self, failure: Failure) -> Failure:
        """Return the failure, made retryable if it shows that the route is lost."""
        said = failure.error.message
        # Envoy turns its own 404 into a gRPC status without a message.
        is_from_proxy = "http2 header with status: 404" in said or said == NO_DETAILS
        is_unimplemented = isinstance(failure.error, errors.Unimplemented)
        if not (self.has_worked and is_from_proxy and is_unimplemented):
            return failure
        error = errors.Unimplemented(
            "a proxy has no route to ddq (HTTP 404); if this lasts, check the proxy's routes",
            metadata={_ROUTE_LOST: "true"},
        )
        return Failure(error, definite=True, repeatable=True, from_proxy=True)


def is_route_lost(error: BaseException) -> bool:
    """Return whether the error is an outage, although its type is Unimplemented."""
    return isinstance(error, errors.Unimplemented) and _ROUTE_LOST in error.metadata
