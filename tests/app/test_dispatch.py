"""A call that does not fit the worker's code, and one that states none of its function's limits."""

import asyncio
import dataclasses
import json
from datetime import UTC, datetime, timedelta

import pytest

from chaos.eventually import eventually
from ddq.app import App, current_job
from ddq.client import Client, RetryPolicy, TaskState
from ddq.testing import make_job
from ddq.worker import DeadLetter, Job, Snooze, Worker
from tests.app.test_recurring import working

NOW = datetime(2030, 1, 1, tzinfo=UTC)
SECOND, HOUR = timedelta(seconds=1), timedelta(hours=1)
AT_ONCE = RetryPolicy(initial_backoff=timedelta(0))


def call(function, **arguments):
    return json.dumps({"function": function, "arguments": arguments}).encode()


def outcome(app, payload, now=NOW, **fields):
    lease = make_job(payload).lease
    lease = dataclasses.replace(
        lease,
        task=dataclasses.replace(lease.task, **fields),
        receipt=dataclasses.replace(lease.receipt, store_time=now),
    )
    with pytest.raises((DeadLetter, Snooze)) as caught:
        app.handler(Job(lease, float("inf")))
    return caught.value


@pytest.mark.parametrize(
    ("payload", "why"),
    [
        (call("gone"), "unknown function 'gone'"),
        (call("render", page=1, theme="dark"), "theme"),
        (call("render"), "page"),
        (call("render", page="first"), "page"),
    ],
)
def test_a_call_that_does_not_fit_waits_with_backoff_for_an_hour(app, payload, why, caplog):
    @app.task
    def render(page: int): ...

    # The task's own earlier snoozes do not shorten the wait.
    now, reason, delays = NOW, "polling", []
    while isinstance(
        found := outcome(app, payload, now, snooze_reason=reason, snoozes=5_000), Snooze
    ):
        now, reason = now + found.delay, str(found)
        delays.append(found.delay)
        assert why in reason
    assert now == NOW + HOUR
    assert (delays[0], max(delays)) == (2 * SECOND, 60 * SECOND)
    assert why in str(found)
    assert len([each for each in caplog.messages if why in each]) == 1


@pytest.mark.parametrize(
    "payload",
    [b"", b"[]", b'{"arguments":{}}', b'{"function":"f"}', b'{"function":"g","arguments":7}'],
)
def test_a_malformed_envelope_is_dead_at_once(app, payload):
    app.task(lambda: None, name="f")
    assert isinstance(outcome(app, payload), DeadLetter)


async def test_the_wait_survives_a_delivery_and_a_new_worker_runs_the_call(ddq_address):
    old, new, runs = App("deploys"), App("deploys"), []
    old.task(lambda: None, name="render")
    new.task(lambda theme="light": runs.append(theme), name="render")
    async with Client(ddq_address) as client:
        task = await client.enqueue("deploys", call("render", theme="dark"))

        async def reason_after(snoozes):
            found = await client.get_task("deploys", task.id)
            return found.snoozes >= snoozes and found.snooze_reason

        async with working(old, ddq_address):
            first = await eventually(lambda: reason_after(1), 20)
            assert await eventually(lambda: reason_after(2), 20) == first
        async with working(new, ddq_address):
            assert await eventually(lambda: runs, 20) == ["dark"]


@pytest.mark.parametrize(
    ("declared", "stated", "expected"), [(1, None, 1), (7, None, 7), (1, 5, 5), (7, 2, 2)]
)
async def test_a_functions_attempts_hold_unless_the_call_states_its_own(
    ddq_address, declared, stated, expected
):
    app, attempts, hooked = App(f"attempts-{declared}-{stated}"), [], []
    app.on_error(lambda job, _: hooked.append(job.is_last_attempt))

    @app.task(retry_policy=RetryPolicy(declared))
    def charge():
        attempts.append(current_job().attempt)
        raise TimeoutError

    async with Client(ddq_address) as client, working(app, ddq_address):
        policy = dataclasses.replace(AT_ONCE, max_attempts=stated)
        task = await client.enqueue(app.topic, call("charge"), retry_policy=policy)

        async def is_dead():
            return (await client.get_task(app.topic, task.id)).state is TaskState.DEAD

        await eventually(is_dead, 20)
        await eventually(lambda: len(hooked) == expected, 20)
        assert attempts == [*range(1, expected + 1)]
        assert hooked.count(True) == 1
        await client.redrive(app.topic, [task.id])
        await eventually(is_dead, 20)
        assert len(attempts) == expected + (stated or 5)


def test_a_functions_deadline_holds_except_after_a_redrive(app):
    @app.task(expire_after=SECOND)
    def open_door():
        raise Snooze(HOUR, "ran")

    def reason(**fields):
        return str(outcome(app, call("open_door"), NOW + 2 * SECOND, **{"due_time": NOW, **fields}))

    assert reason() == "expired"
    retry = {"first_due_time": NOW, "due_time": NOW + 2 * SECOND}
    assert reason(**retry, attempt=2, last_error="jam") == "expired; last failure: jam"
    assert reason(**retry) == reason(run=2) == reason(deadline=NOW + HOUR) == "ran"
    assert open_door.options(expire_after=None).prepare().request.task.expire_after > 9_000 * HOUR


@pytest.mark.parametrize(("attempts", "state"), [(1, TaskState.DEAD), (2, TaskState.READY)])
async def test_a_stop_does_not_give_back_the_only_attempt(ddq_address, attempts, state):
    topic = f"stops-{attempts}"

    async def pay(_job):
        worker.stop(now=True)
        await asyncio.Event().wait()

    async with Client(ddq_address) as client:
        task = await client.enqueue(topic, retry_policy=RetryPolicy(attempts))
        worker = Worker(client, topic, pay, handle_signals=False)
        await worker.run()
        assert (await client.get_task(topic, task.id)).state is state
