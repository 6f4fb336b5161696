"""A first attempt that comes after its repeat was answered does nothing that the answer denied."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest

from ddq.config import Settings
from ddq.errors import COVERS_MS, DdqError, StoreMalformed
from ddq.task import OnConflict, TaskState
from tests.support.queue import Queue, error_of

Scene = Callable[[Queue], Awaitable[Callable[[], Awaitable[object]]]]


async def of_no_task(_: Queue) -> Callable[[], Awaitable[object]]:
    """Returns how the task comes to be after that."""
    return lambda: _.add("a", delay_ms=60_000)


async def of_a_leased_task(queue: Queue) -> Callable[[], Awaitable[object]]:
    leased = await queue.add_leased("a")

    async def go_on() -> None:
        await queue.release(leased)
        if await queue.state("a") is TaskState.CANCELLED:
            await replace(queue)

    return go_on


async def of_a_finished_task(queue: Queue) -> Callable[[], Awaitable[object]]:
    await queue.ack(await queue.add_leased("a"))
    return lambda: replace(queue)


async def of_a_task_that_another_cancelled(queue: Queue) -> Callable[[], Awaitable[object]]:
    await queue.add("a")
    await queue.cancel("a", request_id="another")
    return lambda: replace(queue)


async def replace(queue: Queue) -> None:
    """The next incarnation."""
    await queue.add(
        "a", b"next", delay_ms=60_000, on_conflict=OnConflict.REPLACE_IF_FINISHED, request_id="new"
    )


SCENES = [of_no_task, of_a_leased_task, of_a_finished_task, of_a_task_that_another_cancelled]


async def outcome_of(request: Awaitable[object]) -> object:
    """The result, or the error's type."""
    try:
        return await request
    except DdqError as error:
        return type(error)


@pytest.mark.parametrize("scene", SCENES)
async def test_a_late_cancel_reaches_nothing_that_came_after_its_answer(
    queue: Queue, scene: Scene
) -> None:
    go_on = await scene(queue)
    first = await outcome_of(queue.cancel("a", request_id="mine"))
    await go_on()
    state = await queue.state("a")
    assert await outcome_of(queue.cancel("a", request_id="mine")) == first
    assert await queue.state("a") is state
    assert state in {TaskState.SCHEDULED, TaskState.READY}


@pytest.mark.parametrize("scene", SCENES)
async def test_a_late_reschedule_moves_nothing_that_came_after_its_answer(
    queue: Queue, scene: Scene
) -> None:
    go_on = await scene(queue)
    refused = await error_of(queue.reschedule("a", 1_000, request_id="mine"))
    await go_on()
    due_ms = (await queue.get("a")).due_ms
    again = await error_of(queue.reschedule("a", 1_000, request_id="mine"))
    assert type(again) is type(refused)
    assert (await queue.get("a")).due_ms == due_ms


SKEW_MS = Settings().max_clock_skew_ms
REQUESTS = {
    "cancel": lambda queue, request_id: queue.cancel("a", request_id=request_id),
    "reschedule": lambda queue, request_id: queue.reschedule("a", 1, request_id=request_id),
}
each_request = pytest.mark.parametrize("send", REQUESTS.values(), ids=REQUESTS)


@each_request
@pytest.mark.parametrize("scene", SCENES[:3])
async def test_a_recorded_rejection_covers_the_life_of_its_topic(queue, scene, send):
    queue.clock.advance(SKEW_MS + 7_000)
    await scene(queue)
    assert (await error_of(send(queue, "mine"))).metadata[COVERS_MS] == "7000"


@each_request
async def test_a_rejection_without_a_request_id_covers_nothing(queue, send):
    queue.clock.advance(60_000)
    assert COVERS_MS not in (await error_of(send(queue, ""))).metadata


@each_request
async def test_a_rejection_covers_no_attempt_whose_record_may_have_expired(queue, send):
    age_ms = Settings().max_request_age_ms
    queue.clock.advance(3 * age_ms)
    assert (await error_of(send(queue, "mine"))).metadata[COVERS_MS] == str(age_ms)


@each_request
async def test_a_rejection_covers_no_attempt_on_a_deleted_topic(queue, open_store_here, send):
    queue.clock.advance(60_000)
    await queue.add("a", delay_ms=60_000)
    await send(queue, "mine")
    other = Queue(open_store_here())
    while not (await other.delete_topic()).done:
        pass
    await other.create()
    await of_a_finished_task(other)
    queue.clock.advance(SKEW_MS + 5)
    assert (await error_of(send(queue, "mine"))).metadata[COVERS_MS] == "5"


@each_request
async def test_a_damaged_task_covers_nothing(damaged_queue, send):
    damaged_queue.clock.advance(60_000)
    await damaged_queue.add("a")
    damaged_queue.server.sync.hset(damaged_queue.key("states"), "a", "?")
    error = await error_of(send(damaged_queue, "mine"))
    assert isinstance(error, StoreMalformed)
    assert COVERS_MS not in error.metadata
