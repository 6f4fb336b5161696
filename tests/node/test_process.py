"""`ddq node` as a process: its options, signals and TLS."""

from __future__ import annotations

import signal
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import redis
import redis.asyncio

from chaos.clusters.process.launch import Child, launch
from chaos.eventually import eventually
from ddq.store.runtime.binary import wheel_server
from tests.support.certificates import authority
from tests.topology.test_real_tls import free_port, tls_server

DDQ = str(Path(sys.executable).parent / "ddq")


async def until_it_says(child: Child, words: str) -> None:
    await eventually(lambda: words in child.log.read_text(), 60, f"no {words!r} in {child.log}")


def node_command(folder: Path, port: int, sentinel_port: int, *flags: str) -> list[str]:
    """Return the command of a node. Unless the flags have --peers, its peers are down."""
    place = ["--data", str(folder / f"{port}"), "--announce", f"127.0.0.1:{port}"]
    peers = ["--peers", f"127.0.0.1:{free_port()},127.0.0.1:{free_port()}"]
    return [DDQ, "node", *place, *peers, "--sentinels", f"127.0.0.1:{sentinel_port}", *flags]


async def test_a_waiting_node_exits_on_sigterm(tmp_path: Path) -> None:
    command = node_command(tmp_path, free_port(), free_port())
    node = await launch(command, log=tmp_path / "log", cwd=tmp_path)
    try:
        await until_it_says(node, "is waiting")
        node.signal(signal.SIGTERM)
        assert await node.wait() == 0
    finally:
        await node.kill()


@pytest.mark.parametrize(
    ("flags", "lines", "status", "message"),
    [
        (["--peers="], "", 2, "at least 3 data nodes"),
        (["--peers=127.0.0.1:{port},127.0.0.1:1,127.0.0.1:1"], "", 2, "at least 3 data nodes"),
        ([], 'rename-command REPLICAOF ""', 1, "remove `rename-command REPLICAOF`"),
    ],
    ids=["no peers", "two nodes", "a disabled command"],
)
async def test_a_node_that_cannot_have_terms_does_not_start(
    tmp_path: Path, flags, lines, status, message
) -> None:
    port, config = free_port(), tmp_path / "server.conf"
    config.write_text(lines)
    flags = [f"--config={config}", *(flag.format(port=port) for flag in flags)]
    command = node_command(tmp_path, port, free_port(), *flags)
    node = await launch(command, log=tmp_path / "log", cwd=tmp_path)
    assert await node.wait() == status
    assert message in " ".join(node.log.read_text().split())
    assert not (tmp_path / str(port)).exists()


def tls_lines(folder: Path) -> str:
    cert, key = authority().issue("127.0.0.1").write(folder, "node")
    files = (
        f"tls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {authority().write(folder)}"
    )
    return f"bind 127.0.0.1\nport 0\ntls-replication yes\n{files}\n"


@pytest.mark.parametrize(
    ("removed", "added", "message"),
    [
        ("", "", "does not support TLS; give --server"),
        ("tls-replication yes", "tls-port 7777", "set `tls-replication yes`"),
        ("tls-ca-cert-file", "", "TLS needs tls-cert-file"),
        ("", "tls-key-file missing.key", "missing.key"),
    ],
)
async def test_unusable_tls_settings_are_named(tmp_path: Path, removed, added, message) -> None:
    lines = tls_lines(tmp_path)
    config = tmp_path / "server.conf"
    config.write_text(f"{lines.replace(removed, '#') if removed else lines}{added}\n")
    flags = ("--config", str(config), "--server", str(wheel_server()))
    command = node_command(tmp_path, 7777, free_port(), *flags)
    node = await launch(command, log=tmp_path / "log", cwd=tmp_path)
    assert await node.wait() != 0
    assert message in node.log.read_text()


@pytest.mark.slow
@pytest.mark.skipif(tls_server() is None, reason="no server with TLS is on the PATH")
async def test_nodes_replicate_and_start_cold_over_tls_with_client_certificates(tmp_path) -> None:
    lines, (sentinel_port, *ports) = tls_lines(tmp_path), [free_port() for _ in range(4)]
    config = tmp_path / "server.conf"
    config.write_text(f"{lines}appendonly yes\nrepl-diskless-sync-delay 0\n")
    monitor = f"sentinel monitor mymaster 127.0.0.1 {ports[0]} 1"
    (tmp_path / "sentinel.conf").write_text(f"{lines}tls-port {sentinel_port}\n{monitor}\n")
    peers = ",".join(f"127.0.0.1:{port}" for port in ports)
    shared = ("--config", str(config), "--sentinel-tls", "--peers", peers)
    directives = dict(line.split() for line in lines.splitlines())

    async def call(port, *command):
        # Python's blocking TLS socket stays open if a starting node resets it before the handshake.
        async with redis.asyncio.Redis(
            host="127.0.0.1",
            port=port,
            ssl=True,
            ssl_ca_certs=directives["tls-ca-cert-file"],
            ssl_certfile=directives["tls-cert-file"],
            ssl_keyfile=directives["tls-key-file"],
            retry=None,
        ) as client:
            return await client.execute_command(*command)

    async def until(port, *command):
        await eventually(
            lambda: call(port, *command),
            60,
            ignoring=(redis.RedisError,),
            poll_s=0.2,
        )

    async with AsyncExitStack() as stack:

        async def start(name, command) -> Child:
            child = await launch(command, log=tmp_path / f"{name}.log", cwd=tmp_path)
            stack.push_async_callback(child.kill)
            return child

        async def start_node(port) -> Child:
            # The messages of an earlier start must not end a wait for this one.
            (tmp_path / f"{port}.log").unlink(missing_ok=True)
            flags = (*shared, "--server", tls_server(), "--bootstrap")
            return await start(port, node_command(tmp_path, port, sentinel_port, *flags))

        await start("sentinel", [tls_server(), str(tmp_path / "sentinel.conf"), "--sentinel"])
        nodes = [await start_node(ports[0])]
        await until_it_says(nodes[0], "may be on")
        sentinels = ("--sentinels", f"127.0.0.1:{sentinel_port}")
        status = await start("status", [DDQ, "cold-start", "status", *sentinels, *shared])
        assert await status.wait() == 0
        (row,) = [row for row in status.log.read_text().splitlines() if " waiting, empty" in row]
        assert row.startswith(f"127.0.0.1:{ports[0]}")
        nodes += [await start_node(port) for port in ports[1:]]
        await until(ports[0], "SET", "kept", "1")
        await until(ports[1], "GET", "kept")
        for node in nodes:
            node.signal(signal.SIGTERM)
            await node.wait()

        for port in ports:
            await start_node(port)
        for port in ports:
            await until(port, "GET", "kept")
