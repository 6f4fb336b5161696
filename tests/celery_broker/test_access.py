"""TLS, and the scopes that the manual gives each kind of process."""

import asyncio

import pytest
from kombu.exceptions import KombuError

from ddq.config import Settings
from tests.celery_broker.site import PATIENCE_S, until
from tests.support.access import AccessFile
from tests.support.certificates import authority, server_pair
from tests.support.server import serving

pytestmark = pytest.mark.long


async def test_no_process_needs_an_administrator(site, store_server, tmp_path):
    file, ca = AccessFile(tmp_path), str(authority().write(tmp_path))
    cert, key = map(str, server_pair().write(tmp_path, "server"))
    web, worker = file.token("shop.*:produce"), file.token("shop.*:produce,consume,read")
    (tmp_path / "worker.token").write_text(worker)

    def play(address):
        url = f"ddq://{address}/shop"
        publisher = site.publisher(f"ddq://:{web}@{address}/shop", broker_use_ssl={"ca_certs": ca})
        assert web not in publisher.connection().as_uri()
        now, later = (publisher.send_task("note", [str(s)], countdown=s) for s in (0, 3_600))
        with pytest.raises(KombuError, match="read"):
            later.revoke()
        access = {"tls_ca": ca, "token": worker}
        operator = site.publisher(url, broker_transport_options={"access": access})
        operator.control.revoke(later.id)
        env = {"DDQ_TLS_CA": ca, "DDQ_TOKEN_FILE": str(tmp_path / "worker.token")}
        site.worker(url=url, env=env)
        assert [site.state(each) for each in (now, later)] == ["SUCCESS", "REVOKED"]
        assert operator.control.ping(["one@host"], timeout=PATIENCE_S)
        site.celery(
            "worker", "--pool", "solo", url=f"ddq://:{web[:-4]}aaaa@{address}/shop", env=env
        )
        until(lambda: "Unrecoverable error" in site.log)

    settings = file.settings(Settings(drain_ms=1, tls_server_cert=cert, tls_server_key=key))
    async with serving(store_server, settings) as server:
        await asyncio.to_thread(play, server.address)
