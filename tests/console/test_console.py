"""The console over HTTP: who sees what, what it refuses, and that tasks cannot write its pages."""

from __future__ import annotations

import asyncio
import re
import ssl
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest

from chaos.eventually import eventually
from ddq.client import Access, Client, TopicSettings
from ddq.config import Settings, StartupError
from ddq.ops.console.security import HEADERS
from ddq.ops.console.server import ConsoleOptions, run_console
from tests.support.access import AccessFile
from tests.support.certificates import Pair, authority, server_pair
from tests.support.console import Reply, Visitor, console
from tests.support.server import RunningServer, serving
from tests.support.store import StoreServer

TIMEOUT_S = 20.0
HOSTILE = "../<script>alert(1)</script>\u202e\"'&{{ 7 ** 7 }}"
PAGES = (
    "/",
    "/topic?name=jobs",
    "/topic?name=jobs&key=k",
    "/task?topic=jobs&id=a",
    "/task/history?topic=jobs&id=a",
    "/task/payload?topic=jobs&id=a",
    "/task/result?topic=jobs&id=a",
    "/search?id=a",
    "/dead/summary?topic=jobs",
    "/store",
    "/workers",
)
ACTIONS = (
    "/task/cancel",
    "/task/reschedule",
    "/task/redrive",
    "/task/delete",
    "/topic/redrive",
    "/topic/delete-dead",
    "/topic/cancel-key",
    "/topic/retention",
    "/topic/limits",
    "/topic/pause",
    "/topic/resume",
    "/dead/redrive",
    "/dead/delete",
    "/dead/redrive-matches",
    "/dead/delete-matches",
)
JOB = {"topic": "jobs", "id": "a"}
LATER = JOB | {"amount": "1", "unit": "hours", "max_tasks": "5"}


def words(reply: Reply) -> str:
    """The text of a page, without its marks."""
    return " ".join(re.sub(r"<[^>]*>", " ", reply.body).split())


LINK = "/task?topic=jobs&id=a"


async def test_without_a_token_nothing_is_shown_or_done(
    store_server: StoreServer, tmp_path: Path
) -> None:
    access = AccessFile(tmp_path)
    token = access.token("*:all")
    async with (
        serving(store_server, access.settings()) as server,
        console(server.address) as visitor,
    ):
        async with Client(server.address, access=Access(token=token)) as client:
            await client.enqueue("jobs", b"secret", task_id="a")
            for page in PAGES:
                reply = await visitor.get(page)
                where = urlsplit(reply.headers["location"])
                assert (reply.status, where.path, reply.body) == (303, "/sign-in", "")
                kept = ("/topic?", "/task?", "/store", "/search", "/workers", "/dead/summary")
                back = [page] if page.startswith(kept) else []
                assert parse_qs(where.query).get("next", []) == back
            # Without the cookie, which a browser holds back after a link on another site.
            followed = await visitor.get("/", sec_fetch_site="cross-site")
            assert 'http-equiv="refresh"' in followed.body
            live = await visitor.get("/", hx_request="true")
            assert (live.status, live.headers["hx-refresh"]) == (401, "true")
            for action in ACTIONS:
                sent = await visitor.post(action, LATER)
                assert (sent.status, sent.headers.get("location")) == (303, "/sign-in"), sent
            assert (await client.get_task("jobs", "a")).payload == b"secret"
            for wrong, why in (("ddq_nope_nope", "the token is unknown"), ("a b", "no token")):
                refused = await visitor.post("/sign-in", {"token": wrong})
                assert refused.status == 401
                assert why in words(refused)
            assert visitor.cookie == ""
        signed_in = await visitor.post("/sign-in", {"token": f" {token}\n"})
        assert signed_in.headers["location"] == "/"
        for wanted, then in (
            (LINK, LINK), ("/store", "/store"), ("/storefront", "/"), ("/sign-out", "/"),
            ("//example.org", "/"), ("https://example.org", "/"), ("/task?id=a\r\nX: 1", "/"),
        ):  # fmt: skip
            again = await visitor.post(f"/sign-in?{urlencode({'next': wanted})}", {"token": token})
            assert again.headers["location"] == then
        assert {"HttpOnly", "SameSite=strict"} <= set(visitor.set_cookie.split("; "))
        assert token not in visitor.cookie
        assert "secret" in words(await visitor.get(LINK))
        access.revoke(token)

        async def is_signed_out() -> bool:
            return (await visitor.get("/")).status == 303

        await eventually(is_signed_out, TIMEOUT_S)


async def test_probes_are_answered_without_a_token(
    store_server: StoreServer, tmp_path: Path
) -> None:
    async with (
        serving(store_server, AccessFile(tmp_path).settings()) as server,
        console(server.address) as visitor,
    ):
        for page in ("/livez", "/readyz"):
            reply = await visitor.get(page)
            assert (reply.status, reply.body) == (200, "ok\n")


