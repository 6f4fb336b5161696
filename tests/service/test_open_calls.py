"""Calls that are ended by the server itself, and a wait that is never interrupted."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest

from ddq.config import Settings
from ddq.server.overload.admission import Admission
from ddq.server.transport.dispatch import Method, Registrar
from ddq.server.transport.handler import RunningCalls
from ddq.server.transport.shutdown import LINGER_S, SETTLE_MAX_S, drain, uninterrupted
from ddq.telemetry.metrics import null_metrics
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.stateful.virtual import run_virtually


class Context:
    """The part of a ServicerContext that ends a call early.

    Attributes:
        aborted: the status codes that the call was ended with.
    """

    def __init__(self, *, answered: bool = False) -> None:
        self.aborted: list[grpc.StatusCode] = []
        self._answered = answered

    async def abort(self, code: grpc.StatusCode, details: str) -> None:
        assert details == "the server is stopping"
        if self._answered:
            raise grpc.aio.UsageError
        self.aborted.append(code)
        raise grpc.aio.AbortError

    def time_remaining(self):
        return None

    invocation_metadata = time_remaining

    def peer(self):
        return "ipv4:127.0.0.1:1"

    async def read(self):
        return b""


async def serve(calls, context, handle):
    registrar = Registrar(None, Admission(Settings(), null_metrics()), calls=calls)
    handler = grpc.unary_unary_rpc_method_handler(lambda *_: handle(), pb.AckRequest.FromString)
    method = Method(registrar, "ddq.v1.DelayQueueService", "Ack", handler)
    with contextlib.suppress(grpc.aio.AbortError):
        return await method.serve(None, context)


async def endless() -> None:
    await asyncio.Event().wait()


async def step() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_open_calls_are_ended_and_so_are_those_that_arrive_later() -> None:
    calls, before, after = RunningCalls(), Context(), Context()
    running = asyncio.create_task(serve(calls, before, endless))
    await step()
    calls.cancel()
    await running
    assert not running.cancelling(), "the call is ended, and its task is no longer cancelled"
    await serve(calls, after, endless)
    assert before.aborted == after.aborted == [grpc.StatusCode.UNAVAILABLE]


async def test_a_call_that_has_returned_is_left_alone() -> None:
    calls, context = RunningCalls(), Context()

    async def reply():
        return pb.AckResponse()

    assert await serve(calls, context, reply) == b""
    calls.cancel()
    await step()
    assert not context.aborted


async def test_a_call_that_its_client_cancelled_is_not_answered() -> None:
    calls, context = RunningCalls(), Context()
    running = asyncio.create_task(serve(calls, context, endless))
    await step()
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert not context.aborted


async def test_a_call_that_is_being_answered_with_an_error_keeps_that_answer() -> None:
    calls, context = RunningCalls(), Context(answered=True)
    running = asyncio.create_task(serve(calls, context, endless))
    await step()
    calls.cancel()
    await running
    assert not context.aborted


def test_the_time_in_which_replies_are_kept_back_is_part_of_the_drain() -> None:
    """A supervisor that waits for the drain would kill the server before its end."""
    graces_s: list[float] = []

    async def stop(grace_s: float) -> None:
        graces_s.append(grace_s)

    async def end() -> None:
        """No stream carries calls."""

    async def scenario() -> None:
        server: Any = SimpleNamespace(stop=stop)
        admission: Any = SimpleNamespace(settle=asyncio.sleep)
        carried: Any = SimpleNamespace(end=end)
        await drain(server, admission, RunningCalls(), carried, 5.0)

    run_virtually(scenario())
    assert graces_s == [5.0 - SETTLE_MAX_S]


def test_streams_are_not_ended_before_their_clients_were_asked_to_leave() -> None:
    """A server that lacks processor time takes long until the calls that have arrived are begun."""
    steps: list[str] = []

    async def settle(_: float) -> None:
        await asyncio.sleep(2 * LINGER_S)

    async def stop(_: float) -> None:
        await asyncio.sleep(2 * LINGER_S)

    async def leave() -> None:
        steps.append("asked to leave")

    async def scenario() -> None:
        server: Any = SimpleNamespace(stop=stop)
        admission: Any = SimpleNamespace(settle=settle)
        carried: Any = SimpleNamespace(end=leave)
        running = RunningCalls()
        running.cancel = lambda **_: steps.append("ended")
        await drain(server, admission, running, carried, 10.0)

    run_virtually(scenario())
    assert steps == ["asked to leave", "ended"]


async def test_work_goes_on_when_the_wait_for_it_is_cancelled_twice() -> None:
    may_end = asyncio.Event()

    async def work() -> int:
        await may_end.wait()
        return 1

    inner = asyncio.create_task(work())
    waiting = asyncio.create_task(uninterrupted(inner))
    for _ in range(2):
        await step()
        waiting.cancel()
    await step()
    assert not waiting.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert inner.result() == 1


async def test_an_error_of_uninterrupted_work_is_raised_or_is_the_cause_of_the_cancellation() -> (
    None
):
    async def fail() -> None:
        await step()
        raise ValueError("x")

    with pytest.raises(ValueError, match="x"):
        await uninterrupted(fail())
    waiting = asyncio.create_task(uninterrupted(fail()))
    await asyncio.sleep(0)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError) as caught:
        await waiting
    assert isinstance(caught.value.__cause__, ValueError)
