"""The HTTP port of a process: /metrics for Prometheus, /livez and /readyz for its supervisor."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import json
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from socketserver import ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, make_wsgi_app

from ddq.config import StartupError, split_address
from ddq.telemetry.health import Health, Readiness, Reporting
from ddq.telemetry.metrics import Metrics

LIVE_TIMEOUT_S = 5.0
"""For how long the event loop may be busy with one thing until the process counts as hung."""
CONNECTIONS_MAX_COUNT = 64
"""Connections at a time, each with a thread. One more ends the one that began first: clients that
ask for nothing would otherwise keep them, and in the end every file that the process may open."""
Application = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]


@dataclass(frozen=True, slots=True)
class Refusal:
    """The HTTP status, such as ``401 Unauthorized``, and the text of a rejection."""

    status: str
    message: str


@dataclass(frozen=True, slots=True)
class Protection:
    """TLS and access control for the metrics port.

    Attributes:
        context: makes the context for each TLS connection, and raises OSError where that is not
            possible; None: plain HTTP.
        refusal: decides about the header ``Authorization`` of a request for metrics; None: all
            are answered. The health needs no token.
    """

    context: Callable[[], ssl.SSLContext] | None = None
    refusal: Callable[[str | None], Refusal | None] | None = None


PLAIN = Protection()


@asynccontextmanager
async def served_metrics(
    listen: str | None,
    health: Health,
    metrics: Metrics | None = None,
    protection: Protection | None = None,
) -> AsyncIterator[tuple[Metrics, str | None]]:
    """Serve metrics and health over HTTP; yield the metrics and the address.

    Args:
        listen: HOST:PORT; None: nowhere.
        metrics: those of a process whose parent shows them; they are not served here.
        protection: None: plain HTTP for everyone.

    Raises:
        StartupError: one cannot listen there.
    """
    if metrics is not None or listen is None:
        yield metrics or Metrics(), None
        return
    made = Metrics().with_process()
    async with served_registry(listen, made.registry, health, protection) as address:
        yield made, address


@asynccontextmanager
async def served_registry(
    listen: str,
    registry: CollectorRegistry | None,
    health: Reporting,
    protection: Protection | None = None,
) -> AsyncIterator[str]:
    """Serve a registry and the health over HTTP until the block ends; give the address.

    Args:
        registry: None serves only the health.

    Raises:
        StartupError: one cannot listen there.
    """
    host, port = split_address(listen)
    protection = protection or PLAIN
    metrics = _guarded(make_wsgi_app(registry) if registry else _not_found, protection.refusal)
    application = _application(metrics, health, asyncio.get_running_loop())
    try:
        server = _Server(host.strip("[]"), port, application, protection.context)
    except OSError as error:
        purpose = "metrics" if registry else "health probes"
        raise StartupError(
            f"cannot listen on {listen} for {purpose}: {error.strerror or error}; choose another "
            "address"
        ) from None
    thread = threading.Thread(target=server.serve_forever, name="ddq metrics", daemon=True)
    thread.start()
    try:
        yield f"{host}:{server.server_port}"
    finally:
        await asyncio.to_thread(server.shutdown)
        server.server_close()
        thread.join()


class _Handler(WSGIRequestHandler):
    """One request, without a line in the log."""

    def log_message(self, *_: object) -> None:
        """Log nothing."""


class _Server(ThreadingMixIn, WSGIServer):
    """Answers each connection in a thread of its own, and a bounded number at a time.

    Args:
        context: see Protection.

    Raises:
        OSError: one cannot listen there.
    """

    daemon_threads = True

    def __init__(
        self,
        host: str,
        port: int,
        application: Application,
        context: Callable[[], ssl.SSLContext] | None,
    ) -> None:
        self.address_family = socket.getaddrinfo(host, port)[0][0]
        super().__init__((host, port), _Handler)
        self.set_app(application)
        self._make_context = context
        self._context = None if context is None else context()
        self._connections: dict[socket.socket, socket.socket] = {}
        self._lock = threading.Lock()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """See BaseServer. A client that goes away meanwhile is not an error."""
        with contextlib.suppress(OSError):
            if self._context is None:
                super().finish_request(request, client_address)
                return
            # Not in the thread that accepts: there a client that sends nothing would keep all
            # others waiting.
            with self._renewed(self._context).wrap_socket(request, server_side=True) as encrypted:
                super().finish_request(encrypted, client_address)

    def process_request(self, request: Any, client_address: Any) -> None:
        """Count a connection, and close the oldest if there are too many."""
        # In the accepting thread, since the others may start in any order.
        with self._lock:
            # TLS takes the socket over; a second one for the same connection stays.
            self._connections[request] = request.dup()
            if len(self._connections) > CONNECTIONS_MAX_COUNT:
                oldest = self._connections.pop(next(iter(self._connections)))
                with contextlib.suppress(OSError), oldest:
                    oldest.shutdown(socket.SHUT_RDWR)
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        """Stop counting a connection, and close it."""
        with self._lock:
            if (second := self._connections.pop(request, None)) is not None:
                second.close()
        super().shutdown_request(request)

    def _renewed(self, known: ssl.SSLContext) -> ssl.SSLContext:
        """Reload the certificate if its files have changed."""
        assert self._make_context is not None
        # While they are being replaced they may not fit together.
        with contextlib.suppress(OSError):
            self._context = known = self._make_context()
        return known


def _not_found(_environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
    start_response("404 Not Found", [("Content-Type", "text/plain; charset=utf-8")])
    return [b"this port has only /livez and /readyz\n"]


def _guarded(
    metrics: Application, refusal: Callable[[str | None], Refusal | None] | None
) -> Application:
    """Wrap the metrics application in access control."""

    def application(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        assert refusal is not None
        refused = refusal(environ.get("HTTP_AUTHORIZATION"))
        if refused is None:
            return metrics(environ, start_response)
        headers = [("Content-Type", "text/plain; charset=utf-8")]
        if refused.status.startswith("401"):
            headers.append(("WWW-Authenticate", "Bearer"))
        start_response(refused.status, headers)
        return [f"{refused.message}\n".encode()]

    return metrics if refusal is None else application


def _application(
    metrics: Application, health: Reporting, loop: asyncio.AbstractEventLoop
) -> Application:
    """Choose by the path; each request runs in a thread of its own."""

    def application(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        if environ["PATH_INFO"] == "/livez":
            return _answer("live", _liveness(loop), start_response)
        if environ["PATH_INFO"] == "/readyz":
            return _answer("ready", health.readiness(), start_response)
        try:
            return metrics(environ, start_response)
        except (TypeError, ValueError) as error:
            # prometheus_client fails on some headers. wsgiref would log a traceback for each.
            start_response("400 Bad Request", [("Content-Type", "text/plain; charset=utf-8")])
            return [f"{type(error).__name__}: {error}\n".encode()]

    return application


def _liveness(loop: asyncio.AbstractEventLoop) -> Readiness:
    """Check only that the event loop runs, since a restart would not fix the store."""
    ran: concurrent.futures.Future[None] = concurrent.futures.Future()
    try:
        loop.call_soon_threadsafe(ran.set_result, None)
        ran.result(LIVE_TIMEOUT_S)
    except TimeoutError:
        reason = f"the event loop has been blocked for {LIVE_TIMEOUT_S:g} s"
        return Readiness(ready=False, reasons={"event loop": reason})
    except RuntimeError:
        return Readiness(ready=False, reasons={"event loop": "the event loop has stopped"})
    return Readiness(ready=True)


def _answer(name: str, readiness: Readiness, start_response: Callable[..., Any]) -> Iterable[bytes]:
    document = {
        name: readiness.ready,
        "reasons": [{"part": part, "reason": reason} for part, reason in readiness.reasons.items()],
    }
    status = "200 OK" if readiness.ready else "503 Service Unavailable"
    start_response(status, [("Content-Type", "application/json"), ("Cache-Control", "no-store")])
    return [json.dumps(document).encode() + b"\n"]
