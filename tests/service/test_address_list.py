"""A client finds its server by each form of address, and explains a form that cannot work."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from ddq.client import Client
from ddq.client.rpc.status import not_connected
from ddq.config import Settings
from ddq.errors import NotConnected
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


async def test_the_forms_that_an_error_advises_work(store_server):
    async with serving(store_server, Settings(drain_ms=1)) as server:
        ip = server.address
        name = ip.replace("127.0.0.1", "localhost")
        client = Client(f"ipv4:{ip},{name}")
        try:
            with pytest.raises(NotConnected, match=f"to ipv4:{ip},{name}: {name} is not an ipv4"):
                await client.enqueue("mail", b"x", timeout_s=1)
        finally:
            await client.close()
        for address in (ip, name, f"dns:{name}", f"dns:///{name}", f"ipv4:{ip},{ip}"):
            async with Client(address) as client:
                await client.enqueue("mail", address.encode(), task_id=address)
                assert (await client.get_task("mail", address)).payload == address.encode()


PROGRAM = """
import gc, sys
from ddq.client import SyncClient
from ddq.errors import NotConnected

def main():
    client = SyncClient(sys.argv[1])
    try:
        client.enqueue("mail", b"x", timeout_s=0.5)
    except NotConnected as error:
        print(error)
    client.close()

main()
gc.collect()
"""


@pytest.mark.parametrize("address", ["ipv4:name", ""])
def test_a_program_ends_although_grpc_rejects_its_address(address):
    command = [sys.executable, "-c", PROGRAM, address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert f"cannot connect to {address}: " in done.stdout


@pytest.mark.parametrize(
    ("address", "advice"),
    [
        ("", "empty"),
        ("ddq:50051\n", "white space"),
        ("http://ddq:50051", "write HOST:PORT"),
        ("dns://ddq:50051", "write HOST:PORT"),
        ("/run/ddq.sock", "unix:PATH"),
        ("a:50051,b:50051", "ipv4:IP:PORT,IP:PORT"),
        ("ipv4:10.0.0.1:1,10.0.0.2", "10.0.0.2 is not an ipv4 address and port"),
        ("ipv6:10.0.0.1:1", "ipv6:[IP]:PORT"),
        ("ddq:65536", "1 to 65535"),
        ("ddq:65535", "listening there?"),
        ("[::1]:50051", "listening there?"),
        ("dns://10.0.0.1:53/ddq:50051", "listening there?"),
        ("ipv4:///10.0.0.1:1,10.0.0.2:1,", "listening there?"),
        ("ipv6:[::1]:1,[::2]:1", "listening there?"),
        ("unix:///my data/a,b.sock", "listening there?"),
    ],
)
def test_a_failure_names_the_address_and_any_mistake_in_it(address, advice, monkeypatch):
    for variable in ("grpc_proxy", "https_proxy", "http_proxy"):
        monkeypatch.delenv(variable, raising=False)
    message = str(not_connected(address).error)
    assert f"cannot connect to {address}" in message
    assert advice in message
