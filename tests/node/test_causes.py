"""Login, TLS and address errors reach the operator with their cause."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from chaos.clusters.process.launch import launch
from ddq.base.text import PEM_MAX_KIB
from ddq.cli.node import parse_peers, parse_sentinels
from ddq.cli.node_access import reach
from ddq.node import peers
from ddq.node.first_start import requests
from ddq.node.guard.access import Sentinels
from ddq.node.local.config import Directives
from ddq.node.local.tls import Tls
from ddq.node.peers import Gates
from ddq.node.position import State
from ddq.store.runtime.binary import wheel_server
from tests.node.test_process import tls_lines, until_it_says
from tests.support.certificates import authority, other_authority
from tests.topology.test_real_tls import free_port


@pytest.fixture(autouse=True)
def patient_peers(monkeypatch):
    monkeypatch.setattr(peers, "TIMEOUT_S", 30)


async def failure(sentinels: Sentinels) -> str:
    return (await requests.survey(*reach(sentinels, None, None, None, (None, None)))).advice()


@asynccontextmanager
async def gate(context=None, problem=None):
    respond = partial(Gates(None).respond, lambda _: (State.LOADING, problem))
    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        yield server.sockets[0].getsockname()[1]


async def advice(port, tls=None) -> str:
    return (await Gates(None, tls).query(f"127.0.0.1:{port}"))[1] or ""


@pytest.mark.slow
async def test_a_sentinel_that_rejects_a_request_is_not_called_down(tmp_path) -> None:
    port, config = free_port(), tmp_path / "sentinel.conf"
    monitor = f"sentinel monitor mymaster 127.0.0.1 {free_port()} 1"
    config.write_text(f"bind 127.0.0.1\nport {port}\nrequirepass new\n{monitor}\n")
    right = Sentinels([("127.0.0.1", port)], "mymaster", password="new")
    assert "(connection refused)" in await failure(right)
    command = [str(wheel_server()), str(config), "--sentinel"]
    sentinel = await launch(command, log=tmp_path / "log", cwd=tmp_path)
    try:
        await until_it_says(sentinel, "+monitor")
        assert "Sentinel 127" not in await failure(right)
        for changed, remedy in [
            ({"password": "old"}, "DDQ_NODE_SENTINEL_PASSWORD"),
            ({"password": None}, "DDQ_NODE_SENTINEL_PASSWORD"),
            ({"master_name": "other"}, "No such master with that name"),
            # The empty label fails before any lookup.
            ({"addresses": [("a..b", port)]}, "cannot be resolved"),
        ]:
            said = await failure(replace(right, **changed))
            assert remedy in said
            assert "connection refused" not in said
    finally:
        await sentinel.kill()


@pytest.mark.parametrize(
    ("issuer", "name", "expired", "cause"),
    [
        (authority, "localhost", False, "add this address to the certificate"),
        (authority, "127.0.0.1", True, "certificate has expired"),
        (other_authority, "127.0.0.1", False, "the configured CA"),
    ],
)
async def test_a_rejected_certificate_is_named(tmp_path, issuer, name, expired, cause) -> None:
    tls = Tls.of(Directives(tls_lines(tmp_path)), tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issuer().issue(name, expired=expired).write(tmp_path, "other"))
    async with gate(context) as port:
        plain = Sentinels([("127.0.0.1", port)], "mymaster")
        assert cause in await failure(replace(plain, tls=True, ca_file=tls.ca_file))
        assert "TLS" in await failure(plain)
        # Data nodes do not check each other's names.
        assert (cause in await advice(port, tls)) == (name != "localhost")
        assert "TLS" in await advice(port)


@pytest.mark.parametrize("which", ["ca", "cert", "key"])
def test_a_huge_tls_file_is_named(tmp_path, which) -> None:
    directives = Directives(tls_lines(tmp_path))
    tls = Tls.of(directives, tmp_path)
    path = {"ca": tls.ca_file, "cert": tls.server.cert_file, "key": tls.server.key_file}[which]
    with Path(path).open("a") as file:
        file.write("\n" * PEM_MAX_KIB * 1024)
    with pytest.raises(ValueError, match="larger than the limit") as raised:
        Tls.of(directives, tmp_path)
    assert f"file {path}:" in str(raised.value)


async def test_a_node_that_is_stuck_says_why() -> None:
    async with gate(problem="its disk is full") as port:
        assert "keeps its port closed: its disk is full" in await advice(port)


@pytest.mark.parametrize("address", ["[::1]:7000", "::1:7000"])
def test_an_ipv6_address_may_have_brackets(address) -> None:
    assert parse_sentinels(address) == [("::1", 7000)]
    assert parse_peers(address) == ["::1:7000"]
