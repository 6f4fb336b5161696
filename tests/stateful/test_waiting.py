"""Level 3 without a fault: a Retrieve that waits ends in time, also when its hint was lost."""

from __future__ import annotations

import pytest

from ddq.server.delivery import long_poll
from ddq.store.pipeline.runner import Call
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.stateful.deployment import TOPIC
from tests.stateful.quiet import quiet

WAIT_S = 60


def retrieve(it, deadline_s=WAIT_S + 10.0, request_id=""):
    """Start a Retrieve that may wait for a minute. The task returns the ids and when they came."""

    async def call():
        request = pb.RetrieveRequest(topics=[TOPIC], request_id=request_id)
        request.wait.FromSeconds(WAIT_S)
        limits = Call(it.loop.now_s + deadline_s, request_id=request_id)
        reply = await it.services["api1"].retrieve(request, limits)
        return [lease.task.id for lease in reply.tasks], it.loop.now_s

    return it.spawn("api1", call())


@pytest.mark.parametrize("deadline_s", [1.0, 20.0])
def test_a_wait_is_answered_before_its_deadline(engine, deadline_s):
    """An answer that is sent at the deadline arrives behind it, and its leases are lost."""
    with quiet(engine) as it:
        began_s, waiting = it.loop.now_s, retrieve(it, deadline_s)
        it.loop.run(began_s + deadline_s + 1)
        ids, ended_s = waiting.result()
        assert not ids
        took_s = ended_s - began_s
        assert deadline_s - 0.3 < took_s < deadline_s - 0.1


def test_a_wait_looks_again_when_its_hint_was_lost(engine):
    with quiet(engine, hints=False) as it:
        waiting = retrieve(it)
        it.finish(it.client("producer").add("x", 50))
        it.start_scheduler()
        it.loop.run(WAIT_S + 20.0, is_done=waiting.done)
        ids, ended_s = waiting.result()
        assert ids == ["x"]
        assert ended_s < long_poll.SAFETY_S + 1 < WAIT_S


def test_a_repeat_whose_leases_have_lapsed_does_not_wait(engine):
    """It would use up the wake-ups of the calls that can do something with them."""
    with quiet(engine) as it:
        it.start_scheduler()
        first = retrieve(it, request_id="r")
        it.finish(it.client("producer").add("x", 50))
        it.loop.run(0.4)
        assert first.result()[0] == ["x"]
        repeat = retrieve(it, request_id="r")
        it.loop.run(0.5)
        assert repeat.done(), "what it got has lapsed, and it waits"
        assert repeat.result()[0] == []
