"""The test queue on the server of DDQ_TEST_ADDRESS, where it deletes only what it has created."""

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta

import grpc
import pytest
import time_machine

from ddq.app import App
from ddq.base.config_loader import misspelled_variables
from ddq.cli import main
from ddq.client import NewTask, OnConflict, SyncClient
from ddq.errors import Overloaded, TaskIdConflict
from ddq.testing import external, temporary_queue
from ddq.testing.embedded import running_server
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as rpc
from ddq.v1.delay_queue_admin_service_pb2 import CreateTopicRequest
from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceStub
from tests.support.server import serving

app = App("mail")


@app.task
def send(to: str) -> None:
    pass


@pytest.fixture(scope="session")
def external_address():
    with running_server() as address:
        yield address


@pytest.fixture
def outside(external_address, monkeypatch):
    """A client of the external server."""
    monkeypatch.setenv("DDQ_TEST_ADDRESS", external_address)
    external._server_at.cache_clear()
    with SyncClient(external_address) as client:
        yield client
        for name in topics(client):
            client.delete_topic(name)


def topics(client):
    return [topic.name for topic in client.list_topics()]


def enqueue_as_another_program(address, topic):
    with grpc.insecure_channel(address) as channel:
        request = pb.EnqueueRequest(topic=topic, task={"id": "theirs"})
        rpc.DelayQueueServiceStub(channel).Enqueue(request, timeout=30)


def follow_advice(error):
    (command,) = re.findall(r"`ddq (topics delete .*?)`", str(error))
    assert main([*command.split(), "--yes"]) == 0


def test_each_test_finds_it_empty_and_leaves_it_empty(outside, external_address):
    for _ in range(2):
        with temporary_queue() as queue, SyncClient(os.environ["DDQ_ADDRESS"]) as own:
            assert queue.address == external_address
            assert queue.enqueued(send) == []
            send.enqueue("ann")
            assert len(queue.run(app)) == 1
            send.enqueue("bob")
            own.create_topic("empty")
            own.enqueue("single", key="a", delay=timedelta(hours=1))
            own.enqueue_batch("batch", [NewTask(b""), NewTask(b"", key="a")])
        assert topics(outside) == []


def test_it_works_with_a_frozen_clock(outside):
    frozen = time_machine.travel(datetime(2001, 1, 1, tzinfo=UTC), tick=False)
    with frozen, temporary_queue() as queue:
        send.enqueue("ann")
        assert len(queue.run(app)) == 1
    assert topics(outside) == []


def test_a_server_with_topics_is_rejected_until_they_are_deleted(outside, external_address):
    with temporary_queue():
        send.enqueue("ann")
    outside.create_topic("mail")
    with pytest.raises(RuntimeError, match="did not create, in mail;") as caught, temporary_queue():
        pytest.fail("the test ran")
    assert f"{external_address} (DDQ_TEST_ADDRESS)" in str(caught.value)
    assert topics(outside) == ["mail"]
    follow_advice(caught.value)
    with temporary_queue():
        pass


@pytest.mark.parametrize("topic", ["orders", "mail"])
def test_a_task_that_appears_during_a_test_is_kept(outside, external_address, topic):
    def test():
        with temporary_queue() as queue:
            send.enqueue("ann")
            enqueue_as_another_program(external_address, topic)
            with pytest.raises(RuntimeError, match="did not create"):
                queue.run(topic, lambda _: None)

    with pytest.raises(RuntimeError, match=f"did not create, in {topic};"):
        test()
    assert topics(outside) == [topic]
    assert outside.get_task(topic, "theirs").attempt == 0


@pytest.mark.parametrize("is_own_topic", [True, False])
@pytest.mark.parametrize("on_conflict", [OnConflict.FAIL, OnConflict.RETURN_EXISTING])
@pytest.mark.parametrize("is_batch", [True, False])
def test_an_enqueue_does_not_adopt_a_task_with_its_id(
    outside, external_address, is_own_topic, on_conflict, is_batch
):
    def test():
        with temporary_queue() as queue:
            if is_own_topic:
                send.enqueue("ann")
            enqueue_as_another_program(external_address, "mail")
            with contextlib.suppress(TaskIdConflict):
                if is_batch:
                    task = NewTask(b"mine", "theirs", on_conflict=on_conflict)
                    queue.client.enqueue_batch("mail", [task])
                else:
                    queue.client.enqueue("mail", b"mine", task_id="theirs", on_conflict=on_conflict)

    with pytest.raises(RuntimeError, match="did not create, in mail;"):
        test()
    assert outside.get_task("mail", "theirs").attempt == 0


@pytest.mark.parametrize("call", ["create_topic", "enqueue"])
def test_a_call_does_not_adopt_an_empty_topic(outside, external_address, call):
    def test():
        with temporary_queue() as queue, grpc.insecure_channel(external_address) as channel:
            admin = DelayQueueAdminServiceStub(channel)
            admin.CreateTopic(CreateTopicRequest(name="orders"), timeout=30)
            getattr(queue.client, call)("orders")

    with pytest.raises(RuntimeError, match="did not create, in orders;"):
        test()
    assert topics(outside) == ["orders"]


