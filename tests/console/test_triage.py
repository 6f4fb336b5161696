"""The console's dead tasks: their order, their summary, and actions on a group."""

import asyncio
import html
import re
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest

from ddq.client import Access, Client, SyncClient, TaskState
from ddq.errors import InvalidArgument
from ddq.ops.console import triage_pages
from tests.console.test_console import words
from tests.support.access import AccessFile
from tests.support.console import console
from tests.support.dead import bury, call_of, fail
from tests.support.server import serving

DEAD = {f"t{n}": (call_of("fg"[n % 2]), f"Bad: <b>{n}") for n in range(6)}


@pytest.fixture
async def scene(store_server):
    async with serving(store_server) as server, console(server.address) as visitor:
        with SyncClient(server.address) as client:
            await asyncio.to_thread(client.create_topic, "jobs", shards=4)
            for task_id, task in DEAD.items():
                await asyncio.to_thread(bury, client, "jobs", {task_id: task})
            async with Client(server.address) as reader:
                yield visitor, client, reader


async def scan(visitor, **query):
    """Open a summary, wait for its scan, and return the page and the fields of its address."""
    address = (await visitor.get(f"/dead/summary?{urlencode({'topic': 'jobs'} | query)}")).headers[
        "location"
    ]
    while "<progress" in (page := await visitor.get(address)).body:
        pass
    return page, dict(parse_qsl(urlsplit(address).query))


def link(page, text):
    return html.unescape(re.search(f'href="([^"]*)"[^>]*>{text}', page.body)[1])


def shown_ids(page):
    return re.findall(r"<bdi>(t\d)</bdi>", page.body)


async def test_dead_tasks_are_paged_newest_first(scene, monkeypatch):
    visitor, _, reader = scene
    monkeypatch.setattr("ddq.ops.console.pages.TASKS_PER_PAGE_COUNT", 4)
    first = await visitor.get("/topic?name=jobs&view=dead")
    found = shown_ids(first) + shown_ids(await visitor.get(link(first, "Next page")))
    times = {task.id: task.update_time async for task in reader.list_dead("jobs")}
    assert sorted(found) == list(DEAD)
    assert found == sorted(found, key=times.get, reverse=True)
    assert "Newest first." in words(first)
    with pytest.raises(InvalidArgument, match="give the state too"):
        await reader.tasks_page("jobs", key="k", newest_first=True)


@pytest.mark.parametrize(("action", "verb"), [("delete", "deleted"), ("redrive", "redriven")])
async def test_an_action_changes_only_unchanged_tasks_of_its_group(scene, action, verb):
    visitor, client, reader = scene
    page, fields = await scan(visitor, function="f", error="Bad: <b><*>")
    assert sorted(shown_ids(page)) == ["t0", "t2", "t4"]
    assert f"{action.capitalize()} 3 tasks?" in words(page)
    assert "Bad: <b>" not in page.body
    await reader.redrive("jobs", ["t0"])
    await asyncio.to_thread(fail, client, "jobs", {"t0": "something else"})
    address = f"/dead/{action}-matches"
    for wrong in ({"count": "2"}, {"scan": "x"}, {"function": "", "error": "", "count": "6"}):
        assert (await visitor.post(address, fields | {"count": "3"} | wrong)).status == 400
    done = await visitor.post(address, fields | {"count": "3"})
    after = await visitor.get(done.headers["location"])
    assert f"{verb}: 2. Skipped, because they have changed since the scan: 1." in words(after)
    assert "<bdi>f</bdi>" not in after.body
    assert {task.id async for task in reader.list_tasks("jobs", TaskState.DEAD)} == {
        "t0",
        "t1",
        "t3",
        "t5",
    }


async def test_a_long_action_shows_its_progress_and_continues(scene, monkeypatch):
    visitor, _, reader = scene
    monkeypatch.setattr(triage_pages, "STEP_S", 0)
    monkeypatch.setattr("ddq.ops.diagnosis.triage._BATCH_COUNT", 2)
    _, fields = await scan(visitor, function="g")
    page = await visitor.post("/dead/delete-matches", fields | {"count": "3"})
    assert "Deleted 2 of 3 tasks." in words(page)
    form = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.body))
    done = await visitor.post("/dead/delete-matches", form, hx_request="true")
    assert "Dead tasks deleted: 3." in words(await visitor.get(done.headers["hx-redirect"]))
    assert {task.id async for task in reader.list_dead("jobs")} == {"t0", "t2", "t4"}


async def test_a_scan_stops_at_its_limit_and_can_be_continued(scene, monkeypatch):
    visitor, *_ = scene
    monkeypatch.setattr(triage_pages, "SCAN_DEFAULT_COUNT", 2)
    monkeypatch.setattr(triage_pages, "SCAN_MAX_COUNT", 4)
    page, _ = await scan(visitor)
    assert "only the newest 2 of 6 dead tasks" in words(page)
    more = link(page, "Scan 2 more")
    while "<progress" in (page := await visitor.get(more)).body:
        pass
    assert "newest 4 of 6 dead tasks. To scan all, run ddq dead summary jobs" in words(page)


async def test_a_scan_is_not_shown_to_a_token_of_another_topic(store_server, tmp_path):
    access = AccessFile(tmp_path)
    admin, other = access.token("*:all"), access.token("mail:all")
    async with (
        serving(store_server, access.settings()) as server,
        console(server.address) as visitor,
        Client(server.address, access=Access(token=admin)) as client,
    ):
        await client.create_topic("jobs")
        await client.create_topic("mail")
        await visitor.post("/sign-in", {"token": admin})
        _, fields = await scan(visitor)
        await visitor.post("/sign-in", {"token": other})
        for name, status in (("jobs", 403), ("mail", 303)):
            reply = await visitor.get(f"/dead/summary?{urlencode(fields | {'topic': name})}")
            assert reply.status == status
