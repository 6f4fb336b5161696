"""Search, and actions on a selection."""

from datetime import timedelta

from ddq.client import Access, Client, TaskState
from ddq.errors import PermissionDenied
from tests.support.access import AccessFile
from tests.support.console import console
from tests.support.server import serving


async def bury(client, ids):
    await client.create_topic("jobs", shards=4)
    for task_id in ids:
        await client.enqueue("jobs", b"x", task_id=task_id)
        (lease,) = await client.retrieve("jobs", wait=timedelta(seconds=30))
        await client.nack(lease, dead_letter=True)


async def test_a_selection_changes_only_its_dead_tasks_and_names_the_others(store_server):
    async with (
        serving(store_server) as server,
        Client(server.address) as client,
        console(server.address) as visitor,
    ):
        await bury(client, "abc")
        await client.enqueue("jobs", task_id="alive", delay=timedelta(hours=1))
        for action, task_id in (("/dead/redrive", "a"), ("/dead/delete", "b")):
            assert (await visitor.post(action, {"topic": "jobs"})).status == 400
            reply = await visitor.post(
                action, [("topic", "jobs"), ("id", "alive"), ("id", task_id)]
            )
            assert reply.status == 409
            assert "1 of 2 tasks" in reply.body
            assert "alive: " in reply.body
        assert [task.id async for task in client.list_dead("jobs")] == ["c"]
        assert (await client.get_task("jobs", "alive")).state is TaskState.SCHEDULED
        assert (await visitor.get("/task/payload?topic=jobs&id=b")).status == 404


async def test_search_and_download_keep_to_the_topics_of_the_token(
    store_server, tmp_path, monkeypatch
):
    access = AccessFile(tmp_path)
    admin, narrow = Access(token=access.token("*:all")), access.token("jobs:read")
    async with (
        serving(store_server, access.settings()) as server,
        Client(server.address, access=admin) as client,
        console(server.address) as visitor,
    ):
        for topic in ("jobs", "payroll"):
            await client.enqueue(topic, b"x", task_id="a")
        await visitor.post("/sign-in", {"token": narrow})
        found = await visitor.get("/search?id=+a+&topic=jobs")
        assert found.headers["location"] == "/task?topic=jobs&id=a"
        for page in ("/search?id=a", "/search?id=a&topic=payroll"):
            assert (await visitor.get(page)).headers["location"] == "/task?topic=jobs&id=a"
        assert (await visitor.get("/task/payload?topic=payroll&id=a")).status == 403

        def as_in_0_10(*_, **__):
            raise PermissionDenied("listing topics needs the scope *:read")

        monkeypatch.setattr(Client, "list_topics", as_in_0_10)
        assert "open a topic and search there" in (await visitor.get("/search?id=a")).body
        assert "Could not search payroll" in (await visitor.get("/search?id=a&topic=payroll")).body
