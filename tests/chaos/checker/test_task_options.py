"""Expiry, keys and deletions of dead tasks: small histories that keep or break their promises."""

import re
from dataclasses import replace

import pytest

from chaos.checker.gate_counts import USES
from chaos.checker.judge import judge
from chaos.history.operations import List, Listed, ListedTask
from chaos.history.reader import read_history
from chaos.history.recorder import Recorder
from chaos.history.synthetic import write_run
from chaos.history.writer import HistoryWriter
from chaos.workloads.actor import ms
from ddq.client import Client, NewTask
from models import operations as spec
from models import queue
from tests.chaos.checker.test_operators import RETENTION_MS, OperatedHistory
from tests.chaos.checker.test_promises import broken, explanation, found, judged
from tests.chaos.random_histories.mutations import mutated


def finish(history, after_s=1.0):
    history.wait(after_s)
    history.promote()
    for lease in history.retrieve(max_tasks=10):
        history.ack(lease)
    return history


def keyed(*, revoke=False):
    """A key with a leased, a ready and a scheduled task; a longer key; a retry after an enqueue."""
    history = OperatedHistory()
    for task_id, delay_ms in (("leased", 0), ("ready", 0), ("scheduled", 1_000)):
        history.enqueue(task_id, delay_ms=delay_ms, key="k")
    history.enqueue("other", delay_ms=1_000, key="k1")
    history.promote()
    lease = history.lease()
    history.cancel_by_key("k", revoke=revoke, request_id="r")
    history.enqueue("later", delay_ms=990, key="k")
    history.cancel_by_key("k", revoke=revoke, request_id="r")
    history.wait(0.02)
    history.ack(lease)
    return finish(history, 0.98)


def revoked():
    return keyed(revoke=True)


def expired_in_a_pause():
    """The task is due in a pause and expires there; it is redriven, and then runs."""
    history = OperatedHistory()
    history.pause()
    history.enqueue("a", delay_ms=100, expire_after_ms=1_000)
    for _ in range(10):
        history.wait(0.2)
        history.expire()
    history.resume()
    history.cancel("a")
    history.redrive("a")
    return finish(history, 0.0)


def expired_without_a_promotion():
    """G6 stops at the deadline: the wait for the promotion is 150 ms, and not 350 ms."""
    history = OperatedHistory()
    history.enqueue("a", expire_after_ms=150)
    history.wait(0.35)
    history.expire()
    return history


def cleared():
    """Of two dead tasks one outlasts the retention, and the other one is deleted."""
    history = OperatedHistory()
    history.settings.dead_retention_ms = 5_000
    history.step(spec.Configure(retention_ms=RETENTION_MS, dead_retention_ms=5_000))
    for task_id in ("old", "new"):
        history.enqueue(task_id, expire_after_ms=1)
        history.wait(0.01)
        history.expire()
        history.wait(3.0)
    history.step(spec.Collect(10))
    history.wait(3.0)
    history.delete_dead_tasks()
    history.wait(1.0)
    return history


def listed(*task_ids):
    history = OperatedHistory()
    for task_id in ("k", "k1"):
        history.enqueue(task_id, delay_ms=1_000, key=task_id)
    history.wait(0.5)
    tasks = [
        ListedTask(
            id=task.id, key=task.key, revision=task.revision, incarnation=task.incarnation,
            due_ms=task.due_ms,
        )
        for task in map(history.shard.tasks.get, task_ids or ["k"])
        if task
    ]  # fmt: skip
    history.op("o", "list", List(history.topic, key="k"), None, lambda _: Listed(tasks))
    return finish(history, 0.5)


RIGHT = [keyed, revoked, expired_in_a_pause, expired_without_a_promotion, cleared, listed]


@pytest.mark.parametrize("make", RIGHT)
def test_the_specification_is_valid(tmp_path, make):
    results = judged(tmp_path, make())
    assert results.verdict == "VALID", explanation(results)


def without(task_id):
    """A cancel by key that does not see one task."""

    def step(shard, op, context):
        others = {name: task for name, task in shard.tasks.items() if name != task_id}
        after, result = queue.cancel_by_key(shard._replace(tasks=others), op, context)
        return after._replace(tasks={**shard.tasks, **after.tasks}), result

    return step


