"""http_proxy: never for this machine, and named where it stands between."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

import pytest

from ddq import errors
from ddq.client import Client
from ddq.client.proxy import Proxy, is_loopback, proxy_of
from tests.client.fake import FakeServer


@pytest.mark.parametrize(
    ("address", "loopback"),
    [
        ("127.0.0.1:50051", True),
        ("127.8.0.1:1", True),
        ("localhost:50051", True),
        ("api.localhost:50051", True),
        ("[::1]:50051", True),
        ("ipv6:[::1]:50051", True),
        ("ipv4:127.0.0.1:50051", True),
        ("dns:///localhost:50051", True),
        ("dns://8.8.8.8/localhost:50051", True),
        ("unix:/tmp/socket", True),
        ("unix:///tmp/socket", True),
        ("ipv4:127.0.0.1:1,127.0.0.2:1,", True),
        ("ipv4:127.0.0.1:1,10.0.0.1:1", False),
        ("ipv4:10.0.0.1:1,127.0.0.1:1", False),
        ("ipv4:", False),
        ("10.0.0.1:50051", False),
        ("localhost.example.org:50051", False),
        ("dns:///ddq.example.org:50051", False),
        ("[2001:db8::1]:50051", False),
    ],
)
def test_loopback_addresses_are_recognized(address: str, loopback: bool) -> None:
    assert is_loopback(address) is loopback


NAMED = {"http_proxy": "http://user:secret@proxy:3128"}


@pytest.mark.parametrize(
    ("address", "environment", "variable"),
    [
        ("ddq.example.org:1", {}, None),
        ("ddq.example.org:1", {"http_proxy": ""}, None),
        ("ddq.example.org:1", NAMED, "http_proxy"),
        ("ddq.example.org:1", NAMED | {"grpc_proxy": "http://other:1"}, "grpc_proxy"),
        ("ddq.example.org:1", NAMED | {"no_proxy": "a.org, example.org"}, None),
        ("ddq.example.org:1", NAMED | {"no_proxy": "a.org"}, "http_proxy"),
        ("10.1.2.3:1", NAMED | {"no_proxy": "10.0.0.0/8"}, None),
        ("10.1.2.3:1", NAMED | {"no_proxy": "nonsense/8"}, "http_proxy"),
        ("127.0.0.1:1", NAMED, None),
        ("ipv4:10.0.0.1:1,10.0.0.2:1", NAMED | {"no_proxy": "10.0.0.0/8"}, None),
        ("ipv4:10.0.0.1:1,10.0.0.2:1", NAMED | {"no_proxy": "10.0.0.2"}, "http_proxy"),
        ("ipv6:[fd00::1]:1,[::1]:1", NAMED | {"no_grpc_proxy": "fd00::/8"}, None),
    ],
)
def test_which_variable_counts(
    address: str, environment: dict[str, str], variable: str | None
) -> None:
    found = proxy_of(address, environment)
    assert (found.variable if found else None) == variable


def test_a_password_is_not_shown() -> None:
    assert proxy_of("ddq:1", NAMED) == Proxy("http_proxy", "http://proxy:3128", "no_proxy")


@asynccontextmanager
async def refusing_proxy() -> AsyncIterator[tuple[str, asyncio.Event]]:
    """A proxy that refuses, and an event that is set when it is asked."""
    asked = asyncio.Event()

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        asked.set()
        writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(refuse, "127.0.0.1", 0)
    async with server:
        host, port = server.sockets[0].getsockname()
        yield f"http://{host}:{port}", asked


async def test_loopback_uses_no_proxy(server: FakeServer, monkeypatch: pytest.MonkeyPatch) -> None:
    async with refusing_proxy() as (url, asked):
        monkeypatch.setenv("http_proxy", url)
        async with Client(server.address, timeout_s=20) as client:
            await client.connect()
        assert not asked.is_set()


async def test_elsewhere_the_message_names_the_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    async with refusing_proxy() as (url, asked):
        monkeypatch.setenv("http_proxy", url)
        # An address that is for documentation: nothing answers there.
        async with Client("192.0.2.1:50051", timeout_s=20) as client:
            with pytest.raises(errors.NotConnected) as caught:
                await client.connect()
        assert asked.is_set()
    assert f"through the proxy {url}" in str(caught.value)
    assert "http_proxy" in str(caught.value)
    assert "no_proxy" in str(caught.value)


def refused_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        return f"127.0.0.1:{closed.getsockname()[1]}"


async def test_a_loopback_list_uses_no_proxy(
    server: FakeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with refusing_proxy() as (url, asked):
        monkeypatch.setenv("grpc_proxy", url)
        async with Client(f"ipv4:{refused_address()},{server.address}", timeout_s=20) as client:
            await client.connect()
        assert not asked.is_set()


@asynccontextmanager
async def tunnel(routes: dict[str, str]) -> AsyncIterator[tuple[str, list[str]]]:
    """A proxy that leads each target to its route or refuses it, and the targets asked for."""
    asked: list[str] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(65_536):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError):
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            asked.append(target)
            if target not in routes:
                writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
                return
            far_reader, far_writer = await asyncio.open_connection(*routes[target].split(":"))
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as proxy:
        yield f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}", asked


@pytest.mark.parametrize(
    ("entries", "exception", "proxied"),
    [
        ("{down},{up}", ("no_proxy", "127.0.0.1"), ""),
        ("{down},{up}", ("no_grpc_proxy", "127.0.0.0/8"), ""),
        ("{down},{up}", ("no_proxy", "other.test"), "{down},{up}"),
        ("{hidden},{down}", ("no_proxy", "127.0.0.1"), "{hidden}"),
        ("{down},{hidden}", ("no_proxy", "127.0.0.1/32"), "{hidden}"),
        ("{forbidden},{up}", ("no_proxy", "127.0.0.1"), "{forbidden}"),
    ],
)
async def test_each_server_of_a_list_is_reached_as_it_would_be_alone(
    server: FakeServer,
    monkeypatch: pytest.MonkeyPatch,
    entries: str,
    exception: tuple[str, str],
    proxied: str,
) -> None:
    # These addresses stand for other machines.
    monkeypatch.setattr("ddq.client.proxy.is_loopback", lambda _: False)
    down = refused_address()
    hidden, forbidden = (down.replace("127.0.0.1", ip) for ip in ("127.0.0.2", "127.0.0.3"))
    names = {"up": server.address, "down": down, "hidden": hidden, "forbidden": forbidden}
    async with tunnel({hidden: server.address, server.address: server.address}) as (url, asked):
        monkeypatch.delenv("no_grpc_proxy", raising=False)
        monkeypatch.setenv("grpc_proxy", url)
        monkeypatch.setenv(*exception)
        async with Client(f"ipv4:{entries.format(**names)}", timeout_s=10) as client:
            await client.connect()
    assert ",".join(dict.fromkeys(asked)) == proxied.format(**names)
