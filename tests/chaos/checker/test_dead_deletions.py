"""A conditional deletion of a dead task races with everything else that purges the task."""

import random

import pytest

from models import operations as spec
from models import queue
from tests.chaos.checker.test_operators import RETENTION_MS, OperatedHistory
from tests.chaos.checker.test_promises import broken, explanation, judged
from tests.chaos.random_histories.generator import overlap
from tests.chaos.random_histories.mutations import mutated
from tests.profiles import seeds


def at_any_revision(shard, op, context):
    return queue.delete_dead(shard, spec.DeleteDead(op.id), context)


def raced(seed, *, gap_s, dead_retention_ms, lost_share):
    """Tasks die, some twice, and then meet deletions, the retention and purges in any order."""
    rng, history = random.Random(seed), OperatedHistory(seed=seed)
    history.settings.dead_retention_ms = dead_retention_ms
    history.step(spec.Configure(retention_ms=RETENTION_MS, dead_retention_ms=dead_retention_ms))

    def die(task_id):
        history.promote()
        history.nack(history.lease(), dead=True)
        return history.shard.tasks[task_id].revision

    for task_id in map(str, range(12)):
        history.enqueue(task_id)
        revisions = [1_000_000, die(task_id)]
        if rng.random() < 0.5:
            history.redrive(task_id)
            revisions.append(die(task_id))
        for _ in range(3):
            history.wait(rng.choice([1, 5]) * gap_s)
            chance, lost = rng.random(), rng.random() < lost_share
            if chance < 0.5:
                history.delete_dead(task_id, rng.choice([None, *revisions]), lost=lost)
            elif chance < 0.7:
                history.step(spec.Collect(10))
            elif chance < 0.85:
                history.delete_dead_tasks(*rng.choice([(), (task_id,)]), lost=lost)
            else:
                history.purge()
        history.wait(gap_s)
    return history


@pytest.mark.parametrize("seed", seeds(12))
def test_a_deletion_that_finds_its_task_purged_is_right(tmp_path, seed):
    history = raced(seed, gap_s=0.005, dead_retention_ms=seed % 2 * 20, lost_share=0.2)
    results = judged(tmp_path, overlap(history, seed))
    assert not broken(results), explanation(results)


@pytest.mark.parametrize("seed", seeds(12))
def test_each_deletion_at_another_revision_is_named(tmp_path, seed):
    """No other request is in flight, and the retention has not ended."""
    wrong = set()

    def ignores_the_revision(shard, op, context):
        if queue.delete_dead(shard, op, context)[1][0] == "REVISION":
            wrong.add(op.id)
        return at_any_revision(shard, op, context)

    with mutated(spec.DeleteDead, ignores_the_revision, lambda _: None):
        history = raced(seed, gap_s=2, dead_retention_ms=seed % 2 * 60_000, lost_share=0)
    (fenced,) = (each for each in judged(tmp_path, history).promises if each.id == "G8")
    assert {anomaly["task"] for anomaly in fenced.anomalies} == wrong


@pytest.mark.parametrize("is_purged_first", [True, False])
def test_only_a_purge_before_the_entry_explains_a_slow_deletion(tmp_path, is_purged_first):
    history = OperatedHistory()
    history.enqueue("a")
    history.promote()
    history.nack(history.lease(), dead=True)
    steps = [history.purge, lambda: history.delete_dead("a", 1_000_000)]
    with mutated(spec.DeleteDead, at_any_revision, lambda _: None):
        for step in steps if is_purged_first else reversed(steps):
            step()
            history.wait(5)
    invoked, answered = (each for each in history.events if each["op"] == "delete_dead")
    first_ns, last_ns = history.events[-4]["time_ns"], history.events[-1]["time_ns"]
    invoked["time_ns"], answered["time_ns"] = first_ns - 1, last_ns + 1
    invoked["process"] = answered["process"] = "o2"
    history.events.sort(key=lambda event: event["time_ns"])
    for index, event in enumerate(history.events):
        event["index"] = index
    results = judged(tmp_path, history)
    assert broken(results) == (set() if is_purged_first else {"G8"}), explanation(results)
