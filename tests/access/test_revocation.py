"""Tokens and certificates at a running server: new ones, revoked ones, and calls that wait."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from google.rpc import code_pb2

from chaos.eventually import eventually
from ddq.access import AccessControl, control
from ddq.access.files import signature
from ddq.client import Access, Client
from ddq.errors import PermissionDenied, Unauthenticated
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc
from ddq.v1 import task_pb2
from ddq.worker import Job, Worker
from tests.support.access import AccessFile, bearer
from tests.support.certificates import authority, server_pair
from tests.support.rpc import DEADLINE_S, Carried
from tests.support.server import serving
from tests.support.store import StoreServer


@dataclass
class Guarded:
    """A server with an access file."""

    address: str
    control: AccessControl
    access: AccessFile
    queue: Any

    async def read_again(self) -> None:
        """Returns when the server has read the file as it is now."""
        await eventually(lambda: self.control._signature == signature(self.access.path), None)

    async def has_waiting(self, count: int) -> None:
        """Returns when so many calls wait at the server."""
        await eventually(
            lambda: sum(bool(call.topics) for call in self.control._waiting) >= count, None
        )


@pytest.fixture
def access(tmp_path: Path) -> AccessFile:
    return AccessFile(tmp_path)


@pytest.fixture
async def server(
    store_server: StoreServer, access: AccessFile, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Guarded]:
    made = AccessControl.of(access.settings())
    assert made is not None
    monkeypatch.setattr(AccessControl, "of", lambda _settings: made)
    async with serving(store_server, access.settings()) as running:
        yield Guarded(running.address, made, access, running.queue)


async def test_a_new_token_is_known_and_a_revoked_one_is_not(
    server: Guarded, access: AccessFile
) -> None:
    assert control.CHECK_INTERVAL_S < 1
    token = access.token("mail:all")
    await server.read_again()
    async with Client(server.address, access=Access(token=token)) as client:
        await client.enqueue("mail", b"x")
        with pytest.raises(PermissionDenied, match="needs the scope other:produce"):
            await client.enqueue("other", b"x")
        access.revoke(token)
        await server.read_again()
        with pytest.raises(Unauthenticated, match="revoked"):
            await client.stats("mail")


@pytest.mark.parametrize("how", ["stream", "wait"])
async def test_a_revocation_ends_a_call_that_waits(
    server: Guarded, access: AccessFile, how: str
) -> None:
    token, other = access.token("mail:all"), access.token("mail:all")
    await server.read_again()
    async with (
        Client(server.address, access=Access(token=token)) as client,
        Client(server.address, access=Access(token=other)) as untouched,
    ):
        await client.create_topic("mail")

        async def waits(client: Client) -> Any:
            if how == "wait":
                return await client.retrieve("mail", wait=timedelta(seconds=50))
            async with client.stream_retrieve("mail") as stream:
                stream.add_credit(1)
                return await stream.read()

        ended = asyncio.create_task(waits(client))
        stays = asyncio.create_task(waits(untouched))
        await server.has_waiting(2)
        access.revoke(token)
        with pytest.raises(Unauthenticated):
            await ended
        await untouched.enqueue("mail", b"x")
        assert len(await stays) == 1


async def test_a_revocation_hides_no_outcome_of_a_carried_call(
    server: Guarded, access: AccessFile, store_server: StoreServer
) -> None:
    token = access.token("mail:all")
    await server.read_again()
    async with Client(server.address, access=Access(token=token)) as client:
        await client.create_topic("mail")
    stream, store = Carried(server.queue, metadata=bearer(token)), store_server.sync
    await stream.open()
    store.client_pause(30_000, all=False)
    request = pb.EnqueueRequest(topic="mail", task=task_pb2.TaskSpec(id="a"))
    asked = asyncio.create_task(stream.ask("Enqueue", request))
    await eventually(lambda: any("b" in each["flags"] for each in store.client_list()), None)
    access.revoke(token)
    await server.read_again()
    store.client_unpause()
    assert not (await asked).HasField("status")
    # The stream stays, and permits nothing.
    assert (await stream.ask("Enqueue", request)).status.code == code_pb2.UNAUTHENTICATED


async def test_a_narrower_scope_ends_a_stream_of_another_topic(
    server: Guarded, access: AccessFile
) -> None:
    token = access.token("mail:all")
    await server.read_again()
    async with Client(server.address, access=Access(token=token)) as client:
        await client.create_topic("mail")
        async with client.stream_retrieve("mail") as stream:
            stream.add_credit(1)
            reading = asyncio.create_task(stream.read())
            await server.has_waiting(1)
            access.narrow("other:consume")
            with pytest.raises(PermissionDenied, match="mail:consume"):
                await reading


async def test_a_request_that_arrives_after_the_revocation_is_refused(
    server: Guarded, access: AccessFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client could begin calls while it may, and send their requests later."""
    token = access.token("mail:all")
    await server.read_again()
    known: list[Any] = []

    def noted(context: Any) -> Any:
        known.append(AccessControl.caller(server.control, context))
        return known[-1]

    monkeypatch.setattr(server.control, "caller", noted)
    async with grpc.aio.insecure_channel(server.address) as channel:
        # The same on the wire as a unary call.
        begin: Any = channel.stream_unary(  # type: ignore[call-arg]
            "/ddq.v1.DelayQueueService/Enqueue",
            request_serializer=pb.EnqueueRequest.SerializeToString,
        )
        call = begin(metadata=bearer(token), timeout=DEADLINE_S)
        await eventually(lambda: known, None)
        access.revoke(token)
        await server.read_again()
        await call.write(pb.EnqueueRequest(topic="mail"))
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.UNAUTHENTICATED


