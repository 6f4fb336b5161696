"""A node's `node.conf`, and the port of a node that waits."""

from __future__ import annotations

import asyncio
import os
import socket
from functools import partial
from pathlib import Path

import pytest

from ddq.node import peers
from ddq.node.gate import listen
from ddq.node.local.config import DEFAULTS, Directives, keep_origin, write_config
from ddq.node.peers import Gates
from ddq.node.position import Position, State


def test_role_of_a_node_does_not_come_from_its_file(tmp_path: Path) -> None:
    template = "REPLICAOF 9.9.9.9 1\nport 1\nappendfsync always\ndir /elsewhere\n# a remark\n"
    data = tmp_path / 'with "quotes"'
    data.mkdir()
    path = write_config(data, template, ip="10.0.0.1", port=7000, master="10.0.0.2:7000")
    assert path.read_text().splitlines() == [
        "appendfsync always",
        "# a remark",
        "",
        "port 7000",
        f'dir "{tmp_path}/with \\x22quotes\\x22"',
        "replica-announce-ip 10.0.0.1",
        "replica-announce-port 7000",
        "replicaof 10.0.0.2 7000",
    ]
    assert path.stat().st_mode & 0o077 == 0
    # The next life has nothing of the last one in it.
    path = write_config(data, DEFAULTS, ip="10.0.0.1", port=7, password='a"b')
    assert "replicaof" not in path.read_text()
    assert path.read_text().endswith('requirepass "a\\x22b"\nmasterauth "a\\x22b"\n')


def test_the_origin_survives_starts_that_never_opened_the_port(tmp_path: Path) -> None:
    write = partial(write_config, tmp_path, "", ip="::1", port=7)
    assert keep_origin(tmp_path) == Position()
    for master, origin in [
        ("::2:7", Position(followed="::2:7")),
        (None, Position(master_since_ms=5_000)),
    ]:
        os.utime(write(master=master), (5, 5))
        for _ in range(2):
            assert keep_origin(tmp_path) == origin
            write(extra_lines=["port 0"])


async def test_a_waiting_node_answers_only_its_peers(tmp_path: Path) -> None:
    (tmp_path / "secret.conf").write_text('masterauth "a b"\nbind 127.0.0.1\n')
    directives = Directives(f"# it's a comment\r\ninclude {tmp_path}/*.conf\r\n")
    starts = Position().restarted("id", 1, [], by_operator=True)
    position = Position({"0 shard": (3, 4)}, starts=starts, stamp=(2, 5), peers=("10.0.0.1:7000",))
    (listener,) = listen(directives, 0)
    ip, port = listener.getsockname()
    respond = partial(Gates(directives.password).respond, lambda _: (position, None))
    async with await asyncio.start_server(respond, sock=listener):
        assert await Gates("a b").query(f"{ip}:{port}") == (position, None)
        assert await Gates("wrong").query(f"{ip}:{port}", peers.ELECT) == (State.DENIED, None)
        # Any response to PING could make a Sentinel elect the node.
        reader, writer = await asyncio.open_connection(ip, port, family=socket.AF_INET)
        writer.write(b"PING\r\n")
        assert await reader.read() == b""
        writer.close()
        with pytest.raises(OSError, match="in use"):
            listen(directives, port)
