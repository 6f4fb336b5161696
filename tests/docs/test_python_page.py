"""The examples of docs/PYTHON.md are run as they stand, or are quoted from examples/."""

from __future__ import annotations

import json
import re
import signal
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from ddq.client import Client, RetryPolicy, TaskState
from ddq.testing import make_job
from tests.support.program import line_of, program, rest_of
from tests.support.server import RunningServer
from tools.repo import ROOT

PAGE = (ROOT / "docs" / "PYTHON.md").read_text()
ADDRESS = "127.0.0.1:50051"


def example(name: str, server: RunningServer) -> str:
    found = re.findall(rf"<!-- tested: {name} -->\n```python\n(.*?)```\n", PAGE, flags=re.DOTALL)
    assert len(found) == 1, name
    return str(found[0]).replace(ADDRESS, server.address)


@pytest.fixture(autouse=True)
def _default_fork_support(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)


FORKS = """
import os, sys
sys.path.insert(0, sys.argv[1])
{prepare}
child = os.fork()
if child == 0:
    {in_child}
    from app import client
    print("child:", client().enqueue("mail", b"x", task_id="child", timeout_s=10).id)
    # As gunicorn's and Celery's children end: by the interpreter's own end.
    sys.exit(0)
print("status", os.waitpid(child, 0)[1])
{afterwards}
"""

PARENT_TOO = """
from app import client
print("parent:", client().enqueue("mail", b"x", task_id="parent").id)
client().close()
"""


