"""A delay that was computed from a time that has just passed costs no attempt and no task."""

from datetime import UTC, datetime, timedelta

import pytest

from ddq.app import App, current_job
from ddq.client import RetryPolicy, TaskState
from ddq.errors import InvalidArgument
from ddq.worker import Retry, Snooze, Verdict

MS, HOUR = timedelta(milliseconds=1), timedelta(hours=1)
ONCE = RetryPolicy(max_attempts=1)
SLOW_RETRY = RetryPolicy(max_attempts=2, initial_backoff=HOUR, max_backoff=HOUR)

pytestmark = pytest.mark.parametrize(
    "delay", [MS / 2, 0 * MS, -MS / 1_000, -50 * MS, timedelta.min], ids=str
)


def leased(client, count, policy):
    for _ in range(count):
        client.enqueue("calls", retry_policy=policy)
    leases = []
    while len(leases) < count:
        leases += client.retrieve("calls", wait=timedelta(seconds=10))
    return leases


def test_a_task_that_snoozes_on_its_last_attempt_runs_again(ddq_queue, delay):
    app, delays = App("shop"), [delay]

    @app.task(retry_policy=ONCE)
    def call_api() -> None:
        if delays:
            raise Snooze(delays.pop())

    task = call_api.enqueue()
    assert ddq_queue.run(app) == {task.id: Verdict.SNOOZED}
    assert ddq_queue.run(app, within=HOUR) == {task.id: Verdict.ACKED}
    assert ddq_queue.client.get_task("shop", task.id).attempt == 1


def test_a_retry_is_due_at_once_and_keeps_its_reason(ddq_queue, delay):
    def handler(_):
        raise Retry("busy", delay=delay)

    ddq_queue.client.enqueue("calls", task_id="a", retry_policy=SLOW_RETRY)
    assert ddq_queue.run("calls", handler, raise_errors=False) == {"a": Verdict.NACKED}
    task = ddq_queue.client.get_task("calls", "a")
    assert task.last_error == "busy"
    assert task.due_time <= datetime.now(UTC) + MS * 2


def test_a_series_goes_on(ddq_queue, delay):
    app = App("shop")

    @app.task(retry_policy=ONCE)
    def poll() -> None:
        current_job().run_again(delay=delay)

    task = poll.enqueue()
    for _ in range(2):
        assert ddq_queue.run(app) == {task.id: Verdict.ACKED}


def test_the_client_snoozes_for_a_millisecond(ddq_queue, delay):
    client = ddq_queue.client
    first, *others = leases = leased(client, 3, ONCE)
    results = [client.snooze(first, delay), *(r.value for r in client.snooze_batch(others, delay))]
    assert [each.due_time - each.receipt.store_time for each in results] == [MS] * 3
    tasks = [client.get_task("calls", lease.id) for lease in leases]
    assert [(task.attempt, task.snoozes) for task in tasks] == [(0, 1)] * 3


def test_the_client_retries_at_once(ddq_queue, delay):
    client = ddq_queue.client
    first, *others = leased(client, 3, SLOW_RETRY)
    results = [client.nack(first, delay=delay)]
    results += [each.value for each in client.nack_batch(others, delay=delay)]
    assert {each.state for each in results} == {TaskState.SCHEDULED}
    assert max(each.due_time - each.receipt.store_time for each in results) <= MS


def test_a_delay_together_with_a_due_time_is_still_rejected(ddq_queue, delay):
    (lease,) = leased(ddq_queue.client, 1, ONCE)
    with pytest.raises(InvalidArgument, match="not both"):
        ddq_queue.client.run_again(lease, delay=delay, due=datetime.now(UTC))
