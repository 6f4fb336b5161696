"""Full keys, key limits and results on the console's pages."""

import html
import re
from datetime import timedelta

from ddq.client import Access, Client, NewTask
from ddq.config import LIMITS
from tests.console.test_console import HOSTILE, words
from tests.support.access import AccessFile
from tests.support.console import console
from tests.support.server import serving

HOUR, WAIT = timedelta(hours=1), timedelta(seconds=30)
TASK, DOWNLOAD = "/task?topic=jobs&id=a", "/task/result?topic=jobs&id=a"


async def finish(client, result):
    await client.enqueue("jobs", task_id="a")
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    await client.ack(lease, result=result)
    return lease.task


async def test_a_full_key_stays_text_and_links_to_its_tasks(server):
    async with Client(server.address) as client, console(server.address) as visitor:
        await client.enqueue_batch("jobs", [NewTask(id=n, key=HOSTILE, key_limit=1) for n in "abc"])
        await client.retrieve("jobs", wait=WAIT, lease=HOUR)
        for path in ("/", "/topic?name=jobs"):
            page = await visitor.get(path)
            assert "2 tasks wait for their key" in words(page)
            assert "<script>alert" not in page.body
            assert "\u202e" not in page.body
        (link,) = re.findall(r'id="full-keys".*?href="(.*?)"', page.body, re.DOTALL)
        assert (await visitor.get(html.unescape(link))).body.count('<th scope="row">') == 3
        assert "1 at a time" in words(await visitor.get(TASK))


async def test_a_result_stays_text_and_appears_on_an_open_page(server):
    async with Client(server.address) as client, console(server.address) as visitor:
        text = HOSTILE + "x" * 9_000
        leased = await finish(client, text.encode())
        for path in (TASK, f"{TASK}&seen={leased.incarnation}.{leased.revision}"):
            body = (await visitor.get(path)).body
            assert "&lt;script&gt;alert" in body
            assert "<script>alert" not in body
            assert "\u202e" not in body
        whole = await visitor.get(DOWNLOAD)
        assert (whole.body, whole.headers["content-type"]) == (text, "application/octet-stream")


async def test_a_dropped_result_is_explained(server):
    async with Client(server.address) as client, console(server.address) as visitor:
        await finish(client, bytes(LIMITS.result_max_bytes + 1))
        assert "its result was dropped" in words(await visitor.get(TASK))
        assert (await visitor.get(DOWNLOAD)).status == 404


async def test_only_a_token_that_reads_payloads_sees_a_result(store_server, tmp_path):
    access = AccessFile(tmp_path)
    admin = Access(token=access.token("*:all"))
    scopes = {"jobs:read": True, "other:read": False, "jobs:produce,consume": False}
    tokens = {access.token(scope): may_read for scope, may_read in scopes.items()}
    async with (
        serving(store_server, access.settings()) as server,
        Client(server.address, access=admin) as client,
        console(server.address) as visitor,
    ):
        await finish(client, b"invoice-7")
        for token, may_read in tokens.items():
            visitor.cookie = ""
            await visitor.post("/sign-in", {"token": token})
            for path in (TASK, DOWNLOAD):
                reply = await visitor.get(path)
                assert reply.status == (200 if may_read else 403)
                assert ("invoice-7" in reply.body) == may_read
