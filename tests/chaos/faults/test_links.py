"""The probe that verifies a bad connection."""

import asyncio
import time
from unittest import mock

import pytest
from toxiproxy.exceptions import NotFound

from chaos.faults.links import GRPC_HELLO, Link


@pytest.mark.parametrize("arrives", [True, False])
async def test_a_grpc_server_that_speaks_first_has_not_answered(server, arrives):
    host, _, port = server.address.rpartition(":")
    done = asyncio.Event()

    async def proxy(near_reader, near_writer):
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        hello = await near_reader.readexactly(len(GRPC_HELLO))
        far_writer.write(hello if arrives else b"")

        async def downstream():
            while data := await far_reader.read(1024):
                near_writer.write(data)

        copying = asyncio.create_task(downstream())
        await asyncio.gather(near_reader.read(), return_exceptions=True)
        copying.cancel()
        far_writer.close()
        near_writer.close()
        done.set()

    async with await asyncio.start_server(proxy, "127.0.0.1", 0) as listening:
        near = f"127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        link = Link("client-api", {server.address: near}, GRPC_HELLO, ())
        (answer_s,) = await link.answer_s(30.0 if arrives else 0.5)
        await done.wait()
    assert (answer_s is not None) == arrives


async def test_a_toxic_is_healed_although_its_injection_was_given_up():
    toxics = []

    def add_toxic(name, **_options):
        time.sleep(0.05)
        toxics.append(name)

    def destroy_toxic(name):
        if name not in toxics:
            raise NotFound
        toxics.remove(name)

    link = Link(
        "api-store", {}, b"", (mock.Mock(add_toxic=add_toxic, destroy_toxic=destroy_toxic),) * 2
    )
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(link.add_toxic("latency", "upstream", {}), 0.01)
    assert len(toxics) == 2
    for _ in range(2):
        await link.remove_toxic("latency")
    assert not toxics
