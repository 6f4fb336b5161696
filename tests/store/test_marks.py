"""The mark of a cancel, where the specification does not reach: retries, and older scripts."""

import pytest

from ddq.store.schema.scripts import script_texts
from ddq.task import OnConflict, TaskState
from tests.support.queue import Queue, error_of

RETENTION_MS = 3_600_000


@pytest.fixture
def unaware(queue, open_store_here):
    """The topic through scripts that keep the mark without knowing it, as those of 0.10.0 do."""
    control = script_texts()["prelude/control"].replace(r"MARK = '\255'", r"MARK = '\254'")
    return Queue(open_store_here(scripts={"prelude/control": control}))


async def marked(queue, **options):
    lease = await queue.add_leased("a", **options)
    assert (await error_of(queue.cancel("a", request_id="keep:c"))).reason == "TASK_LEASED"
    return lease


async def test_a_repeated_retrieve_returns_the_same_lease_with_its_mark(queue):
    await queue.add("a")
    await queue.promote()
    (first,) = await queue.retrieve(request_id="r")
    await error_of(queue.cancel("a"))
    (again,) = await queue.retrieve(request_id="r")
    assert (again.token, again.task.attempt) == (first.token, 1)
    assert (first.task.cancel_requested, again.task.cancel_requested) == (False, True)


async def test_a_late_replay_of_the_cancel_spares_a_newer_task(queue):
    await queue.nack(await marked(queue))
    queue.clock.advance(RETENTION_MS - 1)
    await queue.collect()
    lease = await queue.add_leased("a", on_conflict=OnConflict.REPLACE_IF_FINISHED)
    assert (await error_of(queue.cancel("a", request_id="keep:c"))).reason == "TASK_LEASED"
    assert (await queue.nack(lease)).state is TaskState.SCHEDULED


async def test_the_advice_for_the_id_of_a_marked_task_works(queue):
    lease = await marked(queue)
    error = await error_of(queue.add("a"))
    assert error.message.endswith("set on_conflict to DEBOUNCE_OR_FOLLOW")
    assert error.metadata["state"] == "LEASED"
    assert (await queue.follow("a", b"again")).is_successor
    await queue.nack(lease)
    task = (await queue.lease("a")).task
    assert (task.payload, task.cancel_requested) == (b"again", False)


@pytest.mark.parametrize("mode", [OnConflict.REPLACE_IF_FINISHED, OnConflict.DEBOUNCE_OR_FOLLOW])
async def test_the_advice_for_the_id_of_a_cancelled_task_works(queue, mode):
    await queue.nack(await marked(queue))
    error = await error_of(queue.add("a"))
    assert "is CANCELLED" in error.message
    assert mode.name in error.message
    assert (await queue.add("a", on_conflict=mode)).created


@pytest.mark.parametrize("end", [Queue.release, Queue.snooze, Queue.nack])
async def test_a_marked_task_that_older_scripts_put_back_is_not_delivered(queue, unaware, end):
    await end(unaware, await marked(queue, key="k"))
    assert await queue.state("a") <= TaskState.READY
    assert (await error_of(queue.add("a", key="k"))).reason == "TASK_ID_CONFLICT"
    assert (await error_of(queue.reschedule("a", 0))).reason == "TASK_FINISHED"
    queue.clock.advance(60_000)
    await queue.promote()
    assert await queue.retrieve() == []
    assert await queue.state("a") is TaskState.CANCELLED


async def test_a_marked_task_that_older_scripts_acked_has_succeeded(queue, unaware):
    await unaware.ack(await marked(queue))
    assert (await queue.add("a")).state is TaskState.SUCCEEDED
    assert not (await queue.get("a")).cancel_requested
