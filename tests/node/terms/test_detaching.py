"""Detaching a node on a host that lacks ``::1``, and drops connections to that address."""

import asyncio
import contextlib
import os
import subprocess

import pytest

from chaos.eventually import eventually
from ddq.node.guard.change import DETACH
from ddq.store.runtime.binary import wheel_server
from tests.node.terms.bare import PATIENCE_S, PORT, servers

pytestmark = pytest.mark.root
SILENT = "2001:db8::5"


@pytest.fixture
def _own_network():
    """Move this thread into a network in which packets to the silent address vanish."""
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        os.unshare(os.CLONE_NEWNET)
        commands = [
            "link set lo up",
            "link add near up type veth peer name far",
            "link set far up",
            "address add 2001:db8::1/64 dev near nodad",
            f"neighbour add {SILENT} lladdr 02:00:00:00:00:05 dev near",
            # Without this address, a connection to ::1 takes the default route.
            "address delete ::1/128 dev lo",
            f"route add ::/0 via {SILENT}",
        ]
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        yield
    finally:
        os.setns(before, os.CLONE_NEWNET)
        os.close(before)


@pytest.mark.usefixtures("_own_network")
async def test_detaching_a_node_that_has_just_reconnected_does_not_block_it():
    async with servers(str(wheel_server())) as start:
        master = await start()
        replica = await start("enable-debug-command yes", 'bind-source-addr ""')
        log = replica.folder / "log"
        # The server meets the command and its finished connection in one turn of its event loop.
        # It then takes the next connection for finished too, and writes to it with a blocking call.
        reader, writer = await asyncio.open_connection(replica.ip, PORT)
        with contextlib.closing(writer):
            # Both connections to a master must get the same file descriptor.
            writer.write(b"CLIENT KILL TYPE normal\r\n")
            await reader.readline()
            writer.write(f"REPLICAOF {master.ip} {PORT}\r\nDEBUG SLEEP 1\r\n".encode())
            await eventually(lambda: "REPLICAOF" in log.read_text(), PATIENCE_S, poll_s=0.01)
            writer.write(f"{' '.join(map(str, DETACH))}\r\n".encode())
            assert [await reader.readline() for _ in range(3)] == [b"+OK\r\n"] * 3
        assert await replica.info("master_port") == "0"
        assert "timed out" not in log.read_text()
