"""Calls, keys, deadlines and the retention of dead tasks on the console's pages."""

import html
import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from chaos.eventually import eventually
from ddq.client import Access, Client, OnConflict, TaskState
from ddq.errors import Unimplemented
from ddq.ops.diagnosis import summaries
from tests.console.test_console import HOSTILE, words
from tests.console.test_operations import bury
from tests.support.access import AccessFile
from tests.support.console import console
from tests.support.server import serving

HOUR, WAIT = timedelta(hours=1), timedelta(seconds=30)
KEY = {"topic": "jobs", "key": "order-7"}


@pytest.fixture
async def client(server):
    async with Client(server.address) as made:
        yield made


@pytest.fixture
async def visitor(server):
    async with console(server.address) as made:
        yield made


async def follow(visitor, action, form):
    reply = await visitor.post(action, form)
    assert reply.status == 303, words(reply)
    return await visitor.get(reply.headers["location"])


async def test_rows_and_the_task_page_show_call_options_and_snooze_reason(client, visitor):
    call = json.dumps({"function": "remind", "arguments": {"to": "Ада"}}).encode()
    await client.enqueue("jobs", call, task_id="a", key="order-7", expire_after=2 * HOUR)
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    await client.snooze(lease, delay=HOUR, reason="rate limit")
    deadline = (await client.get_task("jobs", "a")).deadline
    for page in ("/topic?name=jobs", "/task?topic=jobs&id=a"):
        body = html.unescape((await visitor.get(page)).body)
        for part in ("remind", 'to="Ада"', "key=order-7", "rate limit", f"{deadline:%F %T}"):
            assert part in body, page


async def test_a_successor_is_shown_and_a_cancel_removes_it(client, visitor):
    await client.enqueue("jobs", task_id="a")
    await client.retrieve("jobs", wait=WAIT, lease=timedelta(minutes=5))
    await client.enqueue("jobs", task_id="a", on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW)
    assert "when this lease ends" in words(await visitor.get("/task?topic=jobs&id=a"))
    page = await follow(visitor, "/task/cancel", {"topic": "jobs", "id": "a"})
    assert "it had started and may still finish" in words(page)
    assert "when this lease ends" not in words(await visitor.get("/task?topic=jobs&id=a"))


async def test_hostile_calls_and_keys_stay_text(client, visitor):
    text = HOSTILE + "\ud800"
    call = json.dumps({"function": text, "arguments": {text: text}}).encode()
    await client.enqueue("jobs", call, task_id="a", key=HOSTILE, delay=HOUR)
    for page in ("/topic?name=jobs", "/task?topic=jobs&id=a"):
        reply = await visitor.get(page)
        assert "\\u{d800}" in reply.body
        assert "<script>alert" not in reply.body
        assert "\u202e" not in reply.body


async def test_cancel_all_reports_cancelled_and_running_tasks(client, visitor):
    await client.create_topic("jobs", shards=4)
    await client.enqueue("jobs", task_id="running", key="order-7")
    await client.retrieve("jobs", wait=WAIT, lease=timedelta(minutes=5))
    for task_id, key in (("a", "order-7"), ("b", "order-7"), ("other", "order-70")):
        await client.enqueue("jobs", task_id=task_id, key=key, delay=HOUR)
    found = (await visitor.get("/search?id=order-7")).headers["location"]
    assert found == "/topic?name=jobs&key=order-7"
    assert (await visitor.get(found)).body.count('<th scope="row">') == 3
    page = await follow(visitor, "/topic/cancel-key", KEY)
    assert "Tasks cancelled: 3. Of these, 1 had started" in words(page)
    page = await follow(visitor, "/topic/cancel-key", KEY | {"revoke_lease": "yes"})
    assert "Tasks cancelled: 1. Of these, 1 had started" in words(page)
    assert (await visitor.post("/topic/cancel-key", {"topic": "jobs"})).status == 400
    assert (await client.get_task("jobs", "other")).state is TaskState.SCHEDULED


