"""The mutations of one client on one task apply in the order of their calls."""

import asyncio

import grpc
import pytest

from chaos.eventually import eventually
from ddq import errors
from ddq.client import LeaseRef, NewTask
from ddq.client.rpc.order import TaskLocks
from ddq.v1 import delay_queue_admin_service_pb2 as admin
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import refusal

READY = {"result": {"state": "TASK_STATE_READY"}}
ENQUEUED = pb.EnqueueResponse(**READY)
LEASE = LeaseRef("mail", "a", b"token")
CALLS = {
    "Enqueue": (lambda c: c.enqueue("mail", task_id="a"), ENQUEUED),
    "BatchEnqueue": (
        lambda c: c.enqueue_batch("mail", [NewTask(id="a")]),
        pb.BatchEnqueueResponse(results=[READY]),
    ),
    "Cancel": (lambda c: c.cancel("mail", "a"), pb.CancelResponse()),
    "Reschedule": (lambda c: c.reschedule("mail", "a"), pb.RescheduleResponse()),
    "Ack": (lambda c: c.ack(LEASE), pb.AckResponse()),
    "RunAgain": (lambda c: c.run_again(LEASE), pb.RunAgainResponse()),
    "DeleteDeadTask": (lambda c: c.delete_dead("mail", "a"), admin.DeleteDeadTaskResponse()),
    "RedriveDeadTasks": (
        lambda c: c.redrive("mail", ["a"]),
        admin.RedriveDeadTasksResponse(done=True),
    ),
}


def held(response):
    """Return a step that responds once its event is set, and the event."""
    release = asyncio.Event()

    async def respond(_):
        await release.wait()
        return response

    return respond, release


@pytest.mark.parametrize("first", CALLS)
async def test_no_call_overtakes_one_that_retries(client, server, first):
    names, applied = [first, *(name for name in CALLS if name != first)], []
    for name in names:

        async def apply(_, name=name):
            applied.append(name)
            return CALLS[name][1]

        server.script[name] = [apply]
    server.script[first][:0] = [grpc.StatusCode.UNAVAILABLE] * 3
    await asyncio.gather(*(CALLS[name][0](client) for name in names))
    assert applied == names
    assert not client._locks._held


@pytest.mark.parametrize("caller_leaves", [False, True])
async def test_a_request_in_flight_blocks_only_mutations_of_its_task(client, server, caller_leaves):
    step, release = held(ENQUEUED)
    server.script.update(Enqueue=[step], Cancel=[pb.CancelResponse()], Extend=[pb.ExtendResponse()])
    first = asyncio.create_task(client.enqueue("mail", task_id="a", timeout_s=100))
    await eventually(lambda: server.requests["Enqueue"], None)
    if caller_leaves:
        first.cancel()
    with pytest.raises(errors.TransportError, match=r"not sent.*mail/a"):
        await client.cancel("mail", "a", timeout_s=0.05)
    await client.cancel("mail", "b")
    await client.extend(LEASE)
    release.set()
    await client.cancel("mail", "a")
    assert [request.id for request in server.requests["Cancel"]] == ["b", "a"]


async def test_a_cancel_of_a_key_waits_for_the_request_of_a_cancelled_enqueue(client, server):
    step, release = held(ENQUEUED)
    server.script.update(Enqueue=[step], CancelByKey=[pb.CancelByKeyResponse(done=True)])
    enqueuing = asyncio.create_task(client.enqueue("mail", key="k", timeout_s=100))
    await eventually(lambda: server.requests["Enqueue"], None)
    enqueuing.cancel()
    await asyncio.wait([enqueuing])
    with pytest.raises(errors.TransportError, match=r"not sent.*the same key"):
        await client.cancel_by_key("mail", "k", timeout_s=0.05)
    release.set()
    await client.cancel_by_key("mail", "k")
    assert not client._key_order.enqueues
    assert not client._key_order.cancels


async def test_a_finished_item_does_not_wait_for_the_rest_of_its_batch(client, server):
    step, release = held(pb.BatchEnqueueResponse(results=[READY]))
    partly = pb.BatchEnqueueResponse(results=[READY, {"status": refusal(errors.Overloaded)}])
    server.script.update(BatchEnqueue=[partly, step], Cancel=[pb.CancelResponse()])
    tasks = [NewTask(id="a"), NewTask(id="b")]
    batch = asyncio.create_task(client.enqueue_batch("mail", tasks, timeout_s=100))
    await asyncio.sleep(0)
    await client.cancel("mail", "a")
    release.set()
    assert [result.error for result in await batch] == [None, None]


async def test_a_burst_on_one_id_is_not_rescanned_for_each_request(client, server):
    scanned = []

    async def respond(_):
        (coalescer,) = client._coalescers.values()
        scanned.extend(coalescer._batcher.queues["mail"].waiting)
        return ENQUEUED

    server.script["Enqueue"] = [respond]
    payloads = [bytes([number]) for number in range(50)]
    await asyncio.gather(*(client.enqueue("mail", each, task_id="a") for each in payloads))
    assert [request.task.payload for request in server.requests["Enqueue"]] == payloads
    assert not scanned


@pytest.mark.parametrize("granted", [False, True])
async def test_a_cancelled_waiter_keeps_no_lock(granted):
    locks, a, b = TaskLocks(), ("mail", "a"), ("mail", "b")
    assert locks.try_acquire(a)
    waiter = asyncio.create_task(locks.acquire({a, b}, 100))
    await asyncio.sleep(0)
    waiter.cancel()
    if granted:
        locks.release([a])
    await asyncio.wait([waiter])
    assert (locks.try_acquire(a), locks.try_acquire(b)) == (granted, True)
