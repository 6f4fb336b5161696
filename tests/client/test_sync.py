"""The façade is the client, and __all__ is what is exported."""

from __future__ import annotations

import asyncio
import inspect
import queue
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

import pytest

import ddq.client
import ddq.worker
from ddq import errors
from ddq.client import Client, LeaseRef, SyncClient, TaskState
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.client.fake import FakeServer, refusal

LEASE = LeaseRef("mail", "a", b"token")
ONLY_ASYNC = {"ack_all", "address", "duplicate", "open_stream", "stream_retrieve"}

R = TypeVar("R")


def in_thread(function: Callable[[], R]) -> asyncio.Future[R]:
    """Runs ``function`` in a thread that does not keep the tests from ending if it hangs."""
    result: Future[R] = Future()

    def run() -> None:
        try:
            result.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the test gets it
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return asyncio.wrap_future(result)


def public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


def test_it_has_every_method_of_the_client() -> None:
    assert public(Client) - public(SyncClient) == ONLY_ASYNC
    assert public(SyncClient) - public(Client) == {"client", "run"}


@pytest.mark.parametrize("name", sorted(public(Client) - ONLY_ASYNC - {"close"}))
def test_methods_take_the_same(name: str) -> None:
    ours = inspect.signature(getattr(SyncClient, name)).parameters
    theirs = inspect.signature(getattr(Client, name)).parameters
    assert list(ours.values()) == list(theirs.values())


@pytest.mark.parametrize("module", [ddq.client, ddq.worker])
def test_all_is_what_is_exported(module: object) -> None:
    names = {
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and not inspect.ismodule(value)
    }
    assert names == set(module.__all__)  # type: ignore[attr-defined]
    # As ruff sorts them: constants first.
    in_order = sorted(names, key=lambda name: (not name.isupper(), name))
    assert list(module.__all__) == in_order  # type: ignore[attr-defined]


async def test_calls_errors_and_pages(server: FakeServer) -> None:
    server.script["Ack"] = [
        pb.AckResponse(result=pb.AckResult(revision=3)),
        refusal(errors.LeaseLost),
    ]
    server.script["ListTasks"] = [
        pb.ListTasksResponse(
            tasks=[task_pb2.Task(id="a", state=task_pb2.TASK_STATE_READY)], next_page_token="2"
        ),
        pb.ListTasksResponse(next_page_token="3"),
        pb.ListTasksResponse(tasks=[task_pb2.Task(id="b", state=task_pb2.TASK_STATE_READY)]),
    ]

    def use() -> list[str]:
        with SyncClient(server.address) as client:
            assert client.ack(LEASE).revision == 3
            with pytest.raises(errors.LeaseLost):
                client.ack(LEASE)
            return [task.id for task in client.list_tasks("mail", TaskState.READY)]

    loop = asyncio.get_running_loop()
    with ThreadPoolExecutor(1) as pool:
        assert await loop.run_in_executor(pool, use) == ["a", "b"]
    assert [request.page_token for request in server.requests["ListTasks"]] == ["", "2", "3"]


@pytest.mark.slow
async def test_closing_during_an_outage_logs_nothing_in_other_event_loops(caplog):
    def fail_and_close():
        with (
            SyncClient("127.0.0.1:1", timeout_s=0.05) as client,
            pytest.raises(errors.TransportError),
        ):
            client.enqueue("mail")

    async with Client("127.0.0.1:1"):
        for _ in range(20):
            await in_thread(fail_and_close)
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []


def test_closing_ends_the_thread() -> None:
    client = SyncClient("127.0.0.1:1", timeout_s=0.1)
    with pytest.raises(errors.TransportError):
        client.check_health()
    client.close()
    client.close()
    assert not [thread for thread in threading.enumerate() if thread.name == "ddq client"]
    with pytest.raises(RuntimeError, match="closed"):
        client.check_health()


async def test_a_client_sends_nothing_from_another_event_loop(
    client: Client, server: FakeServer
) -> None:
    """The caller would get an error of asyncio, and the server the request."""
    server.script["Ack"] = [pb.AckResponse(result=pb.AckResult(revision=3))]
    await client.ack(LEASE)
    with pytest.raises(RuntimeError, match="another event loop, and nothing was sent"):
        await in_thread(lambda: asyncio.run(client.ack(LEASE)))
    assert (await client.ack(LEASE)).revision == 3
    assert len(server.requests["Ack"]) == 2


def test_a_client_that_was_made_before_the_event_loop_says_so() -> None:
    # As a program has it before its first asyncio.run().
    default = asyncio.new_event_loop()
    asyncio.set_event_loop(default)
    client = Client("127.0.0.1:1")
    with pytest.raises(RuntimeError, match="create it in the coroutine"):
        asyncio.run(client.ack(LEASE))
    default.run_until_complete(client.close())
    default.close()


@pytest.mark.slow
def test_a_client_that_was_made_without_any_event_loop_says_so() -> None:
    program = "import asyncio, ddq.client as c; asyncio.run(c.Client('127.0.0.1:1').check_health())"
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "create it in the coroutine" in done.stderr.splitlines()[-1]


async def test_a_half_read_listing_may_be_dropped_in_the_thread_of_the_client(
    server: FakeServer,
) -> None:
    """The garbage collector runs in any thread."""
    tasks = [task_pb2.Task(id=id_, state=task_pb2.TASK_STATE_READY) for id_ in "ab"]
    server.script["ListTasks"] = [pb.ListTasksResponse(tasks=tasks)]

    def use() -> list[str]:
        with SyncClient(server.address) as client:
            listings = [client.list_tasks("mail", TaskState.READY)]
            first = next(listings[0])

            async def drop() -> None:
                listings.clear()

            client.run(drop())
            return [first.id, *(task.id for task in client.list_tasks("mail", TaskState.READY))]

    assert await asyncio.wait_for(in_thread(use), 20) == ["a", "a", "b"]


async def test_closing_ends_the_calls_of_other_threads(server: FakeServer) -> None:
    began = asyncio.Event()

    async def refuse(_: object) -> Any:
        began.set()
        return refusal(errors.StoreUnreachable, retry_delay_s=10.0)

    server.script["Ack"] = [refuse]
    client = await in_thread(lambda: SyncClient(server.address))
    call = in_thread(lambda: client.ack(LEASE))
    await began.wait()
    await asyncio.wait_for(in_thread(client.close), 20)
    with pytest.raises(errors.DdqError):
        await asyncio.wait_for(call, 20)


async def test_a_call_in_the_thread_of_the_client_is_refused(server: FakeServer) -> None:
    def use() -> None:
        with SyncClient(server.address) as client:

            async def callback() -> None:
                client.ack(LEASE)

            client.run(callback())

    with pytest.raises(RuntimeError, match="from its own thread"):
        await asyncio.wait_for(in_thread(use), 20)


def test_an_interrupted_caller_cancels_its_work(monkeypatch):
    started, cancelled = threading.Event(), threading.Event()

    class Interrupted(queue.SimpleQueue):
        def get(self):
            started.wait()
            raise KeyboardInterrupt

    async def work():
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    with SyncClient("127.0.0.1:1") as client:
        monkeypatch.setattr(queue, "SimpleQueue", Interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.run(work())
        assert cancelled.wait(20)
