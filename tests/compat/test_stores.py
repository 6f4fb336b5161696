"""A server opens the store of each recorded commit whole, without a command of an operator."""

import pytest

from ddq.client import LeaseRef, SyncClient, TaskState
from tests.compat.recordings import (
    OPENED,
    TODAY,
    assert_same,
    each_recording,
    extract,
    has_journal,
    report_of,
)
from tests.compat.sample_store import (
    DAY,
    HOUR,
    KEYS,
    RESULT,
    TOPICS,
    call,
    read,
    samples,
    take,
)

pytestmark = pytest.mark.timeout(180)


@each_recording("store*.tar.xz")
def test_a_store_opens_whole(recording, tmp_path_factory):
    report = report_of(recording)
    content, features = report["content"], report["features"]
    states = {each["state"] for name, each in content.items() if name.startswith("task ")}
    assert states == {state.name for state in TaskState}

    data = extract(recording, tmp_path_factory.mktemp("store") / "data")
    with TODAY.at(OPENED).serving(data) as address, SyncClient(address) as client:
        assert_same(read(address, journal=has_journal(content)), content)
        for method, request, response in report["requests"]:
            response.pop("known_options", None)  # describes the server
            assert_same({method: call(address, method, request)}, {method: response})
        for topic in TOPICS:
            assert_enqueues_are_recognized(client, topic, features)
        assert_same(read(address, journal=has_journal(content)), content)

        assert_features_hold(client, features)
        for topic, task_id, token in report["leases"]:
            lease = LeaseRef(topic, task_id, bytes.fromhex(token))
            client.extend(lease, HOUR)
            client.ack(lease)
        assert_waiting_tasks_follow(client, features)
        for topic in TOPICS:
            assert_pending_tasks_are_delivered(client, topic, features)
        assert_todays_options_work(client)


def assert_enqueues_are_recognized(client, topic, features):
    for label, delay in (("scheduled", HOUR), ("ready", None), ("succeeded", None)):
        for each in samples(label, features):
            assert not client.enqueue(topic, **each, delay=delay).created, each["task_id"]


def assert_features_hold(client, features):
    if "key" in features:
        assert client.cancel_by_key("features", KEYS[0]).cancelled == 2
    if "result" in features:
        assert client.wait("features", "with result", timeout_s=30) == RESULT
    if "key_limit" in features:
        assert not client.retrieve("features", wait=0 * HOUR)


def assert_waiting_tasks_follow(client, features):
    if "DEBOUNCE_OR_FOLLOW" in features:
        successor = client.get_task("features", "followed")
        assert (successor.state, successor.payload) == (TaskState.SCHEDULED, b"successor")
    if "key_limit" in features:
        assert take(client, "features", 1)[0].id == "waits for the key"


def assert_pending_tasks_are_delivered(client, topic, features):
    pending = {
        each["task_id"]: (each["payload"], each.get("headers", {}))
        for label in ("dead", "retried", "scheduled", "ready")
        for each in samples(label, features)
    }
    for task in list(client.list_tasks(topic, TaskState.SCHEDULED)):
        client.reschedule(topic, task.id)
    client.redrive(topic)
    leases = take(client, topic, len(pending))
    assert {each.id: (each.payload, dict(each.task.headers)) for each in leases} == pending
    client.ack_batch(leases)
    counts = client.stats(topic).counts
    assert counts.enqueued == counts.succeeded + counts.cancelled + counts.purged


def assert_todays_options_work(client):
    for task_id in ("first", "second"):
        client.enqueue("plain", task_id=task_id, key="new", key_limit=1, expire_after=DAY)
    (lease,) = take(client, "plain", 1)
    assert (lease.id, lease.task.deadline) == ("first", lease.task.due_time + DAY)
    assert not client.retrieve("plain", wait=0 * HOUR)
    client.ack(lease)
    assert take(client, "plain", 1)[0].id == "second"

    for number in range(12):
        client.enqueue("sharded", task_id=f"new {number}", key="new", expire_after=DAY, delay=HOUR)
    assert client.cancel_by_key("sharded", "new").cancelled == 12
