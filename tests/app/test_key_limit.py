"""`key_limit` in an App and in the test queue."""

from datetime import timedelta

import pytest

from ddq.client import Client, OnConflict, RetryPolicy, TaskState
from ddq.errors import InvalidArgument
from ddq.worker import Verdict

HOUR = timedelta(hours=1)


@pytest.fixture
def ran():
    return []


@pytest.fixture
def sync(app, ran):
    @app.task(key_limit=1)
    def sync(name: str = ""):
        ran.append(name)

    return sync


async def test_each_way_to_enqueue_keeps_the_limit(app, sync, ddq_queue):
    keyed = sync.options(key="k")
    keyed.options(task_id="plain").enqueue()
    keyed.options(task_id="debounced", on_conflict=OnConflict.DEBOUNCE, delay=HOUR).enqueue()
    await keyed.options(task_id="async", key_limit=2).enqueue_async()
    app.enqueue_many(keyed.options(task_id=name).prepare() for name in "ab")
    app.enqueue_many([keyed.options(task_id="c").prepare()])
    sync.options(task_id="free", key_limit=None).enqueue()
    limits = {task.id: task.key_limit for task in ddq_queue.tasks("shop")}
    assert limits == dict.fromkeys(["plain", "debounced", *"abc"], 1) | {"async": 2, "free": None}


@pytest.mark.parametrize(
    "method",
    ["enqueue", "enqueue_async", "prepare", "enqueue_on_commit", "enqueue_on_commit_async"],
)
async def test_a_call_without_a_key_says_what_to_do(sync, ddq_queue, method):
    with pytest.raises(InvalidArgument, match=r"needs a key; .* sync\.options\(key=\.\.\.\)"):
        await getattr(sync, method)()
    assert ddq_queue.tasks("shop") == []


@pytest.mark.parametrize("limit", [0, -1, 1001, "1", 1.5, True])
def test_an_invalid_limit_fails_at_import_or_before_the_commit(app, sync, limit):
    with pytest.raises((InvalidArgument, TypeError), match=r"key_limit.* 1 to 1000"):
        app.task(key_limit=limit)
    with pytest.raises((InvalidArgument, TypeError), match=r"key_limit.* 1 to 1000"):
        sync.options(key="k", key_limit=limit).enqueue_on_commit()


async def test_occurrences_have_the_limit(app, ddq_queue):
    with pytest.raises(ValueError, match="needs a key"):
        app.recurring(every=HOUR, key_limit=1)
    app.recurring(every=timedelta(seconds=1), key="report", key_limit=1)(lambda: None)
    async with Client(ddq_queue.address) as client:
        await app.worker(client, max_jobs=1, handle_signals=False).run()
    assert {(task.key, task.key_limit) for task in ddq_queue.tasks("shop")} == {("report", 1)}


def test_the_test_queue_runs_each_pending_task_once_and_in_order(app, sync, ran, ddq_queue):
    app.on_start(lambda: ran.append("start"))
    app.on_stop(lambda: ran.append("stop"))

    @app.task(key="a", key_limit=1, retry_policy=RetryPolicy(initial_backoff=timedelta(0)))
    def first():
        sync.options(task_id="next", key="c").enqueue("next")
        sync.cancel("a2")
        raise ConnectionError

    first.options(task_id="first").enqueue()
    for name in ("a1", "a2", "a3", "b1"):
        sync.options(task_id=name, key=name[0]).enqueue(name)
    verdicts = ddq_queue.run(app, raise_errors=False)
    assert ran == ["start", "a1", "a3", "b1", "stop"]
    assert verdicts == {"first": Verdict.NACKED} | dict.fromkeys(ran[1:-1], Verdict.ACKED)
    (call,) = ddq_queue.enqueued(sync)
    assert (call.id, call.delay, call.task.state) == ("next", timedelta(0), TaskState.READY)


def test_the_test_queue_respects_a_lease_of_the_test(app, sync, ddq_queue):
    for name in ("a1", "a2", "b1"):
        sync.options(task_id=name, key=name[0]).enqueue(name)
    (lease,) = ddq_queue.client.retrieve("shop", wait=timedelta(seconds=30))
    assert [*ddq_queue.run(app)] == ["b1"]
    ddq_queue.client.ack(lease)
    assert [*ddq_queue.run(app)] == ["a2"]
