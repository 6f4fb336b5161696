"""How long a request may take, and until when it may act."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import grpc.aio
import pytest

from ddq.base.durations import moment_text
from ddq.config import Settings
from ddq.errors import InvalidArgument, Overloaded
from ddq.server.overload.shedding import rejecting_handler
from ddq.server.status import abort, abort_with
from ddq.server.transport.handler import CallFactory, RunningCalls, servicer
from ddq.store.pipeline.runner import Call
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc
from ddq.v1 import task_pb2
from tests.stateful.virtual import run_virtually

NOW_MS = 1_700_000_000_000
SETTINGS = Settings(
    max_request_age_ms=10_000, default_request_timeout_ms=3_000, max_clock_skew_ms=1_000
)


class Standing:
    """A clock that stands."""

    def now_ms(self) -> int:
        """Always the same."""
        return NOW_MS


def factory() -> CallFactory:
    return CallFactory(SETTINGS, Standing())


@pytest.mark.parametrize(
    ("remaining_s", "takes_s", "acts_until_ms"),
    [(2.0, 2.0, 2_000), (3_600.0, 3_600.0, 10_000), (None, 3.0, 3_000), (0.0004, 0.0004, 0)],
)
async def test_a_request_acts_as_long_as_its_caller_waits_and_no_longer_than_is_remembered(
    remaining_s: float | None, takes_s: float, acts_until_ms: int
) -> None:
    """Beyond max_request_age its request record may be gone, and a repeat would act again."""
    began_s = asyncio.get_running_loop().time()
    call = factory().make(pb.EnqueueRequest(), remaining_s)
    assert call.deadline_s == pytest.approx(began_s + takes_s, abs=0.5)
    assert call.not_after_ms == NOW_MS + acts_until_ms


@pytest.mark.parametrize(
    ("remaining_s", "deadline_s"), [(12.0, 11.9), (1.0, 0.9), (0.2, 0.18), (None, 3.0)]
)
def test_the_store_has_to_answer_before_the_callers_deadline(
    remaining_s: float | None, deadline_s: float
) -> None:
    """An error that is raised at the deadline reaches no caller."""

    async def make() -> float:
        return factory().make(pb.EnqueueRequest(), remaining_s).deadline_s

    assert run_virtually(make()) == pytest.approx(deadline_s)


@pytest.mark.parametrize("ahead_ms", [-5_000, 1, 10_000, 11_000])
async def test_a_not_after_that_is_given_is_taken(ahead_ms: int) -> None:
    request = pb.EnqueueRequest()
    request.not_after.FromMilliseconds(NOW_MS + ahead_ms)
    assert factory().make(request, 2.0).not_after_ms == NOW_MS + ahead_ms


async def test_a_not_after_behind_what_is_remembered_is_refused() -> None:
    """The skew between the clocks is allowed for, and nothing more."""
    request = pb.EnqueueRequest()
    request.not_after.FromMilliseconds(NOW_MS + 11_001)
    # It may be the server's clock that is wrong, so both are named.
    with pytest.raises(InvalidArgument) as caught:
        factory().make(request, 2.0)
    assert f"ahead of this server's clock, which says {moment_text(NOW_MS)};" in str(caught.value)


async def test_the_first_moment_of_all_is_a_bound_too() -> None:
    request = pb.EnqueueRequest()
    request.not_after.FromMilliseconds(0)
    assert factory().make(request, 2.0).not_after_ms == 1


# The end of a server -------------------------------------------------------------------------


class Queue:
    """A service of which every call but one fails."""

    def __getattr__(self, name: str) -> object:
        async def refuse(*_: object) -> None:
            raise InvalidArgument("no")

        return refuse

    async def get_task(self, request: pb.GetTaskRequest, _: Call) -> pb.GetTaskResponse:
        return pb.GetTaskResponse(task=task_pb2.Task(id=request.id))


class Context:
    """A call without a deadline."""

    ended = False

    def time_remaining(self) -> None:
        return None

    def invocation_metadata(self) -> None:
        return None

    async def abort_with_status(self, _: object) -> None:
        self.ended = True
        # As gRPC does.
        raise grpc.aio.AbortError


async def test_replies_and_errors_are_kept_back_until_they_are_released() -> None:
    running, context = RunningCalls(), Context()
    base = queue_grpc.DelayQueueServiceServicer
    adapted = servicer(Queue(), base, factory(), running=running)
    assert (await adapted.GetTask(pb.GetTaskRequest(id="a"), context)).task.id == "a"
    running.hold()
    replied = asyncio.ensure_future(adapted.GetTask(pb.GetTaskRequest(id="a"), context))
    failed = asyncio.ensure_future(adapted.Ack(pb.AckRequest(), context))
    for _ in range(50):
        await asyncio.sleep(0)
    assert not replied.done()
    assert not context.ended
    running.release()
    assert (await replied).task.id == "a"
    with pytest.raises(grpc.aio.AbortError):
        await failed
    assert context.ended


class Hurried(Context):
    """A call whose caller waits for 0.2 s."""

    def time_remaining(self) -> float:  # type: ignore[override]
        return 0.2


def test_a_reply_is_not_kept_back_beyond_the_deadline_of_its_call() -> None:
    """What was done would look to its caller as if the server had not answered."""

    async def scenario() -> None:
        running = RunningCalls()
        base = queue_grpc.DelayQueueServiceServicer
        adapted = servicer(Queue(), base, factory(), running=running)
        running.hold()
        async with asyncio.timeout(0.2):
            assert (await adapted.GetTask(pb.GetTaskRequest(id="a"), Hurried())).task.id == "a"
        async with asyncio.timeout(0.2):
            with pytest.raises(grpc.aio.AbortError):
                await adapted.Ack(pb.AckRequest(), Hurried())

    run_virtually(scenario())


class Late:
    """The context of a call whose deadline has passed, and which must not be answered."""

    def time_remaining(self) -> float:
        """Nothing is left."""
        return 0.0


@pytest.mark.parametrize(
    "answer",
    [
        lambda context: abort(context, Overloaded("x")),
        lambda context: abort_with(context, grpc.StatusCode.INTERNAL, "x"),
        lambda context: cast("Any", rejecting_handler(Overloaded("x"))).stream_stream(
            None, context
        ),
    ],
    ids=["error", "code", "refusal"],
)
async def test_a_call_whose_deadline_has_passed_is_not_answered(answer: Any) -> None:
    """gRPC keeps the memory of an answer that no client takes."""
    with pytest.raises(asyncio.CancelledError):
        await answer(Late())