async def test_clients_that_ask_for_nothing_keep_no_others_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ddq.ops.console.server.REQUESTS_MAX_COUNT", 5)
    async with console("127.0.0.1:1") as visitor, AsyncExitStack() as silent:
        address = urlsplit(visitor.url)
        for _ in range(10):
            _, writer = await asyncio.open_connection(address.hostname, address.port)
            silent.callback(writer.close)
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nX-Endless: ")
        assert (await visitor.get("/livez")).status == 200


async def test_requests_that_are_no_http_are_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    async with console("127.0.0.1:1") as visitor:
        address = urlsplit(visitor.url)
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        writer.write(b"\x00\r\n\r\n")
        assert b" 400 " in await reader.readline()
        writer.close()
    assert caplog.text == ""


async def test_a_token_cannot_end_the_sessions_of_others(
    store_server: StoreServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ddq.ops.console.sessions.SESSIONS_MAX_COUNT", 3)
    access = AccessFile(tmp_path)
    one, other = access.token("*:all"), access.token("mail:read")
    async with (
        serving(store_server, access.settings()) as server,
        console(server.address) as visitor,
    ):
        assert (await visitor.post("/sign-in", {"token": one})).status == 303
        greedy = [Visitor(visitor.url) for _ in range(5)]
        for each in greedy:
            assert (await each.post("/sign-in", {"token": other})).status == 303
        assert (await visitor.get("/store")).status == 200
        assert (await greedy[-1].get("/store")).status == 403


async def test_a_token_shows_and_changes_what_its_scopes_allow(
    store_server: StoreServer, tmp_path: Path
) -> None:
    access = AccessFile(tmp_path)
    token = access.token("jobs:read,produce")
    async with (
        serving(store_server, access.settings()) as server,
        console(server.address) as visitor,
    ):
        async with Client(server.address, access=Access(token=token)) as client:
            await client.enqueue("jobs", task_id="a")
        assert (await visitor.post("/sign-in", {"token": token})).status == 303
        listed = await visitor.get("/")
        assert listed.status == 200
        assert 'id="topic-jobs"' in listed.body
        assert (await visitor.get("/topic?name=jobs")).status == 200
        for page in ("/topic?name=other", "/store"):
            denied = await visitor.get(page)
            assert denied.status == 403
            assert "Your token does not allow this" in words(denied)
        redriven = await visitor.post("/topic/redrive", JOB)
        assert redriven.status == 403
        assert "jobs:admin" in words(redriven)


async def test_texts_of_tasks_are_shown_as_text(store_server: StoreServer) -> None:
    async with (
        serving(store_server) as server,
        console(server.address) as visitor,
        Client(server.address) as client,
    ):
        await client.create_topic("jobs", settings=TopicSettings(journal=True))
        await client.enqueue("jobs", HOSTILE.encode(), task_id=HOSTILE, headers={HOSTILE: HOSTILE})
        (lease,) = await client.retrieve("jobs", wait=timedelta(seconds=20))
        await client.nack(lease, error=HOSTILE, dead_letter=True)
        query = urlencode({"topic": "jobs", "id": HOSTILE})
        pages = [
            await visitor.get(page)
            for page in (
                "/topic?name=jobs&view=dead",
                f"/task?{query}",
                f"/topic?name={HOSTILE[3:11]}",
            )
        ]
        for page in pages:
            assert "<script>alert" not in page.body
            assert "\u202e" not in words(page), "only a form may have it as it is"
        assert pages[1].body.count("&lt;script&gt;alert(1)&lt;/script&gt;\\u{202e}") >= 5
        assert str(7**7) not in words(pages[0])


async def test_requests_of_other_sites_are_refused(server: RunningServer) -> None:
    async with console(server.address) as visitor, Client(server.address) as client:
        await client.enqueue("jobs", task_id="a")
        host = visitor.url.split("/")[2]
        for headers in (
            {"sec_fetch_site": "cross-site"},
            {"sec_fetch_site": "same-site"},
            {"sec_fetch_site": ""},
            {"sec_fetch_site": "", "origin": "null"},
            {"sec_fetch_site": "", "origin": "http://evil.example"},
        ):
            reply = await visitor.post("/task/cancel", JOB, **headers)
            assert reply.status == 403, headers
            assert "another site" in reply.body
        # As where a site points its own name to 127.0.0.1.
        for name in ("evil.example", "127.0.0.1.evil.example", "[::1"):
            assert (await visitor.get("/", host=name)).status == 403
        assert (await visitor.get("/", host=host.replace("127.0.0.1", "localhost"))).status == 200
        assert (await client.get_task("jobs", "a")).state.name != "CANCELLED"
        own = {"sec_fetch_site": "", "origin": f"http://{host}"}
        assert (await visitor.post("/task/cancel", JOB, **own)).status == 303
        assert (await client.get_task("jobs", "a")).state.name == "CANCELLED"
        for page in ("/", "/static/console.js", "/nowhere"):
            headers = (await visitor.get(page)).headers
            assert {
                name.lower(): value for name, value in HEADERS.items()
            }.items() <= headers.items()


async def test_errors_are_pages(server: RunningServer) -> None:
    async with console(server.address) as visitor, Client(server.address) as client:
        assert "No topics yet" in words(await visitor.get("/"))
        await client.enqueue("jobs", task_id="a")
        for page, status in (
            ("/topic?name=none", 404),
            ("/topic?name=no/topic", 400),
            ("/task?topic=jobs&id=x", 404),
            ("/topic?name=jobs&page=xyz", 400),
            ("/task", 400),
            ("/nowhere", 404),
        ):
            assert (await visitor.get(page)).status == status, page
        await client.cancel("jobs", "a")
        late = await visitor.post("/task/reschedule", LATER)
        assert late.status == 409
        assert "Nothing was done" in words(late)
        for amount in ("-1", "x", "nan", "1e300"):
            form = JOB | {"amount": amount, "unit": "hours"}
            assert (await visitor.post("/task/reschedule", form)).status == 400, amount


async def test_a_console_that_others_reach_has_tls_and_tokens(
    server: RunningServer, tmp_path: Path
) -> None:
    cert, key = server_pair().write(tmp_path, "server")

    async def refusal(options: ConsoleOptions) -> str:
        def ready(_url: str) -> None:
            raise AssertionError("it has started")

        with pytest.raises(StartupError) as refused:
            await run_console(options, stop=asyncio.Event(), on_ready=ready)
        return str(refused.value)

    everywhere = ConsoleOptions("0.0.0.0:0", server.address, Access())
    assert "without TLS" in await refusal(everywhere)
    encrypted = replace(everywhere, tls_cert=str(cert), tls_key=str(key))
    assert "without tokens" in await refusal(encrypted)
    remote = replace(encrypted, address="ddq.invalid:50051")
    assert "unencrypted" in await refusal(remote)
    own = replace(remote, listen="127.0.0.1:0", access=Access(token="ddq_a_b"))
    assert "unencrypted" in await refusal(own)


async def test_no_token_is_sent_in_the_clear() -> None:
    async with console("ddq.invalid:50051") as visitor:
        refused = await visitor.post("/sign-in", {"token": "ddq_a_b"})
        assert refused.status == 401
        assert "would be sent to ddq.invalid:50051 unencrypted" in words(refused)


@pytest.mark.parametrize("with_tokens", [False, True])
async def test_a_certificate_of_the_console_opens_nothing(
    store_server: StoreServer, tmp_path: Path, *, with_tokens: bool
) -> None:
    """It is known to the server, and each browser would have its rights."""
    cert, key = server_pair().write(tmp_path, "server")
    ca = authority().write(tmp_path)
    settings = Settings(
        drain_ms=1, tls_server_cert=str(cert), tls_server_key=str(key), tls_client_ca=str(ca)
    )
    access = AccessFile(tmp_path)
    access.certificate("dns:localhost", "*:all")
    token = access.token("*:read")
    if with_tokens:
        settings = access.settings(settings)
    own = Access(tls_ca=str(ca), tls_cert=str(cert), tls_key=str(key))
    context = ssl.create_default_context(cafile=str(ca))
    async with (
        serving(store_server, settings, credentials=own.credentials()) as server,
        console(
            server.address, access=own, context=context, tls_cert=str(cert), tls_key=str(key)
        ) as visitor,
    ):
        assert visitor.url.startswith("https://")
        assert (await visitor.get("/")).headers["location"] == "/sign-in"
        refused = await visitor.post("/sign-in", {"token": "anything"})
        assert refused.status == 401
        # A server without an access file accepts whatever is given as a token.
        assert ("accepts every token" in words(refused)) is not with_tokens
        signed_in = await visitor.post("/sign-in", {"token": token})
        assert (signed_in.status == 303) is with_tokens
        if with_tokens:
            assert "Secure" in visitor.set_cookie
            assert "No topics yet" in words(await visitor.get("/"))


async def test_a_renewed_certificate_is_used(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ddq.ops.console.server.CERTIFICATE_CHECK_S", 0.01)
    old, new = server_pair(), authority().issue("127.0.0.1")
    cert, key = old.write(tmp_path, "console")
    context = ssl.create_default_context(cadata=authority().pem.decode())
    async with console(
        server.address, context=context, tls_cert=str(cert), tls_key=str(key)
    ) as visitor:
        address = urlsplit(visitor.url)

        def shown() -> str:
            return ssl.get_server_certificate((str(address.hostname), address.port or 0))

        def first(pair: Pair) -> str:
            return ssl.DER_cert_to_PEM_cert(ssl.PEM_cert_to_DER_cert(pair.cert.decode()))

        assert await asyncio.to_thread(shown) == first(old)
        # The new certificate is there before its key: until then the old one is served.
        new.write(tmp_path, "console")

        async def is_new() -> bool:
            return await asyncio.to_thread(shown) == first(new)

        await eventually(is_new, TIMEOUT_S)
        assert (await visitor.get("/")).status == 200
