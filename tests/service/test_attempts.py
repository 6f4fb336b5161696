"""What a worker needs to apply its own limit of attempts, from the client to the store and back."""

from datetime import timedelta

import pytest

from ddq.client import Client, NewTask, RetryPolicy, TaskState, TopicSettings
from ddq.errors import InvalidArgument
from ddq.ops.diagnosis.summaries import latest_note

NOW, WAIT = timedelta(0), timedelta(seconds=30)


@pytest.fixture
async def client(server):
    async with Client(server.address) as client:
        yield client


async def leased(client):
    (lease,) = await client.retrieve("jobs", wait=WAIT)
    return lease


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize(
    ("policy", "is_topics"),
    [
        (None, True),
        (RetryPolicy(initial_backoff=WAIT), True),
        (RetryPolicy(5), False),
        (RetryPolicy(6), False),
    ],
)
async def test_a_lease_tells_whether_its_task_stated_attempts(client, policy, is_topics, key):
    task = NewTask(b"x", "a", retry_policy=policy, key=key)
    await client.enqueue_batch("jobs", [task])
    for _ in range(2):
        lease = await leased(client)
        assert (lease.topic_max_attempts, lease.has_topic_attempts) == (5, is_topics)
        assert (lease.task.key, lease.payload) == (key, b"x")
        await client.run_again(lease)


async def test_a_repeated_enqueue_is_the_same_task_after_the_topic_has_changed(client):
    await client.enqueue("jobs", b"x", task_id="a", retry_policy=RetryPolicy(5))
    await client.update_topic("jobs", TopicSettings(default_retry_policy=RetryPolicy(7)))
    assert not (
        await client.enqueue("jobs", b"x", task_id="a", retry_policy=RetryPolicy(5))
    ).created
    lease = await leased(client)
    assert (lease.topic_max_attempts, lease.has_topic_attempts) == (7, False)


async def test_a_nack_can_allow_more_attempts_than_the_task_has(client):
    await client.enqueue("jobs", b"x", retry_policy=RetryPolicy(1))
    states = [
        (await client.nack(await leased(client), delay=NOW, max_attempts=3)).state for _ in range(3)
    ]
    assert states == [TaskState.SCHEDULED, TaskState.SCHEDULED, TaskState.DEAD]


@pytest.mark.parametrize("limit", [0, -1, 2**31])
async def test_a_nack_with_a_limit_out_of_range_leaves_the_lease(client, limit):
    await client.enqueue("jobs", b"x")
    lease = await leased(client)
    with pytest.raises(InvalidArgument, match="max_attempts"):
        await client.nack(lease, max_attempts=limit)
    assert (await client.nack(lease, max_attempts=1)).state is TaskState.DEAD


async def test_a_lease_shows_the_snooze_reason_until_an_attempt_fails(client):
    await client.enqueue("jobs", b"x")
    await client.snooze(await leased(client), NOW, reason="busy")
    lease = await leased(client)
    assert (lease.task.snooze_reason, latest_note(lease.task)) == ("busy", "")
    await client.nack(lease, delay=NOW)
    assert (await leased(client)).task.snooze_reason == ""
