"""The reply to an overdue attempt counts, and a hung attempt delays no success for long."""

import asyncio
import math
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import pytest

from ddq import errors
from ddq.client import Client, NewTask
from ddq.client.rpc import call, connection, methods
from ddq.client.rpc.status import AttemptFailedError, failure_of_status, unanswered
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import refusal
from tests.client.test_ended_ids import ENDED, kept
from tests.stateful.virtual import run_virtually

NEW, KEPT = SimpleNamespace(created=True), SimpleNamespace(created=False)
TAKEN, BUSY = (failure_of_status(refusal(k)) for k in (errors.TaskIdConflict, errors.Overloaded))
SAME = failure_of_status(ENDED)
HUNG, UNKNOWN = (math.inf, None), errors.OutcomeUnknown


async def play(rpc, script, items_count):
    """Answer each copy at its time in the script. Only the first copy has a limit."""
    loop, script = asyncio.get_running_loop(), [*script]
    timing = SimpleNamespace(wall_ms=lambda: 0, monotonic_s=loop.time, sleep=asyncio.sleep)
    with mock.patch.object(call, "Connection"):
        client = Client("unused:1", timing=timing, entropy=SimpleNamespace(random=lambda: 0.0))

    async def send(_rpc, _request, timeout_s, on_overdue):
        at_s, answer = script.pop(0)
        if not loop.time():
            loop.call_at(6, on_overdue)
        await asyncio.sleep(min(at_s - loop.time(), timeout_s))
        if isinstance(answer, list):
            return answer
        raise AttemptFailedError(answer or unanswered())

    def attempt(_items, _not_after_ms, timeout_s):
        return client._attempt(rpc, pb.EnqueueRequest(), list, timeout_s)

    client._send = send
    outcomes = await client._retry(
        rpc, [SimpleNamespace(topic="t", id="a")] * items_count, attempt, 15
    )
    return [type(each) if isinstance(each, Exception) else each for each in outcomes], loop.time()


@pytest.mark.parametrize(
    ("script", "outcomes", "end_s"),
    [
        ([(8, [NEW]), (7, [KEPT])], [NEW], 8),
        ([(7, [KEPT]), (8, [NEW])], [NEW], 8),
        ([(7, [NEW, KEPT]), (8, [KEPT, NEW])], [NEW, NEW], 8),
        ([(14, TAKEN), (7, TAKEN)], [errors.TaskIdConflict], 14),
        ([(7, TAKEN), (8, [NEW])], [NEW], 8),
        ([(7, TAKEN), HUNG], [UNKNOWN], 15),
        ([(14, [NEW]), HUNG], [NEW], 14),
        ([HUNG, (7, [NEW])], [NEW], 7),
        ([HUNG, (7, BUSY), (8, [NEW])], [NEW], 8),
        ([HUNG, (7, [KEPT, TAKEN])], [KEPT, UNKNOWN], 13),
        ([HUNG, (7, [NEW, BUSY]), (14, TAKEN)], [NEW, UNKNOWN], 14),
        ([(1, replace(BUSY, retry_delay_s=13.95)), HUNG], [errors.Overloaded], 1),
        ([HUNG, (7, SAME)], [kept("a")], 13),
        ([(8, None), (7, [SAME])], [kept("a")], 8),
        ([(8, SAME), (7, SAME)], [errors.TaskIdConflict], 8),
        ([(8, [SAME]), (7, [KEPT])], [KEPT], 8),
        ([(8, [NEW]), (7, SAME)], [NEW], 8),
    ],
)
def test_the_answers_of_all_copies_are_combined(script, outcomes, end_s):
    found = run_virtually(play(methods.ENQUEUE, script, len(outcomes)))
    assert found == (outcomes, pytest.approx(end_s))


def test_a_rejected_read_does_not_wait_for_a_hung_copy():
    found = run_virtually(play(methods.GET_TASK, [HUNG, (7, TAKEN)], 1))
    assert found == ([errors.TaskIdConflict], pytest.approx(7))


def stall(first, later):
    """Return the script of a server that answers only when the retry has arrived."""
    retried = asyncio.Event()

    async def answer_first(_):
        await retried.wait()
        return first

    async def answer_later(_):
        retried.set()
        return later

    return [answer_first, answer_later]


async def test_a_stall_changes_no_answer(server, monkeypatch):
    monkeypatch.setattr(connection, "FIRST_LIMIT_S", 0.01)
    monkeypatch.setattr(call, "COPIES_WAIT_S", 60)
    results = [{"result": {"id": "a", "created": each, "state": 1}} for each in (True, False)]
    server.script.update(
        Cancel=stall(*[refusal(errors.TaskLeased)] * 2),
        Reschedule=stall(*[refusal(errors.TaskNotFound)] * 2),
        Enqueue=stall(*[pb.EnqueueResponse(**each) for each in results]),
        BatchEnqueue=stall(*[pb.BatchEnqueueResponse(results=[each]) for each in results]),
    )
    async with Client(server.address, timeout_s=60) as client:
        with pytest.raises(errors.TaskLeased):
            await client.cancel("mail", "a")
        with pytest.raises(errors.TaskNotFound):
            await client.reschedule("mail", "a")
        assert (await client.enqueue("mail", task_id="a")).created
        assert (await client.enqueue_batch("mail", [NewTask(b"")]))[0].value.created
