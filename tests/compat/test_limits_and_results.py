"""Key limits and results beside 0.7.0, which knows neither."""

import asyncio
import re
from datetime import timedelta
from types import SimpleNamespace

import pytest
import redis

from chaos.eventually import eventually
from ddq.cli import main
from ddq.client import Backoff, Client, TaskState
from ddq.errors import DdqError, OptionIgnored, ResultMissing, UpgradeRequired
from tests.compat.test_releases import NEW, old  # noqa: F401 - a fixture
from tests.compat.version import CLI, StepError
from tests.support.server import serving

pytestmark = pytest.mark.parametrize("old", ["ed49891f"], indirect=True)

WAIT = timedelta(seconds=30)


@pytest.fixture
async def both(old, tmp_path_factory):  # noqa: F811
    """A server and scheduler of 0.7.0, and a server of this version, on a store of format 4."""
    data = tmp_path_factory.mktemp("mixed") / "data"
    url = f"unix://{data}/valkey.sock"

    def old_command(*words):
        return asyncio.to_thread(old.run, "store", "-c", CLI, "store", *words, "--store", url)

    with old.serving(data) as (address, _), redis.Redis.from_url(url) as raw:
        async with (
            serving(SimpleNamespace(url=url), scheduler=False) as server,
            Client(server.address) as new,
            Client(address, backoff=Backoff(3_600, 3_600)) as stale,
        ):
            await stale.create_topic("jobs")
            yield SimpleNamespace(new=new, stale=stale, url=url, raw=raw, old_command=old_command)


async def store_command(url, *words):
    assert await asyncio.to_thread(main, ["store", *map(str, words), "--store", url]) == 0


async def test_no_old_process_silently_ignores_a_limit(both, tmp_path):
    for client, error in ((both.new, UpgradeRequired), (both.stale, OptionIgnored)):
        with pytest.raises(error, match="key_limit"):
            await client.enqueue("jobs", key="k", key_limit=1)
    await store_command(both.url, "check")
    (lease,) = await both.stale.retrieve("jobs", wait=WAIT)

    await store_command(both.url, "upgrade", "--yes")
    await both.new.enqueue("jobs", task_id="a", key="k", key_limit=1)
    for request in (both.stale.retrieve("jobs", wait=0 * WAIT), both.stale.ack(lease)):
        with pytest.raises(DdqError, match="use a newer ddq"):
            await request
    await store_command(both.url, "backup", tmp_path / "backup")
    with pytest.raises(StepError, match="newer ddq"):
        await both.old_command("restore", tmp_path / "backup", "--topic", "jobs", "--as", "copy")
    assert (await both.new.get_task("jobs", "a")).state is TaskState.SCHEDULED


async def test_old_processes_read_save_and_collect_a_tombstone_with_a_result(both, tmp_path):
    value = bytes(range(256)) * 256
    for task_id, first, second in (("a", both.new, both.stale), ("b", both.stale, both.new)):
        await both.new.enqueue("jobs", task_id=task_id)
        (lease,) = await both.new.retrieve("jobs", wait=WAIT)
        await first.ack(lease, result=value)
        await second.ack(lease, result=b"a retry")
    for client, task_id in ((both.stale, "a"), (both.new, "b")):
        with pytest.raises(ResultMissing):
            await client.wait("jobs", task_id, timeout_s=30)
    listed = both.stale.list_tasks("jobs", TaskState.SUCCEEDED)
    assert [(task.id, task.snooze_reason) async for task in listed] == [("a", ""), ("b", "")]

    await both.old_command("backup", tmp_path / "backup")
    await both.old_command("restore", tmp_path / "backup", "--topic", "jobs", "--as", "copy")
    assert await both.new.wait("copy", "a", timeout_s=30) == value
    both.raw.zadd("ddq:finished:{jobs}", {"a": 0})  # the retention is over
    await eventually(lambda: not both.raw.hexists("ddq:states:{jobs}", "a"), 60, "not collected")


@pytest.mark.parametrize("name", ["short", "long" * 30], ids=["short path", "long path"])
async def test_the_advice_upgrades_an_old_folder_of_ddq_dev(old, tmp_path_factory, name):  # noqa: F811
    folder = tmp_path_factory.mktemp(name)
    with old.serving(folder / "ddq-data") as (address, _):
        async with Client(address) as client:
            await client.create_topic("jobs")
    with NEW.serving(folder / "ddq-data") as (address, _):
        async with Client(address) as client:
            with pytest.raises(UpgradeRequired) as caught:
                await client.enqueue("jobs", key="k", key_limit=1)
            words = " ".join(re.findall("`(ddq store .*?|--.*?)`", caught.value.message))
            _, *arguments = words.replace("$PWD", str(folder)).split()
            assert await asyncio.to_thread(main, [*arguments, "--yes"]) == 0
            await client.enqueue("jobs", key="k", key_limit=1)
            (lease,) = await client.retrieve("jobs", wait=WAIT)
            assert lease.task.key_limit == 1