async def test_a_stream_that_subscribes_after_its_scope_was_narrowed_is_refused(
    server: Guarded, access: AccessFile
) -> None:
    token = access.token("mail:all")
    await server.read_again()
    async with grpc.aio.insecure_channel(server.address) as channel:
        stub: Any = queue_grpc.DelayQueueServiceStub(channel)
        call = stub.StreamRetrieve(metadata=bearer(token), timeout=DEADLINE_S)
        await eventually(lambda: server.control._waiting, None)
        access.narrow("other:consume")
        await server.read_again()
        request = pb.StreamRetrieveRequest(add_credit_tasks=1, add_credit_bytes=1)
        request.subscribe.topics.append("mail")
        await call.write(request)
        assert await call.code() is grpc.StatusCode.PERMISSION_DENIED


async def test_a_stream_ends_when_its_token_expires(
    server: Guarded, access: AccessFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    end_s = int(time.time()) + 1_000
    token = access.token("mail:all", expires_s=end_s)
    await server.read_again()
    async with Client(server.address, access=Access(token=token)) as client:
        await client.create_topic("mail")
        async with client.stream_retrieve("mail") as stream:
            stream.add_credit(1)
            reading = asyncio.create_task(stream.read())
            await server.has_waiting(1)
            monkeypatch.setattr("ddq.access.control.time.time", lambda: float(end_s))
            with pytest.raises(Unauthenticated, match="expired"):
                await reading


@pytest.mark.parametrize(
    "broken", ["{", '{"version": 1, "entries": [{"id": "a", "scopes": [{"mail": "all"}]}]}']
)
async def test_a_broken_file_leaves_in_effect_what_was_before(
    server: Guarded, access: AccessFile, caplog: pytest.LogCaptureFixture, broken: str
) -> None:
    token = access.token("mail:all")
    await server.read_again()
    good = access.path.read_text()
    access.path.write_text(broken)
    await eventually(lambda: "stay in effect" in caplog.text, None)
    async with Client(server.address, access=Access(token=token)) as client:
        await client.enqueue("mail", b"x")
        access.path.write_text(good)
        access.revoke(token)
        await server.read_again()
        with pytest.raises(Unauthenticated):
            await client.stats("mail")


async def test_a_worker_and_a_token_file_that_is_replaced(
    server: Guarded, access: AccessFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ddq.client.access.TOKEN_CHECK_S", 0.0)
    first, second = access.token("mail:all"), access.token("mail:all")
    await server.read_again()
    file = tmp_path / "token"
    file.write_text(f"{first}\n")
    async with Client(server.address, access=Access(token_file=str(file))) as client:
        await client.enqueue("mail", b"x")
        file.write_text(f"{second}\n")
        access.revoke(first)
        await server.read_again()
        done: list[bytes] = []

        async def handle(job: Job) -> None:
            done.append(job.payload)

        await Worker(client, "mail", handle, max_jobs=1).run()
        assert done == [b"x"]


async def test_a_worker_whose_token_is_revoked_ends(server: Guarded, access: AccessFile) -> None:
    token = access.token("mail:all")
    await server.read_again()
    async with Client(server.address, access=Access(token=token)) as client:
        await client.create_topic("mail")

        async def handle(_job: Job) -> None:
            pass

        running = asyncio.create_task(Worker(client, "mail", handle).run())
        access.revoke(token)
        with pytest.raises(Unauthenticated):
            await running


async def test_a_certificate_is_an_identity_over_a_real_connection(
    store_server: StoreServer, tmp_path: Path, access: AccessFile
) -> None:
    ca = authority().write(tmp_path)
    cert, key = server_pair().write(tmp_path, "server")
    access.certificate("dns:worker-1", "mail:produce")
    token = access.token("other:produce")
    settings = replace(
        access.settings(),
        tls_server_cert=str(cert), tls_server_key=str(key), tls_client_ca=str(ca),
    )  # fmt: skip

    def client_of(name: str, token: str | None = None) -> Client:
        own, own_key = authority().issue(name).write(tmp_path, name)
        mine = Access(tls_ca=str(ca), tls_cert=str(own), tls_key=str(own_key), token=token)
        return Client(running.address, access=mine)

    async with serving(store_server, settings, scheduler=False) as running:
        async with client_of("worker-1") as worker:
            await worker.enqueue("mail", b"x")
            with pytest.raises(PermissionDenied, match="certificate dns:worker-1"):
                await worker.enqueue("other", b"x")
        async with client_of("worker-2") as stranger:
            with pytest.raises(Unauthenticated, match="dns:worker-2"):
                await stranger.enqueue("mail", b"x")
        async with client_of("worker-2", token) as with_token:
            await with_token.enqueue("other", b"x")