async def test_the_options(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DDQ_ADDRESS", server.address)
    async with program(example("options", server)) as process:
        assert await line_of(process) == "1 0"


async def test_the_key_limit(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DDQ_ADDRESS", server.address)
    async with program(example("key limit", server)) as process:
        assert await rest_of(process) == ""
    async with Client(server.address) as client:
        leases = [await client.retrieve("repos", wait=timedelta(seconds=s)) for s in (30, 30, 0)]
    assert [each.task.key for found in leases for each in found] == ["repo:7", "repo:8"]


DOWNLOAD = """
import asyncio, os
from ddq.client import Client

async def main():
    async with Client(os.environ["DDQ_ADDRESS"]) as client:
        worker = app.worker(client, max_jobs=2)
        url, _ = await asyncio.gather(asyncio.to_thread(download, 7), worker.run())
    print(url)

asyncio.run(main())
"""


async def test_the_results(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DDQ_ADDRESS", server.address)
    async with program(example("results", server) + DOWNLOAD) as process:
        assert await line_of(process) == "ready: /exports/7.pdf"
        assert await line_of(process) == "/exports/7.pdf"


async def test_the_plain_handler(server: RunningServer) -> None:
    text = example("plain handler", server)
    async with Client(server.address) as client:
        async with program(text) as process:
            assert await line_of(process) == "sent hello"
            process.send_signal(signal.SIGTERM)
            assert await rest_of(process) == ""
        assert (await client.stats("mail")).counts.succeeded == 1


async def test_the_retry_policy(server: RunningServer) -> None:
    text = example("retries", server) + "send.options(task_id='a').enqueue('ada')"
    async with program(text, DDQ_ADDRESS=server.address) as process:
        assert await rest_of(process) == ""
    async with Client(server.address) as client:
        policy = (await client.get_task("mail", "a")).retry_policy
    assert policy == RetryPolicy(10, timedelta(seconds=5), timedelta(minutes=10), 2, 0.1)


async def test_the_timer_can_be_set_again(server: RunningServer) -> None:
    steps = "on_change('7'); on_change('7'); assert remind.cancel('7'); on_change('7')"
    async with program(example("timers", server) + steps, DDQ_ADDRESS=server.address) as process:
        assert await rest_of(process) == ""
    async with Client(server.address) as client:
        counts = (await client.stats("carts")).counts
    assert (counts.enqueued, counts.scheduled) == (3, 1)


def test_the_schedules(server: RunningServer, capsys: pytest.CaptureFixture[str]) -> None:
    names: dict[str, Any] = {}
    exec(example("recurring", server), names)  # noqa: S102 - the page's own example
    for name in names["app"].schedules:
        # A Sunday at 06:00 in Berlin is midnight in New York.
        call = {"function": name, "arguments": {}, "occurrence": "2030-01-06T05:00:00Z"}
        names["app"].handler(make_job(json.dumps(call).encode()))
    assert capsys.readouterr().out == "checking for payments\nsales in us\nsales in eu\n"


async def test_a_client_for_each_process_after_a_fork(
    server: RunningServer, tmp_path: Path
) -> None:
    (tmp_path / "app.py").write_text(example("fork", server))
    text = FORKS.format(prepare="import app", in_child="pass", afterwards=PARENT_TOO)
    async with program(text, str(tmp_path)) as process:
        assert await rest_of(process) == "child: child\nstatus 0\nparent: parent\n"


async def test_an_app_connects_after_the_fork(server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(example("fork", server))
    text = FORKS.format(
        prepare="from ddq.app import App\ntask = App('mail').task(lambda: None)",
        in_child="assert task.options(task_id='a').enqueue().created",
        afterwards="assert task.cancel('a')",
    )
    async with program(text, str(tmp_path), DDQ_ADDRESS=server.address) as process:
        assert await rest_of(process) == "child: child\nstatus 0\n"


def test_every_other_example_is_quoted_from_a_tested_file() -> None:
    quoted = re.findall(r"<!-- from: (\S+) -->\n```python\n(.*?)```", PAGE, flags=re.DOTALL)
    assert len(quoted) + PAGE.count("<!-- tested:") == PAGE.count("```python")
    for path, text in quoted:
        assert text in (ROOT / path).read_text()


SPAWN = """
import multiprocessing

from ddq.client import SyncClient


def produce(number: int) -> None:
    with SyncClient("127.0.0.1:50051") as client:
        client.enqueue("mail", b"from a child", task_id=f"child-{number}")


if __name__ == "__main__":
    with SyncClient("127.0.0.1:50051") as client:
        client.enqueue("mail", b"from the parent", task_id="parent")
        spawn = multiprocessing.get_context("spawn")
        children = [spawn.Process(target=produce, args=(number,)) for number in range(2)]
        for child in children:
            child.start()
        for child in children:
            child.join()
"""


async def test_spawn(server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(SPAWN.replace(ADDRESS, server.address))
    text = "import runpy, sys; sys.argv.pop(0); runpy.run_path(sys.argv[0], run_name='__main__')"
    async with program(text, str(tmp_path / "app.py")) as process:
        assert await rest_of(process) == ""
    async with Client(server.address) as client:
        ids = {task.id async for task in client.list_tasks("mail", TaskState.READY)}
    assert ids == {"parent", "child-0", "child-1"}


@pytest.mark.parametrize("kind", ["SyncClient", "Client"])
async def test_a_client_of_another_process_says_so_at_once(
    kind: str, server: RunningServer
) -> None:
    """It used to hang, and to ignore its time-out."""
    text = f"""
import asyncio, os, sys
from datetime import timedelta
from ddq.client import Client, SyncClient, WrongProcessError
from ddq.worker import Worker

async def main(client):
    return await client.enqueue("mail", b"x", task_id="a")

async def child(client):
    for call in (
        client.enqueue("mail", b"x", timeout_s=3600),
        client.connect(),
        Worker(client, "mail", print).run(),
    ):
        try:
            await call
        except WrongProcessError as error:
            print(error)
    await client.close()

if {kind!r} == "Client":
    runner = asyncio.Runner()
    async def make():
        client = Client(sys.argv[1])
        await client.enqueue("mail", b"x", task_id="a")
        return client
    client = runner.run(make())
else:
    client = SyncClient(sys.argv[1])
    client.enqueue("mail", b"x", task_id="a")
pid = os.fork()
if pid == 0:
    if {kind!r} == "Client":
        asyncio.run(child(client))
    else:
        for call in (lambda: client.enqueue("mail", b"x", timeout_s=3600), client.connect,
                     lambda: next(client.list_topics())):
            try:
                call()
            except WrongProcessError as error:
                print(error)
        client.close()
    try:
        SyncClient(sys.argv[1])
    except WrongProcessError as error:
        print("new:", error, flush=True)
    # As multiprocessing's children end: what gRPC would do at the interpreter's end is its own.
    os._exit(0)
print("status", os.waitpid(pid, 0)[1])
# The parent continues as if nothing had happened.
if {kind!r} == "Client":
    print(runner.run(main(client)).created)
    runner.run(client.close())
    runner.close()
else:
    print(client.enqueue("mail", b"x", task_id="a").created)
    client.close()
"""
    # gRPC notes each fork on stderr, and Python 3.12 and later warn of it.
    quiet = {"GRPC_VERBOSITY": "NONE", "PYTHONWARNINGS": "ignore::DeprecationWarning"}
    async with program(text, server.address, **quiet) as process:
        output = (await rest_of(process)).splitlines()
    assert len(output) == 6, output
    for line in output[:4]:
        assert "post_fork" in line
        assert "worker_process_init" in line
        assert "'spawn'" in line
    assert output[3].startswith("new: process ")
    assert output[4:] == ["status 0", "False"]