async def test_expired_tasks_are_told_from_failed_ones(client, visitor):
    await client.enqueue("jobs", task_id="failed", expire_after=HOUR)
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    await client.nack(lease, error="expired", dead_letter=True)
    past = datetime.now(UTC) - 2 * HOUR
    await client.enqueue("jobs", task_id="late", due=past, expire_after=HOUR)

    async def has_expired():
        return (await client.get_task("jobs", "late")).state is TaskState.DEAD

    await eventually(has_expired, 30)
    page = await visitor.get("/topic?name=jobs&view=dead")
    assert page.body.count('"badge warn">expired') == 1
    assert "1 failed and 1 expired" in words(page)
    assert "The deadline passed" in words(await visitor.get("/task?topic=jobs&id=late"))
    assert "Last error" in words(await visitor.get("/task?topic=jobs&id=failed"))


def test_a_task_that_failed_before_its_deadline_counts_as_expired():
    now = datetime.now(UTC)
    task = SimpleNamespace(state=TaskState.DEAD, deadline=now, update_time=now)
    task.last_error = "expired; last failure: declined"
    assert summaries.has_expired(task)
    task.last_error = "expired card"
    assert not summaries.has_expired(task)


async def test_all_dead_tasks_are_deleted_and_the_retention_is_set(client, visitor):
    await bury(client, "abc")
    await client.enqueue("jobs", task_id="alive", delay=HOUR)
    page = await follow(visitor, "/topic/delete-dead", {"topic": "jobs"})
    assert "Dead tasks deleted: 3." in words(page)
    assert (await client.get_task("jobs", "alive")).state is TaskState.SCHEDULED
    form = {"topic": "jobs", "unit": "hours"}
    for hours, text in ((36, "purged after 1d12h"), (0, "kept until")):
        page = await follow(visitor, "/topic/retention", form | {"amount": hours})
        assert text in words(page)
        assert (await client.get_topic("jobs")).settings.dead_retention == hours * HOUR
    for amount in ("", "-1", "1e10", "1e300"):
        assert (await visitor.post("/topic/retention", form | {"amount": amount})).status == 400


async def test_a_form_without_one_clear_value_changes_nothing(client, visitor):
    due_time = (await client.enqueue("jobs", task_id="a", delay=HOUR)).due_time
    task = {"topic": "jobs", "id": "a", "unit": "hours"}
    for action, fields in (
        ("/task/reschedule", {}),
        ("/task/reschedule", {"due": "2030-01-01T09:00"}),
        ("/task/reschedule", {"due": "0001-01-01T00:00+02:00"}),
        ("/task/reschedule", {"due": "2030-01-01T09:00Z", "amount": "1"}),
        ("/topic/limits", {}),
        ("/topic/limits", {"max_tasks": "0.5"}),
        ("/topic/limits", {"max_bytes": "5"}),
        ("/topic/limits", {"max_leased": "1e13"}),
    ):
        assert (await visitor.post(action, task | fields)).status == 400, fields
    assert (await client.get_task("jobs", "a")).due_time == due_time
    assert (await client.get_topic("jobs")).revision == 1


async def test_a_method_that_the_server_lacks_shows_its_remedy(visitor, monkeypatch):
    async def reject(*_, **__):
        raise Unimplemented("Method not found!")

    monkeypatch.setattr(Client, "cancel_by_key", reject)
    assert "upgrade the servers" in words(await visitor.post("/topic/cancel-key", KEY))


async def test_a_read_token_lists_a_key_and_changes_nothing(store_server, tmp_path):
    access = AccessFile(tmp_path)
    admin, reader = Access(token=access.token("*:all")), access.token("jobs:read")
    async with (
        serving(store_server, access.settings()) as server,
        Client(server.address, access=admin) as client,
        console(server.address) as visitor,
    ):
        await client.enqueue("jobs", task_id="a", key="order-7", delay=HOUR)
        await visitor.post("/sign-in", {"token": reader})
        for action in ("/topic/cancel-key", "/topic/delete-dead", "/topic/retention"):
            reply = await visitor.post(action, KEY | {"amount": "1", "unit": "days"})
            assert reply.status == 403
        assert "id=a" in (await visitor.get("/topic?name=jobs&key=order-7")).body
