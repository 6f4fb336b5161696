"""Commands and pages make no call for each task or topic."""

import asyncio
import re
from datetime import timedelta

import pytest

from ddq.client import Client, NewTask
from ddq.errors import Unimplemented
from tests.cli.conftest import Cli
from tests.support.console import console
from tests.support.dead import call_of
from tests.support.server import serving

COUNT = 120
NEW_REQUESTS = {"BatchGetTaskRequest", "BatchDeleteDeadTaskRequest", "DescribeTopicsRequest"}


class Scene:
    """Counts the RPCs of all clients, and the scripts of the store."""

    def __init__(self, server, client, capfd, monkeypatch):
        self.server, self.client, self.cli = server, client, Cli(capfd, server.address)
        self.requests, self.unknown = [], set()
        call = Client._call

        async def noted(client, rpc, what, method, request, *rest):
            self.requests.append(type(request).__name__)
            if type(request).__name__ in self.unknown:
                raise Unimplemented("no such method")
            return await call(client, rpc, what, method, request, *rest)

        monkeypatch.setattr(Client, "_call", noted)
        monkeypatch.setenv("DDQ_ADDRESS", server.address)

    def reset(self):
        self.requests.clear()
        self._before = self._scripts()

    def _scripts(self):
        stats = self.server.store.sync.info("commandstats")
        return sum(each["calls"] for name, each in stats.items() if "eval" in name)

    @property
    def scripts(self):
        return self._scripts() - self._before

    async def run(self, command):
        self.reset()
        return (await asyncio.to_thread(self.cli.ok, *command.split())).out


@pytest.fixture
async def scene(store_server, capfd, monkeypatch):
    async with serving(store_server) as server, Client(server.address) as client:
        await client.create_topic("jobs", shards=2)
        yield Scene(server, client, capfd, monkeypatch)


@pytest.fixture
async def tasks(scene):
    client, later = scene.client, timedelta(days=1)
    await client.enqueue_batch(
        "jobs", [NewTask(call_of("f"), id=f"d{n}", key="k") for n in range(COUNT)]
    )
    left = COUNT
    while left:
        leases = await client.retrieve("jobs", max_tasks=COUNT, wait=timedelta(seconds=20))
        await client.nack_batch(leases, error="no", dead_letter=True)
        left -= len(leases)
    await client.enqueue_batch(
        "jobs", [NewTask(call_of("f"), key="k", delay=later) for _ in range(COUNT)]
    )


@pytest.mark.usefixtures("tasks")
@pytest.mark.parametrize("is_old", [False, True], ids=["current", "0.10"])
@pytest.mark.parametrize("verb", ["redrive", "delete --yes"])
async def test_commands_about_tasks(scene, verb, is_old):
    scene.unknown = NEW_REQUESTS if is_old else set()
    for command, text, count in (
        ("list jobs -n 0", "f(text=", COUNT),
        ("list jobs --key k --payloads", "f(text=", 100),
        ("dead list jobs --function f --payloads", "f(text=", 100),
        (f"dead {verb} jobs --function f", f" {COUNT} tasks", 1),
    ):
        assert (await scene.run(command)).count(text) == count
        assert is_old or (len(scene.requests) < 10 and scene.scripts < 50), command
    assert (await scene.client.stats("jobs")).counts.dead == 0


@pytest.mark.usefixtures("tasks")
async def test_pages_about_tasks(scene):
    async with console(scene.server.address) as visitor:
        scan = (await visitor.get("/dead/summary?topic=jobs")).headers["location"]
        while "<progress" in (await visitor.get(scan)).body:
            pass
        for page in ("/topic?name=jobs", "/topic?name=jobs&key=k", f"{scan}&function=f"):
            scene.reset()
            assert (await visitor.get(page)).body.count("text=") >= 50
            assert len(scene.requests) < 12, page


@pytest.mark.parametrize("is_old", [False, True], ids=["current", "0.10"])
async def test_commands_and_pages_about_topics(scene, is_old):
    scene.unknown = NEW_REQUESTS if is_old else set()
    for number in range(20):
        await scene.client.enqueue(f"t{number}", task_id="a", key="a", delay=timedelta(days=1))
    assert len(re.findall(r"^t\d+ +1 +1 ", await scene.run("stats"), re.MULTILINE)) == 20
    assert is_old or len(scene.requests) == 2
    assert (await scene.run("workers --json")).count('"topic"') == 21
    assert is_old or len(scene.requests) == 3
    async with console(scene.server.address) as visitor:
        for page, link in (
            ("/", "name=t19"),
            ("/workers", "t19"),
            ("/search?id=a", "t19&amp;id=a"),
        ):
            scene.reset()
            assert link in (await visitor.get(page)).body
            assert is_old or len(scene.requests) < 8, page


@pytest.mark.parametrize(("key", "pages_count"), [("often", 2), ("seldom", 1), ("last", 3)])
async def test_a_key_is_listed_soonest_first_without_reading_all_of_it(scene, key, pages_count):
    keys = ["seldom" if n % 500 == 0 else "often" for n in range(3_500)] + ["last"] * 1_100
    tasks = [
        NewTask(b"", id=f"t{9_999 - n}", key=each, delay=timedelta(hours=n + 1))
        for n, each in enumerate(keys)
    ]
    await scene.client.enqueue_batch("jobs", tasks, timeout_s=120)
    shown = re.findall(r"^t\d+", await scene.run(f"list jobs --key {key} -n 5"), re.MULTILINE)
    assert shown == [task.id for task in tasks if task.key == key][:5]
    assert len(scene.requests) == pages_count
