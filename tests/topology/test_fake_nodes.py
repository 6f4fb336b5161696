"""The tests of topologies rely on a stopped fake node being as gone as a killed process."""

import asyncio
import contextlib
import socket

import pytest

from tests.support.fake_redis import FakeNode


@pytest.mark.parametrize("steps_count", range(8))
async def test_a_stop_closes_a_connection_at_each_step_of_its_setup(steps_count):
    node = FakeNode()
    await node.start()
    with socket.create_connection((node.node.host, node.node.port)) as client:
        client.setblocking(False)
        for _ in range(steps_count):
            await asyncio.sleep(0)
        await node.stop()
        with contextlib.suppress(ConnectionResetError):
            async with asyncio.timeout(10):
                assert await asyncio.get_running_loop().sock_recv(client, 1) == b""
