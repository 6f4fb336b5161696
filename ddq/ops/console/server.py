"""The process of the console: where it listens, what it refuses, and how it ends."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from ddq.access.certificates import CertificateFiles
from ddq.access.exposure import check_console_exposure, is_loopback
from ddq.client import Access, AccessError, Client
from ddq.config import StartupError, split_address
from ddq.errors import DdqError
from ddq.ops.console.app import Console, application
from ddq.ops.console.sampling import sample_topics
from ddq.ops.console.series import Series
from ddq.ops.console.sessions import PROBE_TOKEN, Sessions, checks_tokens
from ddq.ops.console.views import Views

log = logging.getLogger(__name__)

READ_TIMEOUT_S = 5.0
"""For what a page asks for: a person would rather read soon that there is no answer."""
REQUESTS_MAX_COUNT = 500
"""Connections and requests at a time. One more connection ends an earlier one, if possible one
without a request: clients that ask for nothing would otherwise keep everyone else out."""
CERTIFICATE_CHECK_S = 1.0
STOP_TIMEOUT_S = 5


@dataclass(frozen=True, slots=True)
class ConsoleOptions:
    """How a console runs.

    Attributes:
        listen: HOST:PORT; port 0: any free.
        address: of the ddq server.
        access: TLS and certificate towards the server, and the token for the samples of the charts.
            It never shows anything to a browser.
        tls_cert, tls_key: of the console itself, PEM; empty: plain HTTP.
        insecure: listen anywhere, and serve every browser as far as the server lets the console.
    """

    listen: str
    address: str
    access: Access
    tls_cert: str = ""
    tls_key: str = ""
    insecure: bool = False


async def run_console(
    options: ConsoleOptions, *, stop: asyncio.Event, on_ready: Callable[[str], None]
) -> None:
    """Serves the console until ``stop`` is set.

    Args:
        on_ready: called with its URL.

    Raises:
        StartupError: it cannot listen there, or would show too much.
    """
    host, _ = split_address(options.listen)
    local = is_loopback(host)
    # With a certificate of the console's own, each browser would have the rights of that.
    open_to_all = options.insecure or (local and not options.access.tls_cert)
    certificate = _certificate(options)
    connect = _connector(options, needs_tokens=not open_to_all)
    async with contextlib.AsyncExitStack() as stack:
        own = await stack.enter_async_context(_client(options.address, options.access))
        await _check_exposure(options, connect, encrypted=certificate is not None)
        bound = stack.enter_context(_listening(options.listen))
        port = bound.getsockname()[1]
        series, sessions = Series(), Sessions(connect, open_to_all=open_to_all)
        stack.push_async_callback(sessions.close)
        console = Console(
            sessions, Views(options.address), series, cookie=f"ddq_console_{port}",
            secure=certificate is not None,
        )  # fmt: skip
        config = _config(application(console, local=local and not options.insecure))
        await stack.enter_async_context(_background(sample_topics(own, series)))
        if certificate is not None:
            config.load()
            config.ssl = certificate.anonymous_context()
            await stack.enter_async_context(_background(_follow(certificate, config.ssl)))
        on_ready(f"{'https' if certificate else 'http'}://{host}:{port}/")
        await _serve(_Server(config), bound, stop)


async def _serve(server: _Server, bound: socket.socket, stop: asyncio.Event) -> None:
    serving = asyncio.create_task(server.serve([bound]), name="ddq console")
    stopping = asyncio.create_task(stop.wait(), name="ddq console stops")
    try:
        await asyncio.wait({serving, stopping}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        stopping.cancel()
        server.should_exit = True
        await serving


class _Server(uvicorn.Server):
    """Without signal handlers: the command has its own."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class _Connection(H11Protocol):
    """A connection of a browser."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """See asyncio.Protocol."""
        super().connection_made(transport)
        self.began_s = self.loop.time()
        others: Any = self.connections - {self}
        # At the limit itself uvicorn answers with 503.
        if len(others) >= REQUESTS_MAX_COUNT - 2:
            ended = min(others, key=lambda each: (each.is_busy, each.began_s))
            ended.transport.abort()
            self.connections.discard(ended)

    @property
    def is_busy(self) -> bool:
        """Whether a request has not been answered."""
        request: Any = self.cycle
        return request is not None and not request.response_complete


def _config(app: object) -> uvicorn.Config:
    return uvicorn.Config(
        app,  # type: ignore[arg-type]
        http=_Connection,
        log_config=None,
        access_log=False,
        # Its warnings are about requests that are not HTTP, a line for each.
        log_level="error",
        limit_concurrency=REQUESTS_MAX_COUNT,
        lifespan="off",
        ws="none",
        server_header=False,
        # No proxy is trusted to say who calls: nothing depends on that.
        proxy_headers=False,
        timeout_graceful_shutdown=STOP_TIMEOUT_S,
    )


@contextlib.contextmanager
def _listening(listen: str) -> Iterator[socket.socket]:
    host, port = split_address(listen)
    host = host.strip("[]")
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        bound = socket.create_server((host, port), family=family)
    except OSError as error:
        # The error's own text repeats the address.
        reason = os.strerror(error.errno) if error.errno else error
        raise StartupError(
            f"cannot listen on {listen}: {reason}; choose another address with --listen"
        ) from None
    with bound:
        yield bound


def _certificate(options: ConsoleOptions) -> CertificateFiles | None:
    if not options.tls_cert:
        if options.tls_key:
            raise StartupError("tls_server_key is given without tls_server_cert; give both")
        return None
    return CertificateFiles(
        Path(options.tls_cert), Path(options.tls_key) if options.tls_key else None
    )


def _connector(options: ConsoleOptions, *, needs_tokens: bool) -> Callable[[str | None], Client]:
    """Makes the clients of browsers.

    Args:
        needs_tokens: no browser is served without one.

    Raises:
        StartupError: tokens would travel unencrypted, and are needed.
    """
    access = replace(options.access, token=None, token_file=None)
    if needs_tokens:
        try:
            replace(access, token=PROBE_TOKEN).metadata(options.address, encrypted=access.uses_tls)
        except AccessError as error:
            raise StartupError(str(error)) from None
    return lambda token: Client(
        options.address, timeout_s=READ_TIMEOUT_S, access=replace(access, token=token)
    )


def _client(address: str, access: Access) -> Client:
    """The client of the console itself.

    Raises:
        StartupError: its token cannot be used.
    """
    try:
        return Client(address, timeout_s=READ_TIMEOUT_S, access=access)
    except AccessError as error:
        raise StartupError(str(error)) from None


async def _check_exposure(
    options: ConsoleOptions, connect: Callable[[str | None], Client], *, encrypted: bool
) -> None:
    """Refuses to show other machines what the server shows everyone."""
    if options.insecure or is_loopback(split_address(options.listen)[0]):
        return
    tokens = True
    if encrypted:
        try:
            tokens = await checks_tokens(connect)
        except DdqError as error:
            # Each sign-in checks it again.
            log.warning(
                "the ddq server is not reachable yet; starting the console anyway: %(error)s",
                {"error": error},
            )
    check_console_exposure(options.listen, tls=encrypted, tokens=tokens)


@contextlib.asynccontextmanager
async def _background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    task = asyncio.create_task(work, name="ddq console background")
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def _follow(certificate: CertificateFiles, context: ssl.SSLContext) -> None:
    """Has new connections get the certificate that the files have by now."""
    known = certificate.signature()
    while True:
        await asyncio.sleep(CERTIFICATE_CHECK_S)
        found = certificate.signature()
        if found == known:
            continue
        known = found
        try:
            certificate.renew(context)
        except OSError as error:
            log.error(  # noqa: TRY400 - the traceback says nothing more
                "cannot load the changed certificate; still using the previous one: %(error)s",
                {"error": error},
            )
