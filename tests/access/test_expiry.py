"""When certificates expire, and what happens to their connections then."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import grpc.aio
import pytest
import trustme
from cryptography import x509

from chaos.eventually import eventually
from ddq.access import AccessControl, control
from ddq.access.certificates import expire_time_s
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceStub
from tests.access.test_tls import server_settings
from tests.support.access import AccessFile, bearer
from tests.support.certificates import authority
from tests.support.server import serving


@pytest.mark.parametrize("year", [2027, 2049, 2050, 2999])
def test_the_time_is_that_of_the_first_certificate(year: int) -> None:
    end = datetime(year, 2, 28, 23, 59, 58, tzinfo=UTC)
    made = trustme.CA().issue_cert("localhost", not_after=end)
    pem = "\n".join(blob.bytes().decode() for blob in made.cert_chain_pems)
    assert x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc == end
    assert expire_time_s(f"a comment\n{pem}\n") == end.timestamp()


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----"])
def test_a_file_without_a_certificate_is_an_error(text: str) -> None:
    with pytest.raises(ValueError, match="not found"):
        expire_time_s(text)


@pytest.mark.parametrize("known_by", ["authority", "entry", "token"])
async def test_an_expired_certificate_loses_its_open_connection(
    store_server, tmp_path, monkeypatch, known_by
):
    settings, access = server_settings(tmp_path, mutual=True), AccessFile(tmp_path)
    access.certificate("dns:app.test", "*:all")
    options = {
        "timeout": 40,
        "metadata": bearer(access.token("*:all")) if known_by == "token" else (),
    }
    if known_by != "authority":
        settings = access.settings(settings)
    made = AccessControl.of(settings)
    monkeypatch.setattr(AccessControl, "of", lambda _: made)
    cert, key = authority().issue("app.test").write(tmp_path, "app")
    credentials = grpc.ssl_channel_credentials(
        authority().write(tmp_path).read_bytes(), key.read_bytes(), cert.read_bytes()
    )
    enqueue = pb.EnqueueRequest(topic="t", task={"delay": timedelta(hours=1)})
    async with (
        serving(store_server, settings) as server,
        grpc.aio.secure_channel(
            server.address, credentials, [("grpc.enable_http_proxy", 0)]
        ) as channel,
    ):
        queue = DelayQueueServiceStub(channel)
        await queue.Enqueue(enqueue, **options)
        poll = queue.Retrieve(pb.RetrieveRequest(topics=["t"], wait={"seconds": 30}), **options)
        stream, calls = queue.StreamRetrieve(**options), queue.StreamCalls(**options)
        await stream.write(pb.StreamRetrieveRequest(subscribe={"topics": ["t"]}))
        assert (await calls.read()).accepted
        await eventually(lambda: sum(bool(call.topics) for call in made._waiting) == 2, None)

        later_s = expire_time_s(cert.read_text()) + 1
        monkeypatch.setattr(control, "time", SimpleNamespace(time=lambda: later_s))

        reading = asyncio.gather(read_all(stream), return_exceptions=True)
        for call in (queue.Enqueue(enqueue, **options), poll, stream):
            assert await call.code() == grpc.StatusCode.UNAUTHENTICATED
            assert "certificate of this connection has expired" in await call.details()
        await reading
        await calls.write(
            pb.StreamCallsRequest(method="Enqueue", request=enqueue.SerializeToString())
        )
        assert (await calls.read()).status.code == grpc.StatusCode.UNAUTHENTICATED.value[0]


async def read_all(stream):
    return [message async for message in stream]