def matches_prefixes(shard, op, context):
    shard, _ = queue.cancel_by_key(shard, replace(op, key=f"{op.key}1"), context)
    return queue.cancel_by_key(shard, op, context)


def forgets_its_request(shard, op, context):
    return queue.cancel_by_key(shard, op, context._replace(request_id=""))


def always_revokes(shard, op, context):
    return queue.cancel_by_key(shard, replace(op, revoke=True), context)


def rests_in_a_pause(shard, op, context):
    return (shard, ("OK", 0)) if shard.settings.paused else queue.expire_tasks(shard, op, context)


def collects_early(shard, op, context):
    return queue.collect(shard, op, context._replace(now_ms=context.now_ms + 2_500))


def deletes_nothing(shard, *_):
    return shard, (0, 1, ())


WRONG = [
    (keyed, spec.CancelByKey, without("scheduled"), "G4", "scheduled was delivered at"),
    (keyed, spec.CancelByKey, without("leased"), "G4", "reported 0 tasks as running"),
    (revoked, spec.CancelByKey, without("leased"), "G4", "leased throughout"),
    (revoked, spec.CancelByKey, without("ready"), "G4", "was delivered at .* after the cancel"),
    (keyed, spec.CancelByKey, matches_prefixes, "G2", "other was enqueued .* never finished"),
    (keyed, spec.CancelByKey, forgets_its_request, "G13", "to the retry"),
    (keyed, spec.CancelByKey, always_revokes, "G4", "leased has cancel .* no client requested it"),
    (expired_in_a_pause, spec.ExpireTasks, rests_in_a_pause, "G15", "was to expire"),
    (cleared, spec.Collect, collects_early, "G2", "new has purge .* no client requested it"),
    (cleared, spec.PurgeDead, deletes_nothing, "G2", "still is after the delete_dead_tasks"),
]


@pytest.mark.parametrize(("make", "kind", "step", "promise", "words"), WRONG)
def test_a_mistake_is_named(tmp_path, make, kind, step, promise, words):
    with mutated(kind, step, lambda _: None):
        history = make()
    results = judged(tmp_path, history)
    assert promise in broken(results), explanation(results)
    assert re.search(words, explanation(results))


@pytest.mark.parametrize(
    ("task_ids", "words"),
    [(["none"], "is not on its list"), (["k", "k"], "twice"), (["k", "k1"], "has key 'k1'")],
)
def test_a_wrong_list_by_key_is_named(tmp_path, task_ids, words):
    assert words in explanation(judged(tmp_path, listed(*task_ids)))


def test_a_deletion_that_counts_too_many_is_named(tmp_path):
    history = cleared()
    found(history, "delete_dead_tasks")["reply"]["count"] = 2
    assert "counted 2 tasks" in explanation(judged(tmp_path, history))


def test_gates_count_effects(tmp_path):
    def used(history, *names):
        view = judge(write_run(tmp_path, history)).view
        return [USES[name](view) for name in names]

    by_key = (
        "tasks cancelled by key",
        "tasks running at a cancel by key",
        "cancels by key retried",
    )
    assert used(keyed(), *by_key) == [2, 1, 1]
    dead = ("tasks expired", "dead tasks deleted in bulk", "dead tasks purged by retention")
    assert used(cleared(), *dead) == [2, 1, 1]


async def test_options_and_a_retry_of_a_cancel_by_key_are_recorded(server, tmp_path):
    path = tmp_path / "history.jsonl"
    task = NewTask(b"", "a", delay=ms(60_000), expire_after=ms(500), key="k")
    with HistoryWriter(path) as writer:
        async with Client(server.address) as client:
            recorder = Recorder(writer, client, "p")
            await recorder.enqueue_task("t", task)
            await recorder.cancel_by_key("t", "k", request_id="r")
            await recorder.enqueue_batch("t", [replace(task, id="b")])
            await recorder.cancel_by_key("t", "k", request_id="r")
            await recorder.list_tasks("t", key="k")
    single, first, batched, retry, listing = read_history(path).ops
    assert {(op.request.key, op.request.expire_after_ms) for op in (single, batched)} == {
        ("k", 500)
    }
    assert first.reply.cancelled == retry.reply.cancelled == 1
    (left,) = listing.reply.tasks
    assert (left.id, left.key, left.deadline_ms) == ("b", "k", left.due_ms + 500)
