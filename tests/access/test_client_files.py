"""A client's token and certificate files: as people save them, and replaced while it runs."""

import asyncio
import ssl

import pytest

from chaos.eventually import eventually
from ddq.client import Access, AccessError, Client
from ddq.errors import NotConnected, Unauthenticated
from tests.access.test_tls import server_settings
from tests.support.access import AccessFile
from tests.support.certificates import Pair, authority
from tests.support.server import serving


def files(folder, pair, **more):
    cert, key = pair.write(folder, "client")
    ca = authority().write(folder)
    return Access(tls_ca=str(ca), tls_cert=str(cert), tls_key=str(key), **more)


async def test_byte_order_marks_and_crlf(store_server, tmp_path):
    entries = AccessFile(tmp_path)
    (tmp_path / "token").write_text(entries.token("*:all") + "\n")
    access = files(tmp_path, authority().issue("a.test"), token_file=str(tmp_path / "token"))
    for name in ("token", "ca.pem", "client.pem", "client.key"):
        path = tmp_path / name
        path.write_text("\ufeff" + path.read_text(), encoding="utf-8", newline="\r\n")
    settings = entries.settings(server_settings(tmp_path, mutual=True))
    async with (
        serving(store_server, settings) as server,
        Client(server.address, access=access) as client,
    ):
        assert (await client.enqueue("mail")).created


async def test_a_list_of_addresses_works_with_tls(store_server, tmp_path):
    access = Access(tls_ca=str(authority().write(tmp_path)))
    async with (
        serving(store_server, server_settings(tmp_path)) as server,
        Client(f"ipv4:{server.address},{server.address}", access=access) as client,
    ):
        await client.connect()
        assert (await client.enqueue("mail")).created


def test_files_that_are_not_usable_pem_are_named(tmp_path):
    pair = authority().issue("a.test")
    for bad, words in (
        (Pair(ssl.PEM_cert_to_DER_cert(pair.cert.decode()), pair.key), "tls_cert.*PEM"),
        (Pair(pair.cert, pair.cert), "tls_key.*no private key"),
        (Pair(pair.cert, pair.key.replace(b" EC ", b" ENCRYPTED ")), "passphrase"),
    ):
        with pytest.raises(AccessError, match=words):
            files(tmp_path, bad).credentials()


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["expired", "wrong key"])
async def test_a_waiting_call_connects_with_a_renewed_certificate(store_server, tmp_path, problem):
    good, expired = authority().issue("a.test"), authority().issue("a.test", expired=True)
    access = files(tmp_path, expired if problem == "expired" else Pair(good.cert, expired.key))
    async with (
        serving(store_server, server_settings(tmp_path, mutual=True)) as server,
        Client(server.address, access=access) as first,
        first.duplicate() as client,
    ):
        call = asyncio.create_task(client.enqueue("mail"))
        with pytest.raises(NotConnected, match="tls_key" if problem == "wrong key" else None):
            await client.connect()
        good.write(tmp_path, "client")
        assert (await call).created


async def test_a_rejected_certificate_is_replaced_on_an_open_connection(store_server, tmp_path):
    entries = AccessFile(tmp_path)
    entries.certificate("dns:new.test", "*:all")
    access = files(tmp_path, authority().issue("old.test"))
    settings = entries.settings(server_settings(tmp_path, mutual=True))
    async with (
        serving(store_server, settings) as server,
        Client(server.address, access=access) as client,
        client.duplicate() as reader,
        reader.stream_retrieve("mail") as stream,
    ):
        await reader.connect()
        with pytest.raises(Unauthenticated):
            await client.enqueue("mail")
        authority().issue("new.test").write(tmp_path, "client")
        await client.enqueue("mail", task_id="a")
        stream.add_credit(1)
        assert [lease.id for lease in await stream.read()] == ["a"]
        await eventually(lambda: not client._connection._draining, None)


async def test_an_open_stream_survives_token_rotation(store_server, tmp_path):
    entries, path = AccessFile(tmp_path), tmp_path / "token"
    old, new = entries.token("*:all"), entries.token("*:all")
    path.write_text(old)
    async with (
        serving(store_server, entries.settings()) as server,
        Client(server.address, access=Access(token_file=str(path))) as client,
        client.stream_retrieve("mail") as stream,
    ):
        stream.add_credit(2)
        await client.enqueue("mail")
        await stream.read()
        subscription = stream._subscription
        path.write_text(new)
        entries.revoke(old)
        await eventually(lambda: stream._subscription is not subscription, None)
        await client.enqueue("mail", task_id="after")
        assert [lease.id for lease in await stream.read()] == ["after"]
