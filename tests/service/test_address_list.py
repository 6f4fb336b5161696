"""A client with several addresses finds the server that responds."""

import socket
from contextlib import ExitStack

from ddq.client import Client
from ddq.config import Settings
from tests.support.server import serving


async def test_silent_addresses_do_not_use_up_the_timeout(store_server):
    """At gRPC's default of 250 ms for each silent address, the client would need 7.5 s."""
    async with serving(store_server, Settings(drain_ms=1)) as server:
        with ExitStack() as stack:
            silent = [
                stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(30)
            ]
            addresses = [f"127.0.0.1:{each.getsockname()[1]}" for each in silent]
            async with Client(f"ipv4:{','.join([*addresses, server.address])}") as client:
                await client.enqueue("mail", b"x", task_id="a", timeout_s=7.4)
                assert (await client.get_task("mail", "a")).payload == b"x"