def test_a_repeated_enqueue_keeps_the_task_its_own(outside):
    with temporary_queue() as queue:
        for _ in range(2):
            send.options(task_id="ann").enqueue("ann")
        assert len(queue.run(app)) == 1
    assert topics(outside) == []


def test_a_lock_that_it_could_not_release_is_still_its_own(outside, monkeypatch):
    def fail(*_):
        raise Overloaded("try again")

    with monkeypatch.context() as patch:
        patch.setattr(SyncClient, "delete_topic", fail)
        with pytest.raises(Overloaded), temporary_queue():
            send.enqueue("ann")
    assert topics(outside) == [external.LOCK_TOPIC, "mail"]
    monkeypatch.setattr(external, "WAIT_S", 0)
    with temporary_queue() as queue:
        assert queue.enqueued(send) == []
    assert topics(outside) == []


def test_a_task_that_a_thread_enqueues_during_the_cleanup_is_its_own(outside, monkeypatch):
    delete = SyncClient.delete_topic

    def delete_before_a_late_task(client, name):
        delete(client, name)
        if name == "mail":
            thread = threading.Thread(target=outside.enqueue, args=["mail"])
            thread.start()
            thread.join()

    with monkeypatch.context() as patch:
        patch.setattr(SyncClient, "delete_topic", delete_before_a_late_task)
        with temporary_queue():
            send.enqueue("ann")
    assert topics(outside) == ["mail"]
    with temporary_queue():
        assert topics(outside) == [external.LOCK_TOPIC]


def test_what_a_killed_test_left_is_kept_until_it_is_deleted(outside, monkeypatch):
    outside.create_topic(external.LOCK_TOPIC)
    outside.enqueue("mail")
    # The later attempt does not wait again.
    for wait_s in (0, 3600):
        monkeypatch.setattr(external, "WAIT_S", wait_s)
        with pytest.raises(RuntimeError, match="locked by") as caught, temporary_queue():
            pass
        assert topics(outside) == [external.LOCK_TOPIC, "mail"]
    follow_advice(caught.value)
    with pytest.raises(RuntimeError, match="did not create") as caught, temporary_queue():
        pass
    follow_advice(caught.value)
    with temporary_queue():
        pass


def test_a_server_that_does_not_respond_is_named(monkeypatch):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.setenv("DDQ_TEST_ADDRESS", f"127.0.0.1:{reserved.getsockname()[1]}")
        monkeypatch.setattr("ddq.client.Client._span_s", lambda *_: 0.05)
        with pytest.raises(RuntimeError, match=r"DDQ_TEST_ADDRESS.*ddq dev"), temporary_queue():
            pass


async def test_a_server_without_a_scheduler_is_rejected(store_server, monkeypatch):
    def test():
        with temporary_queue():
            pass

    async with serving(store_server, scheduler=False) as server:
        monkeypatch.setenv("DDQ_TEST_ADDRESS", server.address)
        with monkeypatch.context() as patch:
            patch.setattr(external, "WAIT_S", 0)
            with pytest.raises(RuntimeError, match=r"no scheduler.*--scheduler"):
                await asyncio.to_thread(test)
    async with serving(store_server, scheduler=True) as server:
        monkeypatch.setenv("DDQ_TEST_ADDRESS", server.address)
        await asyncio.to_thread(test)


def test_the_variable_is_not_taken_for_a_misspelled_one():
    assert misspelled_variables({"DDQ_TEST_ADDRESS": "localhost:50052"}) == []


TESTS = """
import pytest
from ddq.client import SyncClient

@pytest.mark.parametrize("number", range(4))
def test_queue(ddq_queue, number):
    ddq_queue.client.enqueue("mail", task_id=str(number))
    assert list(ddq_queue.run("mail", lambda job: None)) == [str(number)]
"""
ADDRESS_ONLY = """
def test_address(ddq_address):
    with SyncClient(ddq_address) as client:
        client.enqueue("mail")
"""
OVERRIDE = """
import os

@pytest.fixture(scope="session")
def ddq_address():
    return os.environ["DDQ_TEST_ADDRESS"]
"""


def run_pytest(folder, text, *flags):
    (folder / "test_app.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-p", "ddq.testing", "-p", "no:valkey", *flags]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_processes_take_turns(outside, tmp_path):
    ran = run_pytest(tmp_path, TESTS, "-n2")
    assert "4 passed in" in ran.stdout, ran.stdout
    assert topics(outside) == []


@pytest.mark.long
def test_the_address_fixture_checks_the_server_and_cleans_up(outside, tmp_path):
    ran = run_pytest(tmp_path, TESTS + ADDRESS_ONLY)
    assert (ran.returncode, topics(outside)) == (0, []), ran.stdout
    outside.create_topic("orders")
    ran = run_pytest(tmp_path, TESTS + ADDRESS_ONLY, "-k", "test_address")
    assert "did not create, in orders;" in ran.stdout
    assert topics(outside) == ["orders"]


@pytest.mark.long
def test_the_server_of_an_overridden_fixture_is_emptied(outside, tmp_path):
    outside.create_topic("orders")
    ran = run_pytest(tmp_path, TESTS + OVERRIDE)
    assert (ran.returncode, topics(outside)) == (0, ["mail"]), ran.stdout
