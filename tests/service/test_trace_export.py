"""A server exports its spans as the OTEL_* variables say.

Each runs in its own process, because OpenTelemetry configures a process only once.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

import grpc
import pytest

from tests.support.store import StoreServer

PROGRAM = """
import asyncio, sys, types
from ddq.client import Client
from ddq.config import Settings
from tests.support.server import serving

async def main():
    store = types.SimpleNamespace(url=sys.argv[1])
    async with serving(store, Settings(drain_ms=1, traces=True)) as server:
        async with Client(server.address) as client:
            await client.enqueue("mail", b"x")

asyncio.run(main())
"""
Collector = tuple[str, list[bytes]]
"""An endpoint, and the requests that it has received."""


def serve(store: StoreServer, **variables: str) -> subprocess.CompletedProcess[str]:
    own = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
    return subprocess.run(
        [sys.executable, "-c", PROGRAM, store.url],
        env=own | {"no_proxy": "127.0.0.1"} | variables,
        capture_output=True, check=False, text=True, timeout=60,
    )  # fmt: skip


@pytest.fixture
def grpc_collector() -> Iterator[Collector]:
    received: list[bytes] = []
    handler = grpc.unary_unary_rpc_method_handler(lambda body, _: received.append(body) or b"")
    service = "opentelemetry.proto.collector.trace.v1.TraceService"
    handlers = [grpc.method_handlers_generic_handler(service, {"Export": handler})]
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, handlers)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"http://127.0.0.1:{port}", received
        server.stop(0).wait()


@pytest.fixture
def http_collector() -> Iterator[Collector]:
    received: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            received.append(self.path.encode() + body)
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


def test_the_default_is_otlp_over_grpc(
    store_server: StoreServer, grpc_collector: Collector
) -> None:
    endpoint, received = grpc_collector
    ran = serve(store_server, OTEL_EXPORTER_OTLP_ENDPOINT=endpoint)
    assert ran.returncode == 0, ran.stderr
    for text in (b"ddq-server", b"ddq.v1.DelayQueueService/Enqueue", b"script enqueue"):
        assert text in b"".join(received)


def test_the_protocol_can_be_http(store_server: StoreServer, http_collector: Collector) -> None:
    endpoint, received = http_collector
    ran = serve(
        store_server,
        OTEL_EXPORTER_OTLP_ENDPOINT=endpoint,
        OTEL_EXPORTER_OTLP_PROTOCOL="http/protobuf",
    )
    assert ran.returncode == 0, ran.stderr
    assert all(each.startswith(b"/v1/traces") for each in received)
    assert b"script enqueue" in b"".join(received)


def test_the_exporter_and_the_name_can_be_chosen(store_server: StoreServer) -> None:
    ran = serve(
        store_server, OTEL_TRACES_EXPORTER="console", OTEL_RESOURCE_ATTRIBUTES="service.name=queue"
    )
    assert '"name": "script enqueue"' in ran.stdout
    assert '"service.name": "queue"' in ran.stdout


@pytest.mark.parametrize("variable", ["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_PROTOCOL"])
def test_an_unknown_choice_stops_the_start(store_server: StoreServer, variable: str) -> None:
    ran = serve(store_server, **{variable: "pigeon"})
    assert "StartupError: cannot export traces" in ran.stderr
    assert "'pigeon'" in ran.stderr
